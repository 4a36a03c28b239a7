"""Shared helpers for tests that use a real Nomad."""

import atexit
import contextlib
import os
from pathlib import Path
from typing import Any

from lib.harness import Api

# Nomad queries no cloud, Consul, Vault or Docker, and looks for no updates.
NOMAD = """
name                 = "edge-1"
bind_addr            = "127.0.0.1"
disable_update_check = true
advertise {
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}
server {
  enabled          = true
  bootstrap_expect = 1
}
client {
  enabled           = true
  network_interface = "lo"
  cpu_total_compute = 2000
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"     = "raw_exec"
  }
}
consul {
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}
"""


def api(path: str, body: object = None, method: str | None = None) -> Any:
    """Calls the test's Nomad agent, which is much cheaper than running its CLI."""
    nomad = Api("127.0.0.1:4646", os.environ.get("NOMAD_TOKEN", ""))
    return nomad.expect(method or ("POST" if body else "GET"), f"/v1/{path}", body).json()


def run_idle_job(name: str, client: str, services: dict[int, list[dict[str, Any]]]) -> None:
    """Runs or updates a job with one sleeping group per port, which registers these services."""
    config = {"command": "/bin/sleep", "args": ["3600"]}
    groups = [
        {
            "Name": str(port),
            "Networks": [{"ReservedPorts": [{"Label": "http", "Value": port}]}],
            "Services": [{"Provider": "nomad", "PortLabel": "http", **service} for service in own],
            "Tasks": [{"Name": "t", "Driver": "raw_exec", "Config": config, "Resources": {"CPU": 20, "MemoryMB": 64}}],
        }
        for port, own in services.items()
    ]
    constraint = {"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": client}
    api("jobs", {"Job": {"ID": name, "Constraints": [constraint], "TaskGroups": groups}})


def cgroups() -> list[Path]:
    """The cgroups of Nomad, which namespaces do not hide."""
    root = Path("/sys/fs/cgroup")
    return [path for pattern in ["nomad.slice/**/", "*/nomad/**/"] for path in root.glob(pattern)]


def remove(directories: list[Path]) -> None:
    for directory in sorted(directories, reverse=True):
        with contextlib.suppress(OSError):
            directory.rmdir()


def remove_new_cgroups_at_exit() -> None:
    before = set(cgroups())
    atexit.register(lambda: remove([path for path in cgroups() if path not in before]))
