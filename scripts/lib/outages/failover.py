"""Measures the time from a leader failure until a change made at that moment is fully applied.

Three agents, Consul, Terraform and the provider `null` from a mirror of zip files on the same disk. Each trial first
measures the same change without a failure.
"""

import argparse
import os
import time
import zipfile
from functools import partial
from pathlib import Path

from ..bench import Site, consul_settings, task_block
from ..harness import REPO, fail, run, until
from ..trials import Sample, Table
from .launch import in_process

MODULE = """variable "services" { type = any }
terraform {
  required_providers {
    null = { source = "registry.terraform.io/hashicorp/null" }
  }
}
resource "null_resource" "instance" {
  for_each = toset([for instance in values(var.services) : instance.id])
  provisioner "local-exec" { command = "echo ${each.key} >> APPLIED" }
}
"""
wait = partial(until, pause=0.01, limit=600)


def write_mirror(work: Path) -> Path:
    """Returns the CLI configuration that points to the mirror."""
    plugins = Path(run(REPO / "scripts/fetch/conda", "terraform-provider-null").strip()) / "plugins"
    program = next(plugins.glob("registry.terraform.io/hashicorp/null/*/*/terraform-provider-null*"))
    folder = work / "mirror/registry.terraform.io/hashicorp/null"
    folder.mkdir(parents=True)
    name = f"terraform-provider-null_{program.parents[1].name}_{program.parent.name}.zip"
    with zipfile.ZipFile(folder / name, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.write(program, program.name)
    (work / "rc").write_text(f'provider_installation {{\n filesystem_mirror {{ path = "{work}/mirror" }}\n}}\n')
    return work / "rc"


def table(options: argparse.Namespace) -> Table:
    trials = {f"{tasks:,} tasks": in_process(__name__, tasks) for tasks in options.sizes or [1, 50]}
    return Table("The time until Terraform has applied a change in all tasks.", trials)


def measure(options: argparse.Namespace, tasks: int) -> Sample:
    with Site(os.environ["QUORATE"]) as site:
        return apply_changes(site, tasks, write_mirror(site.home), is_copy=options.copy)


def apply_changes(site: Site, tasks: int, rc: Path, is_copy: bool) -> Sample:
    def register(instance: str) -> object:
        body = {"Node": "n1", "Address": "127.0.0.1", "Service": {"Service": "web", "ID": instance}}
        return consul.expect("PUT", "/v1/catalog/register", body)

    def wait_applied(instance: str) -> None:
        wait(f"{instance} is applied", lambda: (site.home / "applied").read_text().count(instance) >= tasks)
        wait("the runs end", is_idle)

    def is_idle() -> bool:
        return all(it["activity"]["state"] == "idle" and it["events"][0]["success"] for it in a3.tasks().values())

    def is_prepared() -> bool:
        """A release that prepares nothing has no report."""
        agents = a3.get("/v1/cluster?full=true")["details"]["vitals"].values()
        return len(agents) == 3 and all(it["standby"]["ready"] == tasks for it in agents if "standby" in it)

    consul = site.consul(dev=True, log_level="warn")
    wait("Consul responds", lambda: register("first"))
    for name in ("a1", "a2", "a3"):
        (site.home / name / "module").mkdir(parents=True)
        if name == "a1" or not is_copy:
            (site.home / name / "module/main.tf").write_text(MODULE.replace("APPLIED", str(site.home / "applied")))
    blocks = "".join(task_block(f"t{number}", {"names": ["web"]}, {"module": "./module"}) for number in range(tasks))
    env = {"PATH": os.environ["PATH"], "TF_CLI_CONFIG_FILE": str(rc), "CHECKPOINT_DISABLE": "1"}
    a1, a2, a3 = site.unencrypted_cluster(consul_settings(consul) + blocks, env=env)
    # A graceful stop leaves no Terraform process behind to disturb the next round.
    site.callback(a2.stop)
    site.callback(a3.stop)

    wait_applied("first")
    wait("the agents have prepared the tasks", is_prepared, pause=0.5)
    begun = time.monotonic()
    register("second")
    wait_applied("second")
    steady = time.monotonic() - begun
    if a3.get("/v1/cluster")["leader"] != "a1":
        fail("the leader changed unexpectedly: the machine is too busy")
    begun = time.monotonic()
    a1.process.kill()
    register("third")
    wait("a2 is the leader", lambda: a2.get("/v1/cluster").get("leader") == "a2")
    election = time.monotonic() - begun
    wait_applied("third")
    failed_over = time.monotonic() - begun
    return {
        "without a failure, s": steady,
        "with one, s": failed_over,
        "election, s": election,
        "ratio without the election": (failed_over - election) / steady,
    }
