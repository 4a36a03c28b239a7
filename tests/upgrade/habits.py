"""Setups that worked with a release still work: before the upgrade, after it, and after a failover.

    habits.py OLD NEW [NAME...]

surface.py compares names; this compares what the programs do. Needs Terraform or OpenTofu, Git, and the programs of servers.py.
"""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from agents import NEVER, Agent, CheckError, Site, require, until
from servers import ROOT, start_consul, start_vault

ON_REQUEST = f'condition "schedule" {{ cron = "{NEVER}" }}'

#: What public modules do: it calls another one, reads templates, runs a script, and writes into its own directory.
REAL_MODULE = {
    "main.tf": """
variable "services" {}
module "rules" { source = "./rules" }
resource "terraform_data" "script" {
  triggers_replace = [path.module, filemd5("${path.module}/render")]
  provisioner "local-exec" { command = "${path.module}/render > ${path.module}/rendered.txt" }
}
""",
    "render": "#!/bin/sh\ndate\n",
    "rules/main.tf": """
resource "terraform_data" "rule" {
  for_each         = fileset("${path.module}/../templates", "*")
  triggers_replace = templatefile("${path.module}/../templates/${each.key}", { port = 443 })
}
""",
    "templates/web.tftpl": "allow ${port}\n",
}


class Trial:
    """A site that is upgraded."""

    def __init__(self, site: Site, old: Path, new: Path) -> None:
        self.site, self.old, self.new = site, old, new

    def stages(self) -> Iterator[Agent]:
        """Gives the leader of each stage."""
        yield self.site.start(self.old)
        yield self.restart(self.new)
        if len(self.site.agents) > 1:
            leader = self.site.leader()
            leader.wait_for_rest()
            leader.stop(signal.SIGKILL)
            yield self.site.leader()

    def restart(self, program: Path) -> Agent:
        """Restarts the followers and then the leader, with the present configuration."""
        leader = self.site.leader()
        for agent in sorted(self.site.running(), key=lambda agent: agent is leader):
            agent.stop()
            agent.start(program)
            self.site.leader().wait_for_rest()
        return self.site.leader()

    def write(self, directory: str, files: dict[str, str]) -> Path:
        for name, text in files.items():
            path = self.site.dir / directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755 if text.startswith("#!") else 0o644)
        return self.site.dir / directory

    def recording_task(self, name: str, value: str, more: str = ON_REQUEST) -> str:
        """A task whose module notes this expression each time that it creates its resource."""
        module = f"""
variable "services" {{}}
variable "consul_kv" {{ default = {{}} }}
variable "value" {{ default = "" }}
resource "terraform_data" "it" {{
  triggers_replace = [{value}]
  provisioner "local-exec" {{ command = "echo '${{{value}}}' >> {self.site.dir}/{name}.applied" }}
}}
"""
        (self.site.dir / f"{name}.applied").touch()
        return task(name, self.write(name, {"main.tf": module}), more)

    def applied(self, name: str) -> list[str]:
        return (self.site.dir / f"{name}.applied").read_text().splitlines()

    def wait_for(self, name: str, value: str) -> None:
        until(f"{name} to apply {value!r}", lambda: self.applied(name)[-1:] == [value])


def task(name: str, module: object, more: str = ON_REQUEST) -> str:
    return f'task {{\n  name = "{name}"\n  module = "{module}"\n  {more}\n}}\n'


def succeed(leader: Agent, name: str) -> None:
    leader.wait_for_rest()
    event = leader.run_task(name)
    require(event["success"], f"{name} succeeds with {leader.program}: {event}")
    leader.wait_for_rest()


def command(agent: Agent, *words: str) -> str:
    done = agent.command(*words)
    require(done.returncode == 0, f"{' '.join(words)} succeeds: {done.stdout}{done.stderr}")
    return done.stdout


