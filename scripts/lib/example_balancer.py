"""The HAProxy of examples/pools and examples/site, whose files are in the current directory."""

import socket
import subprocess
from pathlib import Path

from .isolated import beside_quorate, start

SOCKET = "haproxy.sock"
# The bit of srv_admin_state that `disable server` sets.
DISABLED = 0x01


def install_script(work: Path) -> None:
    """Puts quorate-haproxy on the PATH that `isolate` has set."""
    (work / "found/quorate-haproxy").symlink_to(beside_quorate(work, "quorate-haproxy"))


def start_balancer(work: Path) -> subprocess.Popen[bytes]:
    return start(work, "haproxy", "-W", "-db", "-S", str(work / SOCKET), "-f", "haproxy.cfg", "-f", "backends")


def enabled_servers() -> set[str]:
    """A removed server stays in the backend, disabled, for as long as it has connections."""
    with socket.socket(socket.AF_UNIX) as master:
        master.settimeout(30)
        master.connect(SOCKET)
        master.sendall(b"@1 show servers state web\n")
        master.shutdown(socket.SHUT_WR)
        listing = master.makefile().read()
    if "# be_id" not in listing:
        raise OSError(f"HAProxy does not list its servers: {listing}")
    rows = [line.split() for line in listing.splitlines()[2:] if line]
    return {row[3] for row in rows if not int(row[6]) & DISABLED}
