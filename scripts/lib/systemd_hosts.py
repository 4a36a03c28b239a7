"""Hosts that boot Debian with a real systemd, in systemd-nspawn."""

import atexit
import os
import signal
import subprocess
import tempfile
from pathlib import Path

from .harness import until
from .hosts import Host
from .isolated import REPO, attempt, run

# The arguments are the host's cgroup, its pristine root, and flags. Each systemd needs a cgroup of its own, and sees
# only cgroup v2, whatever this machine uses.
BOOT = """echo $$ >"$1/cgroup.procs"
mount --bind "$(findmnt -fnt cgroup2 -o TARGET)" /sys/fs/cgroup
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs disk && cd disk && mkdir root upper work
mount -t overlay overlay -o "lowerdir=$2,upperdir=upper,workdir=work" root
exec systemd-nspawn --quiet --directory=root --private-network --register=no --keep-unit --link-journal=no \\
    --resolv-conf=off --console=read-only --boot "${@:3}"
"""


class SystemdHost(Host):
    """A host whose log includes the agent's journal."""

    def power_on(self, folder: Path, files: dict[str, str]) -> tuple[subprocess.Popen[str], str]:
        mount = run("findmnt", "-fnt", "cgroup2", "-o", "TARGET").strip()
        own = Path("/proc/self/cgroup").read_text().partition("0::")[2].strip()
        self.cgroup = Path(tempfile.mkdtemp(prefix="quorate-test-", dir=mount + own))
        root = run(REPO / "scripts/fetch/debian-root").strip()
        flags = [f"--machine={self.name}", *(f"--bind={source}:{target}" for target, source in files.items())]
        command = ["unshare", "--mount", "bash", "-ec", BOOT, "boot", str(self.cgroup), root, *flags]
        with (Path.home() / "consoles.log").open("a") as log:
            self.boot = subprocess.Popen(
                command, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, text=True
            )
        atexit.register(self.destroy)
        pid = until("systemd runs", self.find_systemd, limit=60)
        inside = ["nsenter", "--target", pid, "--all"]
        until("it has booted", lambda: attempt(*inside, "systemctl", "is-active", "multi-user.target")[0], 0.5, 120)
        run(*inside, "systemd-run", "-pStandardOutput=append:/agent.log", "journalctl", "-fu", "quorate")
        return self.boot, pid

    def find_systemd(self) -> str:
        return attempt("pgrep", "-xP", str(self.boot.pid), "systemd")[1].strip()

    def power_off(self) -> None:
        run("ip", "link", "set", self.port, "down")
        self.destroy()

    def destroy(self) -> None:
        if self.boot.poll() is None:
            os.kill(int(self.find_systemd() or self.boot.pid), signal.SIGKILL)
            self.boot.wait()
        for directory, _, _ in os.walk(self.cgroup, topdown=False):
            Path(directory).rmdir()
