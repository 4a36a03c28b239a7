"""Hosts for an isolated test: overlays of this machine, each with its own network, mounts and processes.

The test itself is the operator's workstation. Small scripts mock ssh, scp and systemctl.
"""

import shlex
import shutil
import subprocess
from pathlib import Path

from .isolated import check, run

WORKSTATION = "10.0.0.254"
SKIP_OPTIONS = 'while [ "$1" = -o ]; do shift 2; done\n'
SSH = """host=${1#root@}; shift
exec nsenter --target "$(cat "$HOME/hosts/$host.pid")" --net --mount --pid --uts --root --wd \\
    env -i -C /root HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin sh -c "$*" </dev/null
"""
SCP = """to=${*: -1}; host=${to%%:*}; path=${to#*:}
[[ $path = /* ]] || path=/root/$path
exec cp "${@:1:$#-1}" "/proc/$(cat "$HOME/hosts/${host#root@}.pid")/root$path"
"""
# Starts or restarts the unit's command as the unit's user, and returns when the agent listens. Queries fail.
# If the host has the program `unit-sandbox`, that runs the command.
SYSTEMCTL = """setting() { sed -n "s/^$1=//p" /usr/lib/systemd/system/quorate.service; }
starts() { grep -c 'the HTTP API listens' /agent.log; }
case $1 in enable | start | restart) ;; *) exit 1 ;; esac
if [ "$1" = restart ]; then kill "$(cat /agent.pid)" && tail -s 0.1 --pid "$(cat /agent.pid)" -f /dev/null; fi
for name in $(setting RuntimeDirectory); do
    export RUNTIME_DIRECTORY=/run/$name
    install -d -o "$(setting User)" -g "$(setting Group)" "$RUNTIME_DIRECTORY"
done
before=$(starts)
cd "$(setting WorkingDirectory)" && umask "$(setting UMask)"
$(command -v unit-sandbox) setpriv --reuid "$(setting User)" --regid "$(setting Group)" --init-groups \\
    env $(setting Environment) sh -c "exec $(setting ExecStart)" >>/agent.log 2>&1 &
echo $! >/agent.pid
while [ "$(starts)" = "$before" ]; do kill -0 $! || exit 1; sleep 0.1; done
"""
# Runs a command with the unit's ProtectSystem=strict and PrivateTmp, and the ReadWritePaths of its drop-ins.
UNIT_SANDBOX = """set -e
[ "$1" = unshared ] || exec unshare --mount "$0" unshared "$@"
shift
shopt -s nullglob
setting() { sed -n "s/^$1=//p" /usr/lib/systemd/system/quorate.service /etc/systemd/system/quorate.service.d/*.conf; }
[ "$(setting ProtectSystem) $(setting PrivateTmp)" = "strict yes" ]
for path in "/var/lib/$(setting StateDirectory)" $(setting ReadWritePaths); do mount --bind "${path#-}" "${path#-}"; done
for path in / /run; do mount -o remount,bind,ro "$path"; done
mount -t tmpfs tmpfs /tmp
cd "$PWD"
[ "$(setting NoNewPrivileges)" != yes ] || set -- setpriv --no-new-privs "$@"
exec "$@"
"""
# Process 1 of a host. Its arguments are pairs: a file of the workstation, and its path on the host.
BOOT = """read -r outer_pid _ </proc/self/stat
mount -t tmpfs tmpfs disk && cd disk && mkdir root upper work
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
mount --rbind /dev root/dev
mount -t proc proc root/proc
for folder in root run usr/local/bin; do mount -t tmpfs -o mode=755 tmpfs root/$folder; done
while [ $# -gt 0 ]; do touch "root$2"; mount --bind "$1" "root$2"; shift 2; done
exec chroot root bash -c "echo $outer_pid; sleep infinity & wait"
"""


