"""Installs $CONFIG as haproxy.cfg in the given directory, and waits until HAProxy serves all traffic with it."""

import contextlib
import os
import socket
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from pathlib import Path

# Must cover a reload and `hard-stop-after`.
TIMEOUT_SECONDS = 60
# HAProxy 2.7 and later respond to `reload` only after they have loaded the configuration.
RESPONSE_SECONDS = 10


def ask_master(command: str) -> str:
    with socket.socket(socket.AF_UNIX) as master:
        master.settimeout(RESPONSE_SECONDS)
        master.connect("haproxy.sock")
        master.sendall(f"{command}\n".encode())
        master.shutdown(socket.SHUT_WR)
        return master.makefile().read()


def count_workers() -> int:
    return sum(line.split()[1:2] == ["worker"] for line in ask_master("show proc").splitlines())


def wait_until(condition: Callable[[], bool], failure: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        # The master drops connections while it reloads.
        with contextlib.suppress(OSError):
            if condition():
                return
        time.sleep(0.05)
    sys.exit(f"{failure} within {TIMEOUT_SECONDS} s: check HAProxy's log")


def main() -> None:
    os.chdir(sys.argv[1])
    # A worker reports its description, which distinguishes this reload from a failed or an earlier one.
    marker = uuid.uuid4().hex
    new = Path("haproxy.cfg.new")
    new.write_text(f"global\n    description {marker}\n\n{os.environ['CONFIG']}")
    subprocess.run(["haproxy", "-c", "-f", new], check=True)
    new.replace("haproxy.cfg")
    try:
        with contextlib.suppress(ConnectionResetError):
            ask_master("reload")
    except OSError as error:
        sys.exit(f"cannot reload HAProxy: {error}. Is it running with -W -S {Path.cwd()}/haproxy.sock?")
    wait_until(lambda: marker in ask_master("@1 show info"), "no worker loaded the new configuration")
    # An old worker can still send requests from its open connections to a removed server.
    wait_until(lambda: count_workers() == 1, "the old workers did not exit")


if __name__ == "__main__":
    main()
