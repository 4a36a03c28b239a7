"""The faults that stay: a machine is sick, and nobody repairs it."""

import secrets
import subprocess
import time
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
    start: Action | None = None
    # Runs when the apply of each change has started.
    during_apply: Action | None = None
    # The directory setting that points to the loop disk.
    disk: str | None = None
    roles: tuple[str, ...] = ("leader", "follower", "single")
    changes: int = 3
    # The seconds between the starts of two changes.
    period: float = 20
    apply_seconds: int = 2
    # The seconds that are added to --limit, because the fault only shows after a timeout.
    timeout: float = 0
    # Whether a second task runs every second, so that the agents keep writing.
    is_busy: bool = False
    checks_device: bool = False
    # Overrides --task.
    task: str | None = None


def on_disk(action: Callable[[LoopDisk], None]) -> Action:
    return lambda site, _: action(LoopDisk(site.work / DISK))


def stall(disk: LoopDisk) -> None:
    disk.freeze()
    time.sleep(5)
    disk.thaw()


def pause(_: Site, machine: Machine) -> None:
    machine.pause()
    time.sleep(1.5)
    machine.heal()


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


def slow_down_disks_and_kill(site: Site, machine: Machine) -> None:
    slow_down_disks(site, machine)
    machine.power_off()


def exhaust_pids(_: Site, machine: Machine) -> None:
    machine.cgroup.forbid_new_processes()


def break_watch(site: Site, machine: Machine) -> None:
    """Drops Consul's full-size packets, as a wrong MTU does, and makes the list of instances need several."""
    machine.add_rule("input", f"ip saddr {HUB} tcp sport 8500 ip length ge 1450 drop")
    site.register("web-2", {f"label{number}": secrets.token_hex(250) for number in range(10)})


def block_device(_: Site, machine: Machine) -> None:
    """Drops the device's packets. An apply gives up after a few seconds, like a provider with a timeout."""
    run(*machine.enter, "sh", "-c", "echo 2 >/proc/sys/net/ipv4/tcp_syn_retries")
    machine.add_rule("input", f"ip saddr {HUB} tcp sport {HAPROXY_PORT} drop")


MEMBERS = ("leader", "follower")
FAULTS = {
    "dead": Fault("loses power, for comparison", lambda _, machine: machine.power_off(), roles=MEMBERS),
    "disk-hung": Fault("data disk hangs", on_disk(LoopDisk.freeze), disk="data_dir"),
    "disk-full": Fault("data disk is full", on_disk(LoopDisk.fill), disk="data_dir"),
    "disk-read-only": Fault("data disk turns read-only", on_disk(LoopDisk.make_read_only), disk="data_dir"),
    "disk-stall": Fault(
        "data disk stalls for 5 s in each 8 s apply",
        during_apply=on_disk(stall),
        disk="data_dir",
        apply_seconds=8,
        is_busy=True,
    ),
    "slow-fsync": Fault("each fsync takes 1 s on all machines", slow_down_disks, roles=("leader", "single")),
    "slow-fsync-dead": Fault("loses power while all fsyncs take 1 s", slow_down_disks_and_kill, roles=MEMBERS),
    "no-pids": Fault("out of PIDs", exhaust_pids),
    # The periodic preparation of a module notices this fault, but a command has none.
    "no-pids-command": Fault("out of PIDs, with a command task", exhaust_pids, task="command"),
    "working-dir-hung": Fault("`working_dir` hangs", on_disk(LoopDisk.freeze), disk="working_dir"),
    "watch": Fault("its watch times out after 60 s", break_watch, timeout=60),
    "device": Fault("cannot reach the device", block_device, checks_device=True),
    # The settle time of `lan` exceeds the period only after four failures.
    "repeated-pause": Fault("pauses for 1.5 s in 8 applies, a minute apart", during_apply=pause, changes=8, period=60),
}
