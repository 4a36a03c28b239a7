"""A site whose device a real Terraform provider can refresh: Consul's KV store, with one key per instance."""

from pathlib import Path

from ..balanced_site import HUB, Site
from ..harness import Api, provider_mirror
from .gateway import PORT, Gateway

PROVIDER = "consul"
MODULE = """
variable "services" { type = any }
provider "consul" {
  address    = "ADDRESS"
  datacenter = "dc1"
}
resource "consul_key_prefix" "server" {
  for_each    = { for instance in values(var.services) : instance.id => instance.address }
  path_prefix = "servers/${each.key}/"
  subkeys     = { address = each.value }
}
"""
# With `changes`, it trusts the lists of added and removed instances. Without, it compares the instances with the device.
APPLY = """#!/usr/bin/env python3
import json, sys, urllib.request
def send(method, path):
    return urllib.request.urlopen(urllib.request.Request("http://ADDRESS/v1/kv/" + path, method=method)).read()
given = json.load(sys.stdin)
present = {key.split("/")[1] for key in json.loads(send("GET", "?keys")) if key.startswith("servers/")}
wanted = {it["id"] for it in given["services"].values()}
added, removed = wanted - present, present - wanted
if "added" in given:
    added, removed = ([it["id"] for it in given[name]] for name in ("added", "removed"))
for method, instances in ("DELETE", removed), ("PUT", added):
    for instance in instances:
        send(method, f"servers/{instance}/address")
"""


class KeyStoreSite(Site):
    """A single agent, whose task reaches the device through `gateway`."""

    def __init__(self, work: Path) -> None:
        super().__init__(work, machines=1)
        self.gateway, self.store = Gateway(8500), Api(f"{HUB}:8500")
        # Consul responds with 404 to a list of no keys.
        self.store.expect("PUT", "/v1/kv/device")
        for name, text in {"module/main.tf": MODULE, "apply": APPLY}.items():
            (work / name).write_text(text.replace("ADDRESS", f"{HUB}:{PORT}"))
        (work / "a1").mkdir()
        (work / "a1/.terraformrc").symlink_to(provider_mirror(work, PROVIDER)["TF_CLI_CONFIG_FILE"])

    def restart_device(self) -> None:
        self.store.expect("DELETE", "/v1/kv/servers/?recurse")

    def is_device_right(self) -> bool:
        """Ignores the short-lived instances of a busy task, whose IDs do not start with `web`."""
        keys = self.store.request("GET", "/v1/kv/servers/web?keys").json() or []
        return {key.split("/")[1] for key in keys} == {it for it in self.instances if it.startswith("web")}
