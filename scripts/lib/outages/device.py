"""The table of device faults: how long a device stays wrong without an operator, compared with the goal."""

import argparse
import statistics
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from . import occupied, unavailable
from .recovery import Result, Trial

__all__ = ["FAULTS", "SUMMARY", "Cell", "Result", "cells", "measure", "print_table", "summary"]

# The seconds in which a run must start once a check can pass, and for which other runs may delay a device.
RETURN_GOAL, WAIT_GOAL = 30, 60
DRIFT_INTERVAL = 30


class Fault(NamedTuple):
    description: str
    run: Callable[[Trial], Result]
    # The goal in seconds, for a trial without (False) or with (True) a target's `check`. Each entry is a row.
    goals: dict[bool, int]
    # Whether the goal is for the start of the apply, rather than for the device being in sync.
    is_start_goal: bool = False
    # What `Result.events` counts.
    counted: str = ""


def outage(length: str, seconds: int) -> Fault:
    goals = {False: min(seconds + 15, 300), True: RETURN_GOAL}
    return Fault(
        f"the device is down for {length}", partial(unavailable.down, seconds=seconds), goals, True, "attempts"
    )


FAULTS = {
    "down-10s": outage("10 s", 10),
    "down-15s": outage("15 s", 15),
    "down-90s": outage("90 s", 90),
    "down-10m": outage("10 minutes", 600),
    "reboot": Fault(
        "it is down for 30 s and returns empty, with hourly `drift`",
        partial(unavailable.reboot, seconds=30),
        {True: RETURN_GOAL},
        is_start_goal=True,
    ),
    "reset": Fault(
        "it loses its configuration, with `drift`",
        partial(unavailable.reset, interval=DRIFT_INTERVAL),
        {False: DRIFT_INTERVAL + RETURN_GOAL},
        is_start_goal=True,
    ),
    "busy": Fault(
        "the same with a busy task, and `refresh = false` or `changes`",
        partial(occupied.busy, interval=DRIFT_INTERVAL),
        {False: DRIFT_INTERVAL + WAIT_GOAL},
    ),
    "repeat-hung": Fault(
        "it loses its configuration while a repeat or drift check hangs",
        partial(occupied.hung_repeat, interval=DRIFT_INTERVAL, has_change=False),
        {False: WAIT_GOAL},
    ),
    "repeat-hung-change": Fault(
        "it needs a change while a repeat or drift check hangs",
        partial(occupied.hung_repeat, interval=DRIFT_INTERVAL, has_change=True),
        {False: WAIT_GOAL},
    ),
    "neighbor-hung": Fault(
        "it needs a change while another device with ten tasks hangs",
        partial(occupied.hung_neighbor, tasks=10),
        {False: WAIT_GOAL},
    ),
    "ssh-limit": Fault(
        "it needs a change after an idle minute, and limits SSH connections",
        partial(unavailable.limited_ssh, seconds=60),
        {True: RETURN_GOAL},
        counted="checks",
    ),
    "vault-sealed": Fault(
        "Vault is unsealed 90 s after the agent started",
        partial(unavailable.sealed_vault, seconds=90),
        {False: RETURN_GOAL},
        is_start_goal=True,
    ),
}
# The faults that `--faults devices` selects.
SUMMARY = [name for name in FAULTS if name != "down-10s"]


class Cell(NamedTuple):
    fault: str
    has_check: bool
    task: str


def cells(options: argparse.Namespace) -> list[Cell]:
    rows = [(name, has_check) for name in FAULTS if name in options.faults for has_check in FAULTS[name].goals]
    return [Cell(name, has_check, task) for name, has_check in rows for task in options.tasks]


def measure(cell: Cell, options: argparse.Namespace, work: Path) -> Result:
    fault = FAULTS[cell.fault]
    return fault.run(Trial(work, options, cell.task, cell.has_check, fault.goals[cell.has_check] + options.limit))


def median(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.0f} s" + (f" (max {max(seconds):.0f})" if seconds[1:] else "")


def summary(trials: list[Result | None]) -> str:
    results = [result for result in trials if result]
    delays = [result.delay for result in results if result.delay is not None]
    counts = {"stays wrong": len(results) - len(delays), "not measured": len(trials) - len(results)}
    parts = [f"{what} ({count})" if trials[1:] else what for what, count in counts.items() if count]
    return ", ".join([median(delays), *parts] if delays else parts)


def misses_goal(cell: Cell, result: Result) -> bool:
    fault = FAULTS[cell.fault]
    seconds = result.start if fault.is_start_goal else result.delay
    return result.delay is None or seconds is None or seconds > fault.goals[cell.has_check]


def describe(cell: Cell, trials: list[Result | None]) -> str:
    fault, results, parts = FAULTS[cell.fault], [result for result in trials if result], [summary(trials)]
    if fault.is_start_goal and (starts := [result.start for result in results if result.start is not None]):
        parts.append(f"start {median(starts)}")
    if events := [result.events for result in results if result.events is not None]:
        parts.append(f"{fault.counted}: {max(events)}")
    return ", ".join(parts + ["**miss**"] * any(misses_goal(cell, result) for result in results))


def print_table(results: dict[Cell, list[Result | None]], options: argparse.Namespace) -> None:
    print("Median time from the recovery or the event until the device stays in sync, and until the apply starts.")
    print(f'"Stays wrong": for {options.limit:g} s after the goal. `drift` corrects every {DRIFT_INTERVAL} s.\n')
    print("| event | `check` | goal |", " | ".join(options.tasks), "|")
    print("|---" * (3 + len(options.tasks)) + "|")
    for name, has_check in dict.fromkeys(cell[:2] for cell in results):
        fault, row = FAULTS[name], [Cell(name, has_check, task) for task in options.tasks]
        goal = f"{'start ' * fault.is_start_goal}{fault.goals[has_check]} s"
        texts = [describe(cell, results[cell]) for cell in row]
        print("|", " | ".join([fault.description, "yes" if has_check else "no", goal, *texts]), "|")