def real_modules(trial: Trial) -> None:
    """A local module and one from Git keep their resources."""
    repository = trial.write("repository", REAL_MODULE)
    for words in ("init -q -b main", "add .", "-c user.name=test -c user.email=test@localhost commit -q -m module"):
        subprocess.run(["git", *words.split()], cwd=repository, env=trial.site.environment, check=True)
    modules = {"local": trial.write("local", REAL_MODULE), "git": f"git::file://{repository}?ref=main"}
    trial.site.configuration = "".join(task(name, source) for name, source in modules.items())
    first: dict[str, list[str]] = {}
    for leader in trial.stages():
        for name in modules:
            succeed(leader, name)
            resources = json.loads(command(leader, "state", "pull", name))["resources"]
            ids = sorted(it["attributes"]["id"] for resource in resources for it in resource["instances"])
            require(len(ids) == 2 and ids == first.setdefault(name, ids), f"{name} keeps its resources")


def shared_directory(trial: Trial) -> None:
    """Two modules in one directory, which has a name for a shell, keep their own states."""
    for name in ("one", "two"):
        trial.site.configuration += trial.recording_task(name, f'"{name}"', f'working_dir = "~/tasks"\n{ON_REQUEST}')
    for leader in trial.stages():
        leader.expect("POST", "/v1/tasks/two/run")
        leader.run_task("one")
        leader.wait_for_rest()
        for name in ("one", "two"):
            require(all(event["success"] for event in leader.events(name)), f"{name} succeeds: {leader.events(name)}")
            require(trial.applied(name) == [name], f"{name} has created its resource once: {trial.applied(name)}")


def limited_token(trial: Trial) -> None:
    """With a token for some services and keys, and an empty prefix, instances come and go."""
    rules = 'service_prefix "web" { policy = "read" } node_prefix "" { policy = "read" } key_prefix "edge/" { policy = "read" }'
    with start_consul(trial.site) as consul:
        consul.put("acl/policy", {"Name": "edge", "Rules": rules})
        token = consul.put("acl/token", {"Policies": [{"Name": "edge"}]})["SecretID"]
        watches = 'condition "services" { regexp = "^web" }\nmodule_input "consul-kv" { path = "edge/" recurse = true }'
        trial.site.configuration = f"""
consul {{ address = "{consul.address}" token = "{token}" service_registration {{ enabled = false }} }}
buffer_period {{ enabled = false }}
driver "terraform" {{ backend "local" {{ workspace_dir = "{trial.site.dir}/states" }} }}
""" + trial.recording_task("edge", 'join(" ", [for it in var.services : it.id])', watches)

        def register(name: str) -> None:
            consul.put("catalog/register", {"Node": "n", "Address": "10.0.0.1", "Service": {"Service": name}})

        register("hidden")
        register("web-a")
        for _ in trial.stages():
            register("web-b")
            trial.wait_for("edge", "web-a web-b")
            consul.put("catalog/deregister", {"Node": "n", "ServiceID": "web-b"})
            trial.wait_for("edge", "web-a")


def secret_for_an_application(trial: Trial) -> None:
    """The dynamic secret that a module has handed out works after the run, and after the end of the agent."""
    with start_consul(trial.site) as consul, start_vault(trial.site) as vault:
        consul.put("acl/policy", {"Name": "app", "Rules": ""})
        vault.put("sys/mounts/consul", {"type": "consul"})
        vault.put("consul/config/access", {"address": consul.address, "token": ROOT})
        vault.put("consul/roles/app", {"consul_policies": ["app"], "ttl": "720h"})
        secret = json.dumps('{{ with secret "consul/creds/app" }}{{ .Data.token }}{{ end }}')
        app = trial.recording_task("app", "var.value", f"variables = {{ value = {secret} }}\n{ON_REQUEST}")
        trial.site.configuration = f'vault {{ address = "http://{vault.address}" token = "{ROOT}" }}\n{app}'
        for leader in trial.stages():
            succeed(leader, "app")
        trial.site.stop()
        works = [consul.ask("GET", "acl/token/self", token=token) for token in trial.applied("app")]
        require(works and all(works), "the application's tokens work")


def deployment_and_back(trial: Trial) -> None:
    """A rolling restart deploys a value, and another one takes it back."""

    def configure(value: str) -> None:
        more = f'variables = {{ value = "{value}" }}\n{ON_REQUEST}'
        trial.site.configuration = trial.recording_task("edge", "var.value", more)

    configure("1")
    expected = ["1"]
    for leader in trial.stages():
        succeed(leader, "edge")
        if len(trial.site.running()) == 3:
            for value in ("2", "1"):
                configure(value)
                succeed(trial.restart(leader.program), "edge")
                expected.append(value)
        require(trial.applied("edge") == expected, f"{trial.applied('edge')} is {expected}")


