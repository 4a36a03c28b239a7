"""Trials in which the fault stays: how long the device is wrong, and whether the failure tolerance is true."""

import argparse
import contextlib
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from ..balanced_site import HAPROXY_PORT, HUB, TASK, Machine, Site
from ..harness import UNAVAILABLE, Block
from ..isolated import isolate
from ..trials import Sample, Table
from .faults import DISK, FAULTS, Fault
from .launch import supervised

# The seconds that a cluster gets to report a fault before its failure tolerance is read.
REPORT_DELAY = 45
CHANGES = 3
# The seconds between the starts of two changes.
CHANGE_PERIOD = 20


def table(options: argparse.Namespace) -> Table:
    caption = (
        "The longest time for which HAProxy was out of date after a change, including the apply of 2 s.\n"
        "The reported failure tolerance is verified by powering off a good machine."
    )
    needs = ["fsfreeze", "mkfs.ext4", "nft", "strace"]
    trials = {
        f"{role}: {fault.description}": supervised(
            options, __name__, name, role, needs=needs, disks=[DISK] * fault.disk
        )
        for name, fault in FAULTS.items()
        for role in fault.roles
    }
    return Table(caption, trials, options.jobs or 6)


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
        task = site.task(options.task or "module", options.grace)
        more: Block = {}
        if fault.disk:
            self.victim.settings["data_dir"] = str(work / DISK / "data")
        if fault.checks_device:
            task["targets"], more["target"] = ["haproxy"], {"haproxy": {"check": f"{HUB}:{HAPROXY_PORT}"}}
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


def measure(options: argparse.Namespace, name: str, role: str) -> Sample:
    fault = FAULTS[name]
    trial = Trial(fault, role, options, isolate([]))
    interrupted_before = interrupted_runs(trial.site) or set()
    fault.start(trial.site, trial.victim)
    report_due = time.monotonic() + REPORT_DELAY
    # A write would reveal a follower's broken disk, so the cluster first has to notice it while idle.
    stays_idle = role == "follower" and fault.disk
    idle_tolerance = trial.reported_tolerance(report_due) if stays_idle else 0
    wrong = trial.longest_wrong_time()
    runs = interrupted_runs(trial.site)
    sample: dict[str, float | str] = {
        "out of date, s": "**never in sync**" if wrong is None else wrong,
        "interrupted applies": "unknown" if runs is None else len(runs - interrupted_before),
        "the agent exited": "yes" if trial.victim.has_power and not trial.victim.is_running() else "no",
    }
    if trial.others:
        tolerance = max(idle_tolerance, trial.reported_tolerance(report_due))
        if trial.survives_another_failure():
            verdict = "true" if tolerance else "too low"
        else:
            verdict = "**false**" if tolerance else "true"
        sample["failure tolerance"] = f"{tolerance}: {verdict}"
    return sample
