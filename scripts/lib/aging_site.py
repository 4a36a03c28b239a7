"""The cluster and the workload of scripts/suites/aging. Every instance, preview task and machine gets a new name."""

import itertools
import os
import shutil
import signal
import zipfile
from pathlib import Path

from .harness import Agent, Api, CheckError, free_address, hcl, membership, until
from .isolated import start

COMMAND_TASKS = 50
INSTANCES = 5
# A task keeps 10 revisions, and every third one upgrades the provider.
PINNED_RELEASES = 4
MODULE = """variable "services" { type = any }
resource "null_resource" "pool" {
  triggers = { applied = timestamp() }
}
"""


def task(name: str, service: str, **keys: object) -> str:
    return f'task {{\n{hcl({"name": name} | keys)}condition "services" {{ names = ["{service}"] }}\n}}\n'


class Site:
    """Three agents and a Consul. `veteran` has the lowest ID, and so becomes the leader again after each failover."""

    def __init__(self, work: Path, binary: str, provider_package: Path) -> None:
        self.work, self.binary = work, binary
        self.provider = next(provider_package.glob("plugins/*/*/null/*/*/terraform-provider-*"))
        self.machine_numbers, self.instance_numbers = itertools.count(), itertools.count()
        (work / "module").mkdir()
        (work / "module/main.tf").write_text(MODULE)
        mirror = {"provider_installation": {"filesystem_mirror": {"path": str(work / "mirror")}}}
        (work / ".terraformrc").write_text(hcl(mirror | {"disable_checkpoint": True}))
        os.environ.pop("TF_CLI_CONFIG_FILE", None)
        self.release_provider(0)
        start(work, "consul", "agent", "-dev", "-bind=127.0.0.1", "-log-level=err", "-hcl=disable_update_check=true")
        self.consul = Api("127.0.0.1:8500")
        until("Consul starts", lambda: self.consul.get("/v1/catalog/nodes"))
        self.seeds = [free_address() for _ in range(3)]
        self.veteran, *self.others = [self.start_machine(seed) for seed in self.seeds]
        self.settle()
        self.deploy("balancer", module=str(work / "module"))

    def start_machine(self, address: str) -> Agent:
        settings = membership(address, self.seeds, profile="calm", settle="6s")
        settings |= {"buffer_period": {"enabled": False}, "runs": {"keep": 3}}
        settings |= {"consul": {"address": self.consul.address}, "driver": {"terraform": {"persist_log": True}}}
        tasks = "".join(task(f"pool-{n}", "web", command=["echo", "applied"]) for n in range(COMMAND_TASKS))
        return Agent(self.binary, self.work / f"a{next(self.machine_numbers):03}", hcl(settings) + tasks)

    def release_provider(self, number: int) -> None:
        """Adds a packed release, which Terraform copies as it would a download."""
        directory = self.work / "mirror/registry.terraform.io/hashicorp/null"
        directory.mkdir(parents=True, exist_ok=True)
        name = f"terraform-provider-null_3.{number}.0_{self.provider.parent.name}.zip"
        with zipfile.ZipFile(directory / name, "w") as archive:
            archive.write(self.provider, f"terraform-provider-null_v3.{number}.0")

    def deploy(self, name: str, **keys: object) -> None:
        file = self.work / "task.hcl"
        file.write_text(task(name, name, **keys))
        self.veteran.cli("task deploy", "-auto-approve", f"-task-file={file}")

    def settle(self) -> None:
        until("the first agent leads", self.veteran.is_leader, 0.5)
        until("all agents are ready", lambda: all(it.expect("GET", "/readyz") for it in self.others), 0.5)

    def change_instances(self, count: int) -> None:
        for number in itertools.islice(self.instance_numbers, count):
            name = f"web-{number}"
            service = {"ID": name, "Service": "web", "Port": 1024 + number}
            self.consul.expect("PUT", "/v1/catalog/deregister", {"Node": f"web-{number - INSTANCES}"})
            node = {"Node": name, "Address": "192.0.2.1", "Service": service}
            self.consul.expect("PUT", "/v1/catalog/register", node)
            self.veteran.cli("task wait", f"-added={name}", "pool-*")

    def replace_machine(self) -> None:
        old = self.others.pop(0)
        self.others.append(self.start_machine(free_address()))
        self.settle()
        old.cli("leave", "-auto-approve")
        old.stop()
        shutil.rmtree(old.home)
        self.settle()

    def fail_over(self) -> None:
        self.veteran.process.send_signal(signal.SIGSTOP)
        until("another agent leads", lambda: any(agent.is_leader() for agent in self.others), 0.5)
        self.veteran.process.send_signal(signal.SIGCONT)
        until("the first agent sees that", lambda: self.veteran.get("/status/cluster")["leader"] != self.veteran.name)
        until("it is elected again", lambda: self.others[0].get("/status/cluster")["leader"] == self.veteran.name, 0.5)
        self.settle()

    def provider_copies(self) -> list[str]:
        paths = (Path(dir_, name) for dir_, _, names in os.walk(self.veteran.home / "sync-tasks") for name in names)
        return [str(path) for path in paths if path.name.startswith("terraform-provider-")]

    def age(self, number: int) -> None:
        """Does one round of everything."""
        module = str(self.work / "module")
        self.release_provider(number)
        self.veteran.cli("task upgrade", "-auto-approve", "balancer")
        for edit in range(2):
            self.deploy("balancer", module=module, description=f"edit {number}.{edit}")
        self.deploy(f"preview-{number}", command=["true"])
        self.change_instances(5)
        self.replace_machine()
        self.veteran.cli("task delete", "-auto-approve", f"preview-{number}")
        self.fail_over()
        self.change_instances(5)
        try:
            until("unused providers are removed", lambda: len(self.provider_copies()) <= PINNED_RELEASES, 0.5)
        except CheckError:
            print("the remaining providers:", *self.provider_copies(), sep="\n")
            raise
