"""A real Consul with ACLs and a real Vault, on the address of a site. The variables CONSUL and VAULT name the programs."""

from __future__ import annotations

import http.client
import json
import os
import subprocess
from typing import Any

from agents import FIRST_PORT, PATIENCE, Site, until

#: The token that may do everything.
ROOT = "root"


class Server:
    """A process with an HTTP API, which ends with its `with` block."""

    def __init__(self, site: Site, name: str, port: int, arguments: list[str]) -> None:
        self.address = f"{site.host}:{port}"
        with (site.dir / f"{name}.log").open("wb") as log:
            command = [os.environ[name.upper()], *arguments]
            self.process = subprocess.Popen(command, cwd=site.dir, env=site.environment, stdout=log, stderr=log)

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()

    def request(self, method: str, path: str, body: object = None, token: str = ROOT) -> Any:
        """The answer, or None after a failure."""
        connection = http.client.HTTPConnection(self.address, timeout=PATIENCE)
        try:
            connection.request(method, f"/v1/{path}", json.dumps(body or {}), {"Authorization": f"Bearer {token}"})
            answer = connection.getresponse()
            return json.loads(answer.read() or "true") if answer.status < 300 else None
        except OSError:
            return None
        finally:
            connection.close()

    def put(self, path: str, body: object) -> Any:
        """Repeats the request while the server starts."""
        return until(f"PUT {path}", lambda: self.request("PUT", path, body))


def start_consul(site: Site) -> Server:
    port = FIRST_PORT + 100
    settings = f"""
ports {{ http = {port} serf_lan = {port + 1} server = {port + 2} serf_wan = -1 dns = -1 grpc = -1 }}
acl {{ enabled = true default_policy = "deny" tokens {{ master = "{ROOT}" agent = "{ROOT}" }} }}
disable_update_check = true
"""
    return Server(site, "consul", port, ["agent", "-dev", "-bind", site.host, "-client", site.host, "-hcl", settings])


def start_vault(site: Site) -> Server:
    port = FIRST_PORT + 110
    flags = ["-dev", "-dev-no-store-token", f"-dev-root-token-id={ROOT}", f"-dev-listen-address={site.host}:{port}"]
    return Server(site, "vault", port, ["server", *flags])
