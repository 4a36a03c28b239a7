"""Trials in which the fault heals: the time from healing until the device stays in sync."""

import argparse
import itertools
import time

from ..balanced_site import Machine, Site, poll
from ..isolated import isolate
from ..trials import Sample, Table
from .launch import supervised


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


def table(options: argparse.Namespace) -> Table:
    caption = (
        "The time from healing until HAProxy stays in sync. The fault hits the machine that runs the task, just as an\n"
        "instance is deregistered. An apply takes 2 s, plus Terraform's own time. 0: HAProxy was in sync before healing."
    )
    cases = itertools.product(("outage", "pause"), ("leader", "executor"), ("idle", "mid-apply"), options.seconds)
    trials = {"{}, {}, {}, {:g} s".format(*case): supervised(options, __name__, *case, needs=[]) for case in cases}
    return Table(caption, trials, options.jobs or 6)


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


def prepare(options: argparse.Namespace, role: str) -> Site:
    """Starts a site, and waits until a1 is the leader and the first apply is done."""
    site = Site(isolate([]))
    task = site.task(options.task or "module", options.grace)
    if role == "executor":
        task["run_on"] = {"ids": ["a2", "a3"]}
    site.start_agents(task, options.profile, "members" if role == "executor" else "leader")
    first = site.machines["a1"]
    poll(
        "a1 is the leader, and the task is in sync",
        lambda: site.is_device_right() and first.agent.get("/v1/cluster")["leader"] == "a1" and not obstacles(first),
    )
    return site


def measure(options: argparse.Namespace, fault: str, role: str, activity: str, seconds: float) -> Sample:
    site = prepare(options, role)
    observer = site.machines["a1" if role == "executor" else "a3"]
    interrupted_before, applies_before = interrupted_runs(observer), site.applies()
    if activity == "mid-apply":
        site.register("web-3")
        poll("an apply starts", lambda: site.applies() != applies_before, pause=0.02)
    leader = poll("a leader is known", lambda: observer.agent.get("/v1/cluster")["leader"])
    victim = site.machines[site.applies()[-1] if role == "executor" else leader]
    began = time.monotonic()
    (victim.pause if fault == "pause" else victim.disconnect)()
    site.deregister("web-1")
    device = DeviceWatch(site)
    device.until(began + seconds)
    victim.heal()
    healed = time.monotonic()
    while (now := time.monotonic()) < healed + options.limit:
        is_steady = device.right_since and now >= max(device.right_since, healed) + options.steady
        if is_steady and (remaining := obstacles(observer))[:1] in ([], ["held"]):
            break
        device.until(now + 0.5)
    else:
        remaining = obstacles(observer)
    return {
        "out of date, s": max(0, device.right_since - healed) if device.right_since else "**never in sync**",
        "interrupted applies": interrupted_runs(observer) - interrupted_before,
        "out of sync again": "**yes**" if device.reverted else "no",
        "remaining obstacle": remaining[0] if remaining else "none",
    }
