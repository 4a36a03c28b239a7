"""The table of device faults: how long a device stays wrong without an operator, compared with the goal."""

import argparse
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ..isolated import isolate
from ..trials import Sample, Table
from . import unavailable
from .launch import supervised
from .recovery import Result, Trial

# The seconds in which a run must start once a check can pass.
RETURN_GOAL = 30
DRIFT_INTERVAL = 30


class Fault(NamedTuple):
    description: str
    run: Callable[[Trial], Result]
    # The seconds in which the apply should start, without (False) or with (True) a target's `check`. Each is a row.
    goals: dict[bool, int]


def outage(length: str, seconds: int) -> Fault:
    goals = {False: seconds + 15, True: RETURN_GOAL}
    return Fault(f"the device is down for {length}", partial(unavailable.down, seconds=seconds), goals)


FAULTS = {
    "down-15s": outage("15 s", 15),
    "down-90s": outage("90 s", 90),
    "reboot": Fault(
        "it is down for 30 s and returns empty, with hourly `drift`",
        partial(unavailable.reboot, seconds=30),
        {True: RETURN_GOAL},
    ),
    "reset": Fault(
        "it loses its configuration, with `drift`",
        partial(unavailable.reset, interval=DRIFT_INTERVAL),
        {False: DRIFT_INTERVAL + RETURN_GOAL},
    ),
}


def table(options: argparse.Namespace) -> Table:
    caption = (
        "The time from the recovery or the event until the device stays in sync, and until the apply starts.\n"
        f"All timers have their defaults, and `drift` corrects every {DRIFT_INTERVAL} s."
    )
    trials = {
        f"{fault.description}; {task}, {'with' if has_check else 'no'} check": supervised(
            options, __name__, name, has_check, task, needs=["nft"]
        )
        for name, fault in FAULTS.items()
        for has_check in fault.goals
        for task in ([options.task] if options.task else ["module", "command"])
    }
    return Table(caption, trials, options.jobs or 6)


def measure(options: argparse.Namespace, name: str, has_check: bool, task: str) -> Sample:
    goal = FAULTS[name].goals[has_check]
    result = FAULTS[name].run(Trial(isolate([]), options, task, has_check, goal + options.limit))
    is_met = result.delay is not None and result.start is not None and result.start <= goal
    return {
        "out of date, s": "**never in sync**" if result.delay is None else result.delay,
        "apply starts, s": "never" if result.start is None else result.start,
        "goal for the start": f"{goal} s" if is_met else f"{goal} s: **miss**",
        "failed attempts": "-" if result.attempts is None else result.attempts,
    }
