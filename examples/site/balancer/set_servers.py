"""Sets the servers of the backend `web` through the runtime API of HAProxy. The argument is a JSON list of addresses."""

import json
import socket
import sys


def ask(command: str) -> str:
    with socket.create_connection(("127.0.0.1", 9999)) as api:
        api.sendall(f"{command}\n".encode())
        return api.makefile().read()


def servers() -> set[str]:
    """Each server has its address as its name."""
    return {line.split()[3] for line in ask("show servers state web").splitlines()[2:] if line}


if __name__ == "__main__":
    wanted = set(json.loads(sys.argv[1]))
    said = [ask(f"add server web/{server} {server}") for server in wanted - servers()]
    said += [ask(f"enable server web/{server}") for server in wanted]
    said += [ask(f"disable server web/{server}; del server web/{server}") for server in servers() - wanted]
    if servers() != wanted:
        sys.exit("".join(said))