def create_network() -> None:
    """Connects the workstation to a switch, and gives it ssh, scp and the names of the hosts."""
    home = Path.home()
    (home / "hosts/disk").mkdir(parents=True)
    mocks = {"found/ssh": SKIP_OPTIONS + SSH, "found/scp": SKIP_OPTIONS + SCP, "hosts/systemctl": SYSTEMCTL}
    mocks["found/unit-sandbox"] = UNIT_SANDBOX
    for path, text in mocks.items():
        (home / path).write_text("#!/bin/bash\n" + text)
        (home / path).chmod(0o755)
    (home / "hosts/names").write_text("127.0.0.1 localhost\n")
    run("mount", "--bind", home / "hosts/names", "/etc/hosts")
    run(
        "sh",
        "-c",
        f"ip link add site address 02:00:00:00:00:01 up type bridge && ip addr add {WORKSTATION}/24 dev site",
    )


class Host:
    """A running host at 10.0.0.NUMBER, also known as host-NUMBER.test, with these binaries from the workstation."""

    def __init__(self, number: int, programs: list[str]) -> None:
        self.address = f"10.0.0.{number}"
        self.name = f"host-{number}.test"
        self.port = f"to{number}"
        folder = Path.home() / "hosts"
        # The log outlasts the host, to be shown after a failure.
        self.log = Path.home() / f"host-{number}.log"
        self.log.touch()
        files = {"/agent.log": str(self.log), "/etc/hosts": "/etc/hosts"}
        files |= {f"/usr/local/bin/{program}": str(shutil.which(program)) for program in programs}
        self.boot, self.pid = self.power_on(folder, files)
        check(self.pid.isdigit(), f"{self.address} has booted")
        for name in (self.address, self.name):
            (folder / f"{name}.pid").write_text(self.pid)
        with (folder / "names").open("a") as names:
            names.write(f"{self.address} {self.name}\n")
        run("ip", "link", "add", self.port, "type", "veth", "peer", "eth0", "netns", self.pid)
        run("ip", "link", "set", self.port, "master", "site", "up")
        self.run(f"ip link set lo up && ip addr add {self.address}/24 dev eth0 && ip link set eth0 up")
        # Otherwise dpkg updates the index of all manual pages.
        self.run("rm -f /var/lib/man-db/auto-update")

    def power_on(self, folder: Path, files: dict[str, str]) -> tuple[subprocess.Popen[str], str]:
        """Returns the process that holds the host, and the ID of its process 1. `files` are keyed by host path."""
        files = files | {"/usr/local/bin/systemctl": str(folder / "systemctl")}
        pairs = [path for target, source in files.items() for path in (source, target)]
        unshare = ["unshare", "--net", "--mount", "--uts", "--pid", "--kill-child"]
        boot = subprocess.Popen(
            [*unshare, "bash", "-ec", BOOT, "boot", *pairs], cwd=folder, stdout=subprocess.PIPE, text=True
        )
        return boot, boot.stdout.readline().strip() if boot.stdout else ""

    def run(self, command: str) -> str:
        """The output of a command that must succeed, run as root."""
        return run("ssh", self.address, command)

    def follow(self, block: str) -> str:
        """Runs a block of the manual, in which every command must succeed."""
        print(f"{self.address}$", "; ".join(block.splitlines()), flush=True)
        return self.run(f"bash -eo pipefail -c {shlex.quote(block)}")

    def path(self, absolute: str) -> Path:
        """A file of this host, as the workstation reaches it."""
        return Path(f"/proc/{self.pid}/root{absolute}")

    def set_hostname(self, name: str) -> None:
        self.run(f"hostname {name} && echo {self.address} {name} >>/etc/hosts")

    def start(self, command: str) -> str:
        """Starts a server, and returns its process ID on this host."""
        return self.run(f"(exec {command}\n) >>/agent.log 2>&1 & echo $!").strip()

    def stop(self, pid: str) -> None:
        self.run(f"kill {pid} && tail -s 0.1 --pid {pid} -f /dev/null")

    def power_off(self) -> None:
        """The other hosts are not notified."""
        run("ip", "link", "set", self.port, "down")
        self.boot.kill()
        self.boot.wait()
