"""What the tests with a real Nomad share."""

import atexit
import contextlib
from pathlib import Path

# Nomad asks no cloud, Consul, Vault or Docker, and looks for no updates.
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
