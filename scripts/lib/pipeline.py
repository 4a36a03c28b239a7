"""The cluster, proxy, repository and device of scripts/suites/pipeline."""

import contextlib
import json
import os
import re
import subprocess
from pathlib import Path

from lib.harness import Agent, hcl, membership
from lib.isolated import attempt, check, run, start, wait_until

IDLE_SECONDS = 8
# How often an instance is replaced while a job runs.
CHURN_SECONDS = 6
AGENTS = (1, 2, 3)

AGENT = """
buffer_period { enabled = false }
inventory "site" {
  command = ["cat", "../instances.json"]
  every   = "1s"
}
"""

PROXY = f"""
listen api
    mode http
    log stdout format raw local0
    log-format "ended=%ts %r"
    bind 127.0.0.1:8558
    balance roundrobin
    timeout connect 30s
    timeout client {IDLE_SECONDS}s
    timeout server {IDLE_SECONDS}s
""" + "".join(f"    server a{n} 127.0.0.1:855{n}\n" for n in AGENTS)

# The device is a directory. Each listener is a file of its own, so one that is created twice shows.
MODULE = """
variable "services" { type = map(object({ id = string })) }
variable "release" { type = string }

resource "terraform_data" "listener" {
  provisioner "local-exec" {
    when    = destroy
    command = "rm DEVICE/listener-${self.id}"
  }
}

resource "terraform_data" "release" {
  triggers_replace = var.release
  provisioner "local-exec" {
    command = <<-EOT
      case ${var.release} in rejected) exit 1 ;; *-slow) sleep SLOW ;; esac
      printf ${var.release} > DEVICE/listener-${terraform_data.listener.id}
    EOT
  }
}

resource "terraform_data" "pool" {
  triggers_replace = join(" ", [for it in var.services : it.id])
  provisioner "local-exec" {
    command = "cd DEVICE && echo ${self.triggers_replace} > next && mv next pool"
  }
}
"""

TASK = """
task {
  name           = "NAME"
  module         = "./module"
  variable_files = ["release.tfvars"]
  condition "services" { inventory = "site"  names = ["web"] }
}
"""


def write_task(name: str, release: str) -> None:
    Path(f"tasks/{name}.hcl").write_text(TASK.replace("NAME", name))
    Path("release.tfvars").write_text(f'release = "{release}"\n')


def commit(message: str) -> str:
    run("git", "add", "--all")
    run("git", "commit", "--message", message)
    return run("git", "rev-parse", "HEAD").strip()


class Site:
    """Starts everything, and makes the repository the current directory. Commands reach the agents through the proxy."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.device = work / "device"
        self.device.mkdir()
        self.oldest = 0
        os.environ |= {"CHECKPOINT_DISABLE": "1", "QUORATE_HTTP_ADDR": "http://127.0.0.1:8558"}
        self.replace_instance()
        self.start_cluster()
        self.create_repository()

    def start_cluster(self) -> None:
        os.chdir(self.work)
        Path("haproxy.cfg").write_text(PROXY)
        seeds = [f"127.0.0.1:795{n}" for n in AGENTS]
        for n, seed in zip(AGENTS, seeds, strict=True):
            config = hcl(membership(seed, seeds, profile="calm")) + AGENT
            Agent("quorate", self.work / f"a{n}", config, f"127.0.0.1:855{n}")
        start(self.work, "haproxy", "-db", "-n", "100", "-f", "haproxy.cfg")
        wait_until("all agents are ready", lambda: all(attempt("quorate", "ready")[0] for _ in AGENTS))

    def create_repository(self) -> None:
        run("git", "init", "--initial-branch=main", self.work / "repository")
        os.chdir(self.work / "repository")
        run("git", "config", "user.name", "CI")
        run("git", "config", "user.email", "ci@example.com")
        Path("tasks").mkdir()
        Path("module").mkdir()
        module = MODULE.replace("SLOW", str(IDLE_SECONDS + 2)).replace("DEVICE", str(self.device))
        Path("module/main.tf").write_text(module)

    def instances(self) -> set[str]:
        return {f"web-{self.oldest}", f"web-{self.oldest + 1}"}

    def replace_instance(self) -> None:
        self.oldest += 1
        listed = [{"id": it, "name": "web", "address": f"{it}.test"} for it in self.instances()]
        (self.work / "instances.new").write_text(json.dumps(listed))
        (self.work / "instances.new").replace(self.work / "instances.json")

    def listeners(self) -> dict[str, str]:
        """The release of each listener on the device."""
        return {file.name: file.read_text() for file in self.device.glob("listener-*")}

    def start_job(self, command: str) -> subprocess.Popen[bytes]:
        with (self.work / "job.log").open("wb") as log:
            return subprocess.Popen(f"exec {command}", shell=True, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def job_output(self) -> str:
        return (self.work / "job.log").read_text()

    def job(self, what: str, command: str, code: int, releases: list[str]) -> str:
        """Runs a command while instances change, and checks the device the moment it exits. Returns its output."""
        process = self.start_job(command)
        while process.returncode is None:
            self.replace_instance()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(CHURN_SECONDS)
        found = (process.returncode, list(self.listeners().values()))
        said = self.job_output()
        check(found == (code, releases), f"{what}: exit code {code}, and the device has {releases}", f"{found}\n{said}")
        return said

    def check_proxy(self) -> None:
        """The CLI can recover from some lost responses, so its exit code does not show every timeout."""
        log = (self.work / "haproxy.log").read_text()
        timeouts = re.findall(r"ended=[cs].*/deploy.*", log)
        check("/deploy" in log and not timeouts, "the proxy has cut off no deployment", timeouts)

    def check_pool(self) -> None:
        """Waits as a rollout hook does. The device must have exactly the current instances right afterward."""
        run("quorate", "task", "wait", "-added", f"web-{self.oldest + 1}")
        pool = set((self.device / "pool").read_text().split())
        check(pool == self.instances(), "`task wait` succeeds, and the pool has the current instances", pool)
