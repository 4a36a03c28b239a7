#!/usr/bin/env python3
"""Makes the instances on standard input the servers of an HAProxy backend, through the runtime API.

It needs HAProxy 2.6 or later. docs/haproxy.md has the task and HAProxy's configuration.
"""

import argparse
import json
import re
import socket
import sys
import time
from dataclasses import dataclass
from typing import Any

# An HAProxy that does not respond fails the run, which Quorate then retries.
RESPONSE_SECONDS = 5
# Anything but an IP address and a port could inject an HAProxy command.
SERVER = re.compile(r"([0-9.]+|[0-9a-fA-F.]*:[0-9a-fA-F.:]+):[1-9][0-9]*")


@dataclass
class Backend:
    """A backend whose servers have ADDRESS:PORT as their name."""

    api: str
    name: str

    def send(self, command: str, *accepted: str) -> str:
        """Fails unless the response starts with an accepted text. Most commands succeed with an empty line."""
        host, _, port = self.api.rpartition(":")
        with socket.create_connection((host.strip("[]"), int(port)), RESPONSE_SECONDS) as connection:
            connection.sendall(f"{command}\n".encode())
            response = connection.makefile().read()
        if response != "\n" and not response.startswith(accepted):
            raise OSError(f"`{command}` failed: {response.strip() or 'no response'}")
        return response

    def servers(self) -> set[str]:
        lines = self.send(f"show servers state {self.name}", "1\n").splitlines()
        return {line.split()[3] for line in lines[2:] if line}

    def add(self, wanted: set[str]) -> None:
        """Also enables the existing servers, which an interrupted run may have left disabled."""
        present = self.servers()
        for server in sorted(wanted):
            if server not in present:
                # Guards and unreachable sites keep dead instances in the pool, so HAProxy must check its servers.
                self.send(f"add server {self.name}/{server} {server} check", "New server registered")
                print("added", server)
            self.send(f"enable health {self.name}/{server}")
            self.send(f"enable server {self.name}/{server}")

    def remove(self, unwanted: set[str], drain_seconds: float) -> None:
        """HAProxy deletes a server only when it has no connections."""
        for server in unwanted:
            self.send(f"disable server {self.name}/{server}")
        drain_end = time.monotonic() + drain_seconds
        for server in sorted(unwanted):
            while "deleted" not in self.send(f"del server {self.name}/{server}", "Server deleted", "Server still has"):
                if time.monotonic() > drain_end:
                    self.send(f"shutdown sessions server {self.name}/{server}")
                time.sleep(0.1)
            print("removed", server)


def wanted_servers(inputs: dict[str, Any], tag_key: str | None) -> set[str]:
    instances = list(inputs["services"].values())
    if tag_key and instances:
        tag = inputs["consul_kv"].get(tag_key)
        instances = [it for it in instances if tag in it["tags"]]
        # A guard counts the instances of all tags, so it cannot prevent this.
        if not instances:
            sys.exit(f"no instance has the tag {tag!r}: check the key {tag_key}")
    servers = {f"{it['address']}:{it['port']}" for it in instances}
    if invalid := sorted(it for it in servers if not SERVER.fullmatch(it)):
        sys.exit(f"these instances need an IP address and a port: {invalid}")
    return servers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("api", help="HOST:PORT of the runtime API")
    parser.add_argument("backend")
    parser.add_argument("--drain", type=float, default=30, help="seconds until a removed server's connections close")
    parser.add_argument("--tag-key", help="a Consul key of the task: use only the instances with its value as a tag")
    options = parser.parse_args()
    wanted = wanted_servers(json.load(sys.stdin), options.tag_key)
    backend = Backend(options.api, options.backend)
    try:
        backend.add(wanted)
        backend.remove(backend.servers() - wanted, options.drain)
        if backend.servers() != wanted:
            sys.exit(f"HAProxy at {options.api} was reloaded or changed during the run")
    except OSError as error:
        sys.exit(f"cannot update HAProxy at {options.api}: {error}")


if __name__ == "__main__":
    main()
