"""Sets the servers of the backend `web` in HAProxy and in its file. The argument is a JSON list of addresses."""

import json
import os
import socket
import sys
import time
from pathlib import Path


def ask(command: str) -> str:
    with socket.create_connection(("127.0.0.1", 9999), timeout=5) as api:
        api.sendall(f"{command}\n".encode())
        return api.makefile().read()


def servers() -> set[str]:
    """Each server has its address as its name."""
    return {line.split()[3] for line in ask("show servers state web").splitlines()[2:] if line}


def save(wanted: set[str]) -> None:
    """Persists the servers in the configuration, because runtime API changes are lost when HAProxy restarts."""
    config = Path(os.environ["SITE"], "haproxy.cfg")
    lines = [line for line in config.read_text().splitlines() if not line.startswith("    server ")]
    lines += [f"    server {server} {server}" for server in sorted(wanted)]
    new = config.with_suffix(".new")
    new.write_text("\n".join(lines) + "\n")
    new.replace(config)


def apply(wanted: set[str]) -> None:
    """Adds first, then removes. HAProxy deletes a server only when its last request has finished."""
    end = time.monotonic() + 30
    while True:
        said = [ask(f"add server web/{server} {server}") for server in wanted - servers()]
        said += [ask(f"enable server web/{server}") for server in wanted]
        said += [ask(f"disable server web/{server}; del server web/{server}") for server in servers() - wanted]
        if servers() == wanted:
            return
        if time.monotonic() > end:
            sys.exit("".join(said))
        time.sleep(0.1)


if __name__ == "__main__":
    given = set(json.loads(sys.argv[1]))
    save(given)
    apply(given)
