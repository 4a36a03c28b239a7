"""The table of device faults: how long a device stays wrong without an operator, compared with the goal."""

import argparse
import statistics
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from . import unavailable
from .recovery import Result, Trial

__all__ = ["FAULTS", "Cell", "Result", "cells", "measure", "print_table", "summary"]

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
    return result.delay is None or result.start is None or result.start > FAULTS[cell.fault].goals[cell.has_check]


def describe(cell: Cell, trials: list[Result | None]) -> str:
    results = [result for result in trials if result]
    parts = [summary(trials)]
    if starts := [result.start for result in results if result.start is not None]:
        parts.append(f"start {median(starts)}")
    if attempts := [result.attempts for result in results if result.attempts is not None]:
        parts.append(f"attempts: {max(attempts)}")
    return ", ".join(parts + ["**miss**"] * any(misses_goal(cell, result) for result in results))


def print_table(results: dict[Cell, list[Result | None]], options: argparse.Namespace) -> None:
    print("Median time from the recovery or the event until the device stays in sync, and until the apply starts.")
    print(f'"Stays wrong": for {options.limit:g} s after the goal. `drift` corrects every {DRIFT_INTERVAL} s.\n')
    print("| event | `check` | goal |", " | ".join(options.tasks), "|")
    print("|---" * (3 + len(options.tasks)) + "|")
    for name, has_check in dict.fromkeys(cell[:2] for cell in results):
        fault, row = FAULTS[name], [Cell(name, has_check, task) for task in options.tasks]
        goal = f"start {fault.goals[has_check]} s"
        texts = [describe(cell, results[cell]) for cell in row]
        print("|", " | ".join([fault.description, "yes" if has_check else "no", goal, *texts]), "|")
