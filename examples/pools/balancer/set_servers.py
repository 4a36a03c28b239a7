"""Sets the servers of the HAProxy backend `web`. The argument is a JSON list of addresses."""

import json
import socket
import sys
import time


def ask(command: str) -> str:
    with socket.create_connection(("127.0.0.1", 9999), timeout=5) as api:
        api.sendall(f"{command}\n".encode())
        return api.makefile().read()


def servers() -> set[str]:
    """Each server has its address as its name."""
    return {line.split()[3] for line in ask("show servers state web").splitlines()[2:] if line}


def apply(wanted: set[str]) -> None:
    """Adds first, then removes. HAProxy deletes a server only when its last request has finished."""
    end = time.monotonic() + 60
    while True:
        # The instances of an unreachable datacenter stay in the pool, so HAProxy needs its own health checks.
        said = [ask(f"add server web/{server} {server} check") for server in wanted - servers()]
        said += [ask(f"enable health web/{server}; enable server web/{server}") for server in wanted]
        said += [ask(f"disable server web/{server}; del server web/{server}") for server in servers() - wanted]
        if servers() == wanted:
            return
        if time.monotonic() > end:
            sys.exit("".join(said))
        time.sleep(0.1)


if __name__ == "__main__":
    apply(set(json.loads(sys.argv[1])))
