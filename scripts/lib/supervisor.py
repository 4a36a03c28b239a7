"""Runs one trial of a benchmark in its own namespaces, and removes its disks, cgroups and files afterward.

A process that waits for a frozen disk cannot be killed, so the end of a PID namespace is not enough. Each trial has a
supervisor outside of that namespace, in its own session. It cleans up when the trial or the benchmark exits, even after
SIGKILL.
"""

import json
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from .balanced_site import MACHINES
from .cgroup import Cgroup
from .harness import REPO, fail, print_logs, run
from .isolated import WORK
from .loop_disk import LoopDisk

# As process 1, the shell reaps orphans. Its empty line reports the exit of a trial that printed nothing, because
# `unshare` does not exit while a disk is frozen.
UNSHARE = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", '"$@"; echo', "-"]


def find_programs(binary: str | Path, needed: Sequence[str]) -> dict[str, str]:
    """Checks what the trials need, and returns the programs to add to their PATH."""
    if os.geteuid() != 0:
        fail("this benchmark needs root")
    if missing := [program for program in [*needed, str(Path(binary).resolve())] if not shutil.which(program)]:
        fail(f"cannot find {', '.join(missing)}")
    return {"quorate": str(Path(binary).resolve()), "consul": str(REPO / run(REPO / "scripts/fetch-consul").strip())}


def run_trial(trial: object, programs: dict[str, str], disks: Sequence[str] = (), logs: Path | None = None) -> Any:
    """Runs this script again with `--trial JSON`. Returns the JSON that it prints, or None if it fails.

    `disks` are mounted in the trial's directory. `logs` is the path prefix for copies of its logs.
    """
    command = [sys.executable, "-B", *sys.argv, "--trial", json.dumps(trial)]
    job = json.dumps([command, programs, disks, str(logs or "")])
    with subprocess.Popen(
        ["unshare", "--mount", sys.executable, "-B", "-m", __name__, job],
        env=os.environ | {"PYTHONPATH": str(REPO / "scripts")},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as supervisor:
        output = supervisor.stdout.read() if supervisor.stdout else b""
    return None if supervisor.returncode else json.loads(output)


def exit_on_interrupt() -> None:
    """Makes Ctrl-C exit without waiting for the queued trials. The supervisors then clean up."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def signal_pipe() -> int:
    """Returns a descriptor that a termination signal makes readable, so that no signal interrupts the cleanup."""
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writer)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: None)
    return reader


def provision(cleanup: ExitStack, programs: dict[str, str], disk_names: list[str]) -> Path:
    """Returns the trial's directory. The cleanup thaws, waits for the processes, and then unmounts."""
    work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="quorate-trial-")))
    (work / "found").mkdir()
    for name, path in programs.items():
        (work / "found" / name).symlink_to(path)
    disks = [LoopDisk(work / name) for name in disk_names]
    for disk in disks:
        disk.mount()
        cleanup.callback(disk.unmount)
    for cgroup in (Cgroup(work, machine) for machine in MACHINES):
        cleanup.callback(cgroup.remove)
        cgroup.create()
    for disk in disks:
        cleanup.callback(disk.thaw)
    return work


def supervise(command: list[str], programs: dict[str, str], disks: list[str], logs: str) -> bytes:
    """Returns the trial's result, or nothing if it has none."""
    stop_requests = [signal_pipe(), sys.stdin.fileno()]
    with ExitStack() as cleanup:
        work = provision(cleanup, programs, disks)
        env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        env |= {"PATH": f"{work}/found:{env['PATH']}", WORK: str(work), "HOME": str(work)}
        reader, writer = os.pipe()
        trial = subprocess.Popen(
            [*UNSHARE, *command], env=env, stdin=subprocess.DEVNULL, stdout=writer, start_new_session=True
        )
        os.close(writer)
        ready, _, _ = select.select([reader, *stop_requests], [], [])
        # Unlike `--kill-child`, this also works while `unshare` is still starting.
        os.killpg(trial.pid, signal.SIGKILL)
        trial.wait()
        with os.fdopen(reader, "rb") as pipe:
            output = pipe.read().strip()
        if ready == [reader] and not output:
            print_logs(work)
        for log in work.glob("*.log") if logs else []:
            Path(logs).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(log, f"{logs}-{log.name}")
    return output


if __name__ == "__main__":
    if not (result := supervise(*json.loads(sys.argv[1]))):
        sys.exit(1)
    print(result.decode())
