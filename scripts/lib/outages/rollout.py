"""Counts the requests that fail during rollouts on examples/site, and the time with a dead instance in its balancer."""

import argparse
import itertools
import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from ..testbed import AGENTS, Instance, Site
from ..trials import Sample, Table
from .launch import in_process

# Gives the devices time to take a change, `-added` or `-removed`, of these instances.
Wait = Callable[[str, list[Instance]], None]
FAULTS = ("no fault", "leader killed", "name server down")
SETUPS = ("example", "CTS defaults")
# The leader dies this many seconds after the first change, while the firewall applies it.
KILL_AFTER = 1
# As RestartSec in deploy/quorate.service.
RESTART_AFTER = 5


def rolling(site: Site, old: list[Instance], wait: Wait) -> None:
    for number, instance in enumerate(old, start=4):
        wait("-added", [site.start_instance(number)])
        instance.deregister()
        wait("-removed", [instance])
        instance.stop()


def blue_green(site: Site, old: list[Instance], wait: Wait) -> None:
    """Consul gets the new set and loses the old one at the same moment."""
    new = [site.start_instance(number) for number in (4, 5, 6)]
    for instance in old:
        instance.deregister()
    wait("-added", new)
    wait("-removed", old)
    for instance in old:
        instance.stop()


def new_ports(site: Site, old: list[Instance], wait: Wait) -> None:
    """Each instance registers again under its id, with another port."""
    for number, instance in enumerate(old, start=1):
        wait("-added", [site.start_instance(number, 8081)])
        wait("-removed", [instance])
        instance.stop()


DEPLOYMENTS = {"rolling": rolling, "blue/green": blue_green, "new ports": new_ports}


def table(options: argparse.Namespace) -> Table:
    caption = (
        "Three instances are replaced. The example has three agents, `after`, and a rollout that calls `task wait`.\n"
        f"With the CTS defaults, there is one agent, and the rollout pauses for {options.pause:g} s instead."
    )
    cases = itertools.product(DEPLOYMENTS, FAULTS, SETUPS)
    return Table(caption, {", ".join(case): in_process(__name__, *case) for case in cases}, options.jobs or 2)


def measure(options: argparse.Namespace, deployment: str, fault: str, setup: str) -> Sample:
    site = Site()
    is_like_cts = setup == "CTS defaults"
    if is_like_cts:
        config = Path("quorate.hcl").read_text()
        not_in_cts = r"\n *(after|targets|parallelism|remove_within|min_instances) .*"
        tasks = re.sub(not_in_cts, "", config[config.index("task {") :])
        Path("quorate.hcl").write_text(tasks)

    def wait(change: str, instances: list[Instance]) -> None:
        if is_like_cts:
            time.sleep(options.pause)
            return
        for instance in instances:
            site.task("wait", change, instance.address, "balancer")

    def kill() -> None:
        time.sleep(KILL_AFTER)
        site.kill_leader()
        if is_like_cts:
            time.sleep(RESTART_AFTER)
            site.start_agent(1, in_cluster=False)

    old = [site.start_instance(number) for number in (1, 2, 3)]
    for number in (1,) if is_like_cts else AGENTS:
        site.start_agent(number, in_cluster=not is_like_cts)
    site.wait_for_devices()
    if fault == "name server down":
        site.name_server.kill()
        site.name_server.wait()
    begun = time.monotonic()
    with site.clients() as traffic, ThreadPoolExecutor() as threads:
        killing = threads.submit(kill) if fault == "leader killed" else None
        DEPLOYMENTS[deployment](site, old, wait)
        if killing:
            killing.result()
        site.wait_for_devices()
    return {
        "failed": traffic.failed,
        "requests": traffic.requests,
        "dead instance listed, s": traffic.dead_seconds,
        "duration, s": time.monotonic() - begun,
    }