def rollback_to_the_release(trial: Trial) -> None:
    """A deployment survives a take-over, and `task rollback` returns to what the release has applied."""
    trial.site.configuration = trial.recording_task("edge", "var.value", f'variables = {{ value = "1" }}\n{ON_REQUEST}')
    file = trial.site.dir / "edge.hcl"
    file.write_text(trial.site.configuration.replace('"1"', '"2"'))
    stages = trial.stages()
    succeed(next(stages), "edge")
    leader = next(stages)
    succeed(leader, "edge")
    command(leader, "task", "deploy", "-auto-approve", "-task-file", str(file))
    leader = next(stages)
    succeed(leader, "edge")
    require(trial.applied("edge") == ["1", "2"], f"the deployment stays: {trial.applied('edge')}")
    command(leader, "task", "rollback", "-auto-approve", "edge")
    require(trial.applied("edge") == ["1", "2", "1"], f"the first value is back: {trial.applied('edge')}")


def change_during_a_pause(trial: Trial) -> None:
    """The release stores a new value that it does not apply. After the upgrade only that task is behind."""

    def configure(value: str) -> None:
        changed = trial.recording_task("edge", "var.value", f'variables = {{ value = "{value}" }}')
        trial.site.configuration = changed + trial.recording_task("same", '"1"', "")

    configure("1")
    leader = next(trial.stages())
    for name in ("edge", "same"):
        succeed(leader, name)
    command(leader, "pause", "-reason", "maintenance")
    configure("2")
    for program in (leader.program, trial.new):
        leader.stop()
        trial.site.start(program)
        until("the second revision", lambda: len(leader.get("/v1/tasks/edge/history")["revisions"]) == 2)
    states = {it["name"]: it["sync"]["state"] for it in leader.get("/v1/cluster/tasks")["tasks"]}
    require(states == {"edge": "behind", "same": "in-sync"}, f"only edge is behind: {states}")
    command(leader, "resume")
    trial.wait_for("edge", "2")


def readme_after_a_rollback(trial: Trial) -> None:
    """A README that comes with the upgrade does not bring back what was rolled back."""
    trial.site.configuration = trial.recording_task("edge", '"good"')
    leader = next(trial.stages())
    succeed(leader, "edge")
    trial.recording_task("edge", '"bad"')
    succeed(leader, "edge")
    command(leader, "task", "rollback", "-auto-approve", "edge")
    leader.stop()
    trial.write("edge", {"README.md": "A note.\n"})
    succeed(trial.site.start(trial.new), "edge")
    require(trial.applied("edge") == ["good", "bad", "good"], f"the roll-back stays: {trial.applied('edge')}")


def waiting_plan(trial: Trial) -> None:
    """The first plan of a task waits through the upgrade, and one approval applies it."""
    trial.site.configuration = trial.recording_task("edge", '"made"', f'approval = "always"\n{ON_REQUEST}')

    def plan(agent: Agent) -> Any:
        return agent.get("/v1/cluster/tasks")["tasks"][0].get("plan")

    for leader in trial.stages():
        until("a plan", partial(plan, leader))
        leader.wait_for_rest()
    command(trial.site.leader(), "task", "approve", "-auto-approve", "edge")
    trial.wait_for("edge", "made")


