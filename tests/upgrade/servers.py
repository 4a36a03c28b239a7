"""A real Consul with ACLs, a real Vault and a Terraform state backend, on the address of a site.

The variables CONSUL and VAULT name the programs.
"""

from __future__ import annotations

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from agents import FIRST_PORT, Site, harness, until

#: The token that may do everything.
ROOT = "root"


class Server(harness.Server):
    """A process with an HTTP API, which ends with its `with` block."""

    def __init__(self, site: Site, name: str, port: int, arguments: list[str]) -> None:
        command = [os.environ[name.upper()], *arguments]
        super().__init__(site.dir / name, command, f"{site.host}:{port}", env=site.environment)

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def ask(self, method: str, path: str, body: object = None, token: str = ROOT) -> Any:
        """The answer, or None after a failure."""
        try:
            response = self.expect(method, f"/v1/{path}", body or {}, Authorization=f"Bearer {token}")
        except OSError:
            return None
        return json.loads(response.body or "true")

    def put(self, path: str, body: object) -> Any:
        """Repeats the request while the server starts."""
        return until(f"PUT {path}", lambda: self.ask("PUT", path, body))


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


def serve_states(site: Site) -> str:
    """Serves Terraform's HTTP backend until this process exits, and returns the configuration that uses it."""
    states: dict[str, bytes] = {}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            state = states.get(self.path, b"")
            self.send_response(200 if state else 404)
            self.end_headers()
            self.wfile.write(state)

        def do_POST(self) -> None:
            states[self.path] = self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(200)
            self.end_headers()

        def log_message(self, format: str, *args: Any) -> None:
            pass

    port = FIRST_PORT + 120
    threading.Thread(target=ThreadingHTTPServer((site.host, port), Handler).serve_forever, daemon=True).start()
    return f'driver "terraform" {{ backend "http" {{ address = "http://{site.host}:{port}/{{task}}" }} }}\n'
