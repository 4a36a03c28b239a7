"""Measures for how long a device is out of date with default settings, and with the buffer period and retries of CTS.

One agent runs commands that record the instances of a pool of ten. A stand-in for `ssh` plays the devices.
"""

import argparse
import json
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from ..bench import Site
from ..harness import until
from ..trials import Sample, Table
from .launch import in_process

SSH = """#!/bin/sh
cd "$(dirname "$0")"
if [ -e "$1.down" ]; then echo "ssh: connect to host $1 port 22: Connection refused" >&2; exit 255; fi
while [ -e "$1.hung" ]; do sleep 0.2; done
cat > "$QUORATE_TASK.new" && mv "$QUORATE_TASK.new" "$QUORATE_TASK.device"
"""
CTS_TASK_KEYS = 'buffer_period { min = "5s" max = "20s" }\npolicy { retry_later = false }'
# Longer than the least time between two early runs.
QUIET_SECONDS = 6
OUTAGE_SECONDS = 90
GIVE_UP_SECONDS = 30
wait = partial(until, pause=0.005, limit=120)


class Pool:
    """Consul, and an agent whose task `lb` keeps a device in sync with the service `web`."""

    def __init__(self, site: Site, task_keys: str) -> None:
        self.site, self.task_keys = site, task_keys
        self.consul = site.consul(dev=True, log_level="warn")
        (site.home / "ssh").write_text(SSH)
        (site.home / "ssh").chmod(0o755)
        for number in range(10):
            wait("Consul responds", partial(self.register, f"old-{number}"))

    def task(self, name: str, host: str, service: str = "web", keys: str = "") -> str:
        command = json.dumps([str(self.site.home / "ssh"), host])
        condition = f'condition "services" {{ names = ["{service}"] }}'
        return f'task {{\nname = "{name}"\ncommand = {command}\n{keys}\n{self.task_keys}\n{condition}\n}}\n'

    def start(self, other_tasks: str = "", keys: str = "") -> None:
        consul = f'consul {{ address = "{self.consul.address}" }}\n'
        self.site.agent("a1", consul + other_tasks + self.task("lb", "lb", keys=keys))
        wait("the first run", self.applied)
        time.sleep(QUIET_SECONDS)

    def register(self, instance: str, status: str = "passing", service: str = "web") -> object:
        check = {"CheckID": instance, "Name": "health", "ServiceID": instance, "Status": status}
        body = {"Node": "n1", "Address": "127.0.0.1", "Service": {"Service": service, "ID": instance}, "Check": check}
        return self.consul.expect("PUT", "/v1/catalog/register", body)

    def deregister(self, instance: str) -> None:
        self.consul.expect("PUT", "/v1/catalog/deregister", {"Node": "n1", "ServiceID": instance})

    def applied(self) -> set[str]:
        device = self.site.home / "lb.device"
        services = json.loads(device.read_text())["services"] if device.exists() else {}
        return {instance["id"] for instance in services.values()}

    def time_change(self, change: Callable[[], object]) -> float:
        before, begun = self.applied(), time.monotonic()
        change()
        wait("the change is applied", lambda: self.applied() != before)
        return time.monotonic() - begun


def single_changes(pool: Pool) -> float:
    """The worst of a failed, an added and a deregistered instance."""
    changes: list[Callable[[], object]] = [
        partial(pool.register, "old-0", "critical"),
        partial(pool.register, "new"),
        partial(pool.deregister, "old-1"),
    ]
    seconds = []
    for change in changes:
        seconds.append(pool.time_change(change))
        time.sleep(QUIET_SECONDS)
    return max(seconds)


def alone(pool: Pool) -> float:
    pool.start()
    return single_changes(pool)


def in_chain(pool: Pool) -> float:
    pool.start(pool.task("fw", "fw"), keys='after = ["fw"]')
    return single_changes(pool)


def rollout(pool: Pool) -> float:
    pool.start()
    dead: set[str] = set()
    worst = 0
    for number in range(10):
        pool.deregister(f"old-{number}")
        dead.add(f"old-{number}")
        time.sleep(1.5)
        worst = max(worst, len(pool.applied() & dead))
        pool.register(f"new-{number}")
        time.sleep(1.5)
    return worst


def hung_device(pool: Pool) -> float:
    pool.register("app-0", service="app")
    pool.start("".join(pool.task(f"app{number}", "fw", "app") for number in range(20)))
    (pool.site.home / "fw.hung").touch()
    pool.register("app-1", service="app")
    time.sleep(QUIET_SECONDS)
    seconds = pool.time_change(partial(pool.register, "new"))
    (pool.site.home / "fw.hung").unlink()
    return seconds


def returned_device(pool: Pool) -> float | str:
    pool.start()
    (pool.site.home / "lb.down").touch()
    pool.register("new")
    time.sleep(OUTAGE_SECONDS)
    (pool.site.home / "lb.down").unlink()
    returned_at = time.monotonic()
    wait("the change is applied", lambda: "new" in pool.applied() or time.monotonic() > returned_at + GIVE_UP_SECONDS)
    return time.monotonic() - returned_at if "new" in pool.applied() else f"not within {GIVE_UP_SECONDS}"


SCENARIOS: dict[str, Callable[[Pool], float | str]] = {
    "one failed, added or deregistered instance, s": alone,
    "the same in a chain, s": in_chain,
    "most dead instances in a rollout": rollout,
    "a change beside a hung device, s": hung_device,
    f"a device returns after {OUTAGE_SECONDS} s, s": returned_device,
}


def table(_: argparse.Namespace) -> Table:
    trials = {name: in_process(__name__, name) for name in SCENARIOS}
    return Table("How long, or by how many instances, a device is out of date.", trials)


def measure(_: argparse.Namespace, scenario: str) -> Sample:
    def run(task_keys: str) -> float | str:
        with Site(os.environ["QUORATE"]) as site:
            return SCENARIOS[scenario](Pool(site, task_keys))

    with ThreadPoolExecutor() as threads:
        default, cts = threads.map(run, ["", CTS_TASK_KEYS])
    return {"default settings": default, "settings of CTS": cts}
