"""The faults that stay: a machine is sick, and nobody repairs it."""

import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from ..balanced_site import HAPROXY_PORT, HUB, Machine, Site, poll
from ..harness import run
from ..loop_disk import LoopDisk

# The name of the sick machine's loop disk in the trial's directory.
DISK = "disk"
Action = Callable[[Site, Machine], None]


class Fault(NamedTuple):
    description: str
    # Runs once, before the first change.
    start: Action
    # Whether the machine's data directory is on the loop disk.
    disk: bool = False
    roles: tuple[str, ...] = ("leader", "follower", "single")
    checks_device: bool = False


def on_disk(action: Callable[[LoopDisk], None]) -> Action:
    return lambda site, _: action(LoopDisk(site.work / DISK))


def delay_syncs(machine: Machine) -> None:
    """Uses strace, which also works for a static binary. The runs keep their fast disks."""
    pid, calls = machine.agent.process.pid, "fsync,fdatasync"
    rules = [f"--trace={calls}", f"--inject={calls}:delay_enter=1s"]
    subprocess.Popen(["strace", "-fqq", *rules, "-o", f"{machine.agent.home}-syncs.log", "-p", str(pid)])
    threads = Path(f"/proc/{pid}/task")
    poll("strace attaches", lambda: all("TracerPid:\t0" not in it.read_text() for it in threads.glob("*/status")))


def slow_down_disks(site: Site, _: Machine) -> None:
    for machine in site.machines.values():
        delay_syncs(machine)


def block_device(_: Site, machine: Machine) -> None:
    """Drops the device's packets. An apply gives up after a few seconds, like a provider with a timeout."""
    run(*machine.enter, "sh", "-c", "echo 2 >/proc/sys/net/ipv4/tcp_syn_retries")
    machine.add_rule("input", f"ip saddr {HUB} tcp sport {HAPROXY_PORT} drop")


FAULTS = {
    "dead": Fault("loses power, for comparison", lambda _, machine: machine.power_off(), roles=("leader", "follower")),
    "disk-hung": Fault("data disk hangs", on_disk(LoopDisk.freeze), disk=True),
    "disk-full": Fault("data disk is full", on_disk(LoopDisk.fill), disk=True),
    "slow-fsync": Fault("each fsync takes 1 s on all machines", slow_down_disks, roles=("leader", "single")),
    "device": Fault("cannot reach the device", block_device, checks_device=True),
}
