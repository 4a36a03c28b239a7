"""Trials in which the fault heals: the time from healing until the device stays in sync."""

import argparse
import itertools
import statistics
import time
from pathlib import Path
from typing import NamedTuple

from ..balanced_site import Machine, Site, poll

FAULTS = ("outage", "pause")
ROLES = ("leader", "executor")


class Cell(NamedTuple):
    fault: str
    role: str
    activity: str
    seconds: float


class Result(NamedTuple):
    # The seconds from healing until the device stayed in sync. None: it was not in sync within --limit.
    delay: float | None
    interrupted: int
    # Whether the device fell out of sync again.
    reverted: bool
    # What kept the task from being in sync at the end.
    obstacles: list[str]


class DeviceWatch:
    """Samples HAProxy's server list."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.right_since: float | None = None
        self.reverted = False

    def until(self, end: float) -> None:
        while (now := time.monotonic()) < end:
            if self.site.is_device_right():
                self.right_since = self.right_since or now
            elif self.right_since:
                self.right_since, self.reverted = None, True
            time.sleep(min(0.05, end - now))


def cells(options: argparse.Namespace) -> list[Cell]:
    combinations = dict.fromkeys(itertools.product(options.faults, options.roles, options.activities, options.seconds))
    return [cell for cell in map(Cell._make, combinations) if cell.fault in FAULTS and cell.role in ROLES]


def obstacles(machine: Machine) -> list[str]:
    """Empty if the task is idle and in sync."""
    try:
        task = machine.agent.get("/v1/cluster/tasks")["tasks"][0]
    except (OSError, IndexError):
        return ["no leader"]
    names = [obstacle["name"] for obstacle in task.get("obstacles", [])]
    return names or ([] if task.get("sync", {}).get("state") == "in-sync" else ["out of sync"])


def interrupted_runs(machine: Machine) -> int:
    runs = poll("a leader lists the runs", lambda: machine.agent.get("/v1/runs")["runs"])
    return sum(run["outcome"] == "interrupted" for run in runs)


def prepare(cell: Cell, options: argparse.Namespace, work: Path) -> Site:
    """Starts a site, and waits until a1 is the leader and the first apply is done."""
    site = Site(work)
    task = site.task(options.task, options.grace)
    if cell.role == "executor":
        task["run_on"] = {"ids": ["a2", "a3"]}
    site.start_agents(task, options.profile, "members" if cell.role == "executor" else "leader")
    first = site.machines["a1"]
    poll(
        "a1 is the leader, and the task is in sync",
        lambda: site.is_device_right() and first.agent.get("/v1/cluster")["leader"] == "a1" and not obstacles(first),
    )
    return site


def measure(cell: Cell, options: argparse.Namespace, work: Path) -> Result:
    site = prepare(cell, options, work)
    observer = site.machines["a1" if cell.role == "executor" else "a3"]
    interrupted_before, applies_before = interrupted_runs(observer), site.applies()
    if cell.activity == "mid-apply":
        site.register("web-3")
        poll("an apply starts", lambda: site.applies() != applies_before, pause=0.02)
    leader = poll("a leader is known", lambda: observer.agent.get("/v1/cluster")["leader"])
    victim = site.machines[site.applies()[-1] if cell.role == "executor" else leader]
    began = time.monotonic()
    (victim.pause if cell.fault == "pause" else victim.disconnect)()
    site.deregister("web-1")
    device = DeviceWatch(site)
    device.until(began + cell.seconds)
    victim.heal()
    healed = time.monotonic()
    while (now := time.monotonic()) < healed + options.limit:
        is_steady = device.right_since and now >= max(device.right_since, healed) + options.steady
        if is_steady and (remaining := obstacles(observer))[:1] in ([], ["held"]):
            break
        device.until(now + 0.5)
    else:
        remaining = obstacles(observer)
    delay = max(0, device.right_since - healed) if device.right_since else None
    return Result(delay, interrupted_runs(observer) - interrupted_before, device.reverted, remaining)


def summary(trials: list[Result | None]) -> str:
    results = [result for result in trials if result]
    delays = [result.delay for result in results if result.delay is not None]
    parts = []
    if delays:
        parts.append(f"{statistics.median(delays):.1f} s" + (f" (max {max(delays):.1f})" if delays[1:] else ""))
    counts = {
        "never right": len(results) - len(delays),
        "interrupted": sum(result.interrupted for result in results),
        "reverted": sum(result.reverted for result in results),
        "not measured": len(trials) - len(results),
    }
    parts += [f"{count} {what}" for what, count in counts.items() if count]
    parts += sorted({f"ends `{result.obstacles[0]}`" for result in results if result.obstacles})
    return ", ".join(parts)


def print_table(results: dict[Cell, list[Result | None]], options: argparse.Namespace) -> None:
    print("Median time from healing until HAProxy stays in sync, and the total number of interrupted applies.")
    print('0.0 s: it was in sync before healing. "Reverted": it fell out of sync again.\n')
    print("| fault | machine | task |", " | ".join(f"{seconds:g} s" for seconds in options.seconds), "|")
    print("|---" * (3 + len(options.seconds)) + "|")
    for fault, role, activity in dict.fromkeys(cell[:3] for cell in results):
        cells = [summary(results[Cell(fault, role, activity, seconds)]) for seconds in options.seconds]
        print("|", " | ".join([fault, role, activity, *cells]), "|")
