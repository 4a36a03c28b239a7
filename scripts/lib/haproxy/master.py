"""Reads and changes a running HAProxy through its master socket, independently of quorate-haproxy."""

import csv
import re
import socket
from collections.abc import Callable
from pathlib import Path

from ..harness import until

# Seconds. Every wait is for something that takes a minute at most.
LIMIT = 180
ALL_BACKENDS = "-1"


class Master:
    """A method raises OSError while HAProxy is unavailable."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def send(self, command: str) -> str:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(20)
            connection.connect(str(self.path))
            connection.sendall(f"{command}\n".encode())
            connection.shutdown(socket.SHUT_WR)
            return connection.makefile().read()

    def worker(self) -> int:
        """The process ID of the current worker, once it responds."""
        if found := re.search(r"^Pid: (\d+)", self.send("@1 show info"), re.MULTILINE):
            return int(found[1])
        raise OSError("HAProxy has no worker")

    def reloads(self) -> int:
        """Includes the rejected ones. Waits while the master reloads."""
        found = until("the master responds", lambda: re.search(r"master +(\d+)", self.send("show proc")), limit=LIMIT)
        return int(found[1])

    def failures(self) -> int:
        """The rejected reloads since the last accepted one."""
        if found := re.search(r"\[failed: (\d+)\]", self.send("show proc")):
            return int(found[1])
        raise OSError("the master does not list itself")

    def reload(self, trigger: Callable[[], object]) -> None:
        before = self.worker()
        trigger()
        self.await_new_worker(before)

    def await_new_worker(self, before: int) -> None:
        until("HAProxy has a new worker", lambda: self.worker() != before, limit=LIMIT)

    def statistics(self, backend: str = "web") -> dict[str, dict[str, str]]:
        """The row of each server in the backend."""
        table = self.send(f"@1 show stat {backend} 4 -1")
        if not table.startswith("# pxname"):
            raise OSError(f"HAProxy does not list its servers: {table}")
        return {row["svname"]: row for row in csv.DictReader(table.splitlines())}

    def pool(self, backend: str = "web") -> dict[str, str]:
        """The status of each enabled server, such as UP, without the count of checks toward another status."""
        statuses = {name: re.sub(r" \d+/\d+$", "", row["status"]) for name, row in self.statistics(backend).items()}
        return {name: status for name, status in statuses.items() if status != "MAINT"}
