"""Trials in which the fault stays: how long the device is wrong, and whether the failure tolerance is true."""

import argparse
import contextlib
import statistics
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from ..balanced_site import TASK, Machine, Site, device_target
from ..harness import UNAVAILABLE, Block
from .faults import DISK, FAULTS, Fault

# The seconds that a cluster gets to report a fault before its failure tolerance is read.
REPORT_DELAY = 45
CHANGES = 3
# The seconds between the starts of two changes.
CHANGE_PERIOD = 20


class Cell(NamedTuple):
    fault: str
    role: str


class Result(NamedTuple):
    # The longest time for which the device was wrong after a change. None: it was still wrong after --limit.
    wrong: float | None
    # None: no agent lists the runs.
    interrupted: int | None
    # The reported failure tolerance, and whether a change was applied after another failure. None without a cluster.
    tolerance: int | None
    survived: bool | None
    notes: list[str]


def cells(options: argparse.Namespace) -> list[Cell]:
    selected = [name for name in FAULTS if name in options.faults]
    return [Cell(name, role) for name in selected for role in FAULTS[name].roles if role in options.roles]


def responses(machines: Iterable[Machine], path: str) -> Iterator[Any]:
    for machine in machines:
        if machine.is_running():
            with contextlib.suppress(*UNAVAILABLE):
                yield machine.agent.get(path)


def interrupted_runs(site: Site) -> set[str] | None:
    """Queries every agent, because there may be no leader."""
    lists = list(responses(site.machines.values(), f"/v1/runs?task={TASK}"))
    return {run["id"] for it in lists for run in it["runs"] if run.get("outcome") == "interrupted"} if lists else None


class Trial:
    """A healthy site, and the machine that gets the fault. The follower is a2, which would be the next leader."""

    def __init__(self, fault: Fault, role: str, options: argparse.Namespace, work: Path) -> None:
        self.limit = options.limit
        self.site = site = Site(work, 1 if role == "single" else 3)
        self.victim = site.machines["a2" if role == "follower" else "a1"]
        self.others = [machine for machine in site.machines.values() if machine is not self.victim]
        self.notes: list[str] = []
        task = site.task(options.task, options.grace)
        more: Block = {}
        if fault.disk:
            self.victim.settings["data_dir"] = str(work / DISK / "data")
        if fault.checks_device:
            task["targets"], more["target"] = ["haproxy"], {"haproxy": device_target(work)}
            self.notes += [] if more["target"]["haproxy"] else ["no `check`"]
        site.start_agents(task, options.profile, "leader", more)
        site.settle()

    def apply_change(self, instance: str, period: float = 0) -> float | None:
        """Adds or removes an instance, and samples the device for at least `period`. Returns how long it was wrong."""
        site = self.site
        began = time.monotonic()
        right_after = None
        (site.deregister if instance in site.instances else site.register)(instance)
        while (elapsed := time.monotonic() - began) < (self.limit if right_after is None else period):
            right_after = (right_after or elapsed) if site.is_device_right() else None
            time.sleep(0.1)
        return right_after

    def longest_wrong_time(self) -> float | None:
        """Applies several changes, because leadership may return to the sick machine."""
        longest = 0.0
        for _ in range(CHANGES):
            if (wrong := self.apply_change("web-1", CHANGE_PERIOD)) is None:
                return None
            longest = max(longest, wrong)
        return longest

    def reported_tolerance(self, not_before: float) -> int:
        """The highest value that a good machine reports in three seconds, because an election briefly makes it 0."""
        time.sleep(max(0, not_before - time.monotonic()))
        values: list[int] = []
        for _ in range(3):
            values += [it["health"]["failure_tolerance"] for it in responses(self.others, "/status/cluster")]
            time.sleep(1)
        return max(values)

    def survives_another_failure(self) -> bool:
        """Powers off a good machine: the leader, if it is one."""
        leaders = {it["leader"] for it in responses(self.others, "/status/cluster")}
        max(self.others, key=lambda machine: machine.name in leaders).power_off()
        return self.apply_change("web-3") is not None


def measure(cell: Cell, options: argparse.Namespace, work: Path) -> Result:
    fault = FAULTS[cell.fault]
    trial = Trial(fault, cell.role, options, work)
    interrupted_before = interrupted_runs(trial.site) or set()
    fault.start(trial.site, trial.victim)
    report_due, tolerance, survived = time.monotonic() + REPORT_DELAY, None, None
    # A write would reveal a follower's broken disk, so the cluster first has to notice it while idle.
    stays_idle = cell.role == "follower" and fault.disk
    idle_tolerance = trial.reported_tolerance(report_due) if stays_idle else 0
    wrong = trial.longest_wrong_time()
    runs = interrupted_runs(trial.site)
    if trial.victim.has_power and not trial.victim.is_running():
        trial.notes.append("the agent exited")
    if trial.others:
        tolerance = max(idle_tolerance, trial.reported_tolerance(report_due))
        survived = trial.survives_another_failure()
    return Result(wrong, None if runs is None else len(runs - interrupted_before), tolerance, survived, trial.notes)


def verdict(result: Result) -> str:
    if result.tolerance is None:
        return "-"
    if result.tolerance > 0:
        return f"{result.tolerance}, {'true' if result.survived else '**false**'}"
    return "0, too low" if result.survived else "0, true"


def columns(trials: list[Result | None]) -> list[str]:
    """The time for which the device was wrong, the interrupted runs and the failure tolerance."""
    results = [result for result in trials if result]

    def tally(texts: Iterable[str]) -> list[str]:
        return [f"{text} ({count}x)" if trials[1:] else text for text, count in Counter(texts).items()]

    times = [result.wrong for result in results if result.wrong is not None]
    wrong = [f"{statistics.median(times):.1f} s" + (f" (max {max(times):.1f})" if times[1:] else "")] if times else []
    wrong += tally(["**never right**"] * (len(results) - len(times)) + ["not measured"] * trials.count(None))
    wrong += tally(note for result in results for note in result.notes)
    counts = [result.interrupted for result in results if result.interrupted is not None]
    texts = [", ".join(wrong), str(sum(counts)) if counts else "", "; ".join(tally(map(verdict, results)))]
    return [text or "-" for text in texts]


def summary(trials: list[Result | None]) -> str:
    return "{}; interrupted: {}; tolerance: {}".format(*columns(trials))


def print_table(results: dict[Cell, list[Result | None]], options: argparse.Namespace) -> None:
    print("The longest time for which HAProxy was wrong after a change, including the apply (median of the trials).")
    print(f'"Never right": not within {options.limit:g} s.')
    print("The reported failure tolerance is verified by powering off a good machine.\n")
    print("| fault | machine | HAProxy wrong | interrupted | tolerance | single agent: wrong | interrupted |")
    print("|---" * 7 + "|")
    for name in dict.fromkeys(cell.fault for cell in results):
        single = columns(results.get(Cell(name, "single"), []))[:2]
        for role in [cell.role for cell in results if cell.fault == name and cell.role != "single"] or ["-"]:
            row = [FAULTS[name].description, role, *columns(results.get(Cell(name, role), [])), *single]
            print("|", " | ".join(row), "|")