def approved_chain(trial: Trial) -> None:
    """A chain whose first task has applied an approved plan neither runs again nor stops."""
    site = trial.site
    services = 'condition "services" { inventory = "site" names = ["web"] }\nbuffer_period { enabled = false }'
    value = 'join(",", [for it in values(var.services) : it.id])'
    site.configuration = (
        f'inventory "site" {{ command = ["cat", "{site.dir}/list"] every = "1s" }}\n'
        + trial.recording_task("fw", value, f'approval = "always"\n{services}')
        + trial.recording_task("lb", value, f'after = ["fw"]\n{services}')
    )

    def add(leader: Agent, *ids: str) -> None:
        (site.dir / "next").write_text(json.dumps([{"id": it, "name": "web", "address": it} for it in ids]))
        (site.dir / "next").replace(site.dir / "list")
        until("an approval", lambda: leader.command("task", "approve", "-auto-approve", "fw").returncode == 0)
        trial.wait_for("lb", ",".join(ids))
        command(leader, "task", "wait")

    def run_ids(leader: Agent) -> set[str]:
        return {event["id"] for name in ("fw", "lb") for event in leader.events(name)}

    leader = site.start(trial.old)
    add(leader, "a")
    before = run_ids(leader)
    leader = trial.restart(trial.new)
    command(leader, "task", "wait")
    require(run_ids(leader) == before, "nothing runs again")
    add(leader, "a", "b")
    require(trial.applied("fw") == ["a", "a,b"], f"each plan is applied once: {trial.applied('fw')}")


def definition_of_the_leader(trial: Trial) -> None:
    """A key that only the leader has survives an upgrade after which another agent leads. Each has its own secret."""
    site = trial.site

    def start(agent: Agent, program: Path, approval: str) -> None:
        keys = f'approval = "{approval}"\n{ON_REQUEST}'
        secret = f'run_env {{ set = {{ TOKEN = "{agent.id}" }} }}\n{ON_REQUEST}'
        site.configuration = trial.recording_task("edge", '"made"', keys) + trial.recording_task("own", '"a"', secret)
        agent.start(program)

    approvals = dict(zip(site.agents, ("always", "never", "never"), strict=True))
    for agent, approval in approvals.items():
        start(agent, trial.old, approval)
    require(site.leader() is site.agents[0], "the lowest id leads first")
    for agent, approval in reversed(approvals.items()):
        site.leader().wait_for_rest()
        agent.stop()
        start(agent, trial.new, approval)
    leader = site.leader()
    until("the approval to stay", lambda: leader.get("/v1/tasks/edge")["task"].get("approval") == "always")
    succeed(leader, "own")
    require(not trial.applied("edge"), "nothing is applied without approval")


def own_arguments(trial: Trial) -> None:
    """Each agent has its own argument in a command, and runs with it after the upgrade and after a take-over."""
    site = trial.site

    def start(agent: Agent, program: Path) -> None:
        argv = json.dumps(["sh", "-c", f"echo {agent.id} >> {site.dir}/own.applied"])
        site.configuration = f'task {{\n  name = "own"\n  command = {argv}\n  {ON_REQUEST}\n}}\n'
        agent.start(program)

    for agent in site.agents:
        start(agent, trial.old)
    for agent in reversed(site.agents):
        site.leader().wait_for_rest()
        agent.stop()
        start(agent, trial.new)
    for _ in range(2):
        leader = site.leader()
        until("the task to run", lambda: site.leader().command("task", "run", "-wait", "own").returncode == 0)
        require(trial.applied("own")[-1] == leader.id, f"{leader.id} runs its own argument: {trial.applied('own')}")
        leader.stop(signal.SIGKILL)


#: Each with its number of agents.
HABITS: list[tuple[Callable[[Trial], None], int]] = [
    (real_modules, 3),
    (shared_directory, 1),
    (shared_directory, 3),
    (limited_token, 3),
    (secret_for_an_application, 1),
    (deployment_and_back, 3),
    (rollback_to_the_release, 3),
    (change_during_a_pause, 1),
    (readme_after_a_rollback, 1),
    (waiting_plan, 1),
    (approved_chain, 3),
    (definition_of_the_leader, 3),
    (own_arguments, 3),
]


def main(old: Path, new: Path, names: list[str]) -> int:
    if unknown := set(names) - {habit.__name__ for habit, _ in HABITS}:
        sys.exit(f"there is no habit {unknown.pop()}")
    status = 0
    for habit, size in HABITS:
        if not names or habit.__name__ in names:
            try:
                with Site(size) as site:
                    habit(Trial(site, old, new))
                print(f"ok: {habit.__name__}, agents: {size}", flush=True)
            except CheckError as failure:
                print(f"FAILED: {habit.__name__}, agents: {size}: {failure}", flush=True)
                status = 1
    return status


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    sys.exit(main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), sys.argv[3:]))
