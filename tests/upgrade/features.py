"""Checks the cluster version against a release: features wait for its agents, it gets no power back, and the way back exists.

    features.py OLD NEW [NAME...]

The agent a1 has the lowest id and the release. Needs Terraform or OpenTofu.
"""

from __future__ import annotations

import itertools
import re
import signal
import sys
from pathlib import Path
from typing import Any

from agents import REPEATS, Agent, CheckError, Site, api_task, cluster_version, command_task, until
from stored import MODULE_PATH, module_task, write_module

#: Settings of the block `cluster` that the first release does not have.
NEW_IN_CLUSTER = 'at_rest {}\nexecutors = "members"'
#: The cluster forgets deleted keys when it has so many.
FORGETS_AT = 4_096
#: The cluster version from which a history can have more than 100 events.
EXTENSIBLE_RECORDS = 7
#: The cluster version of 0.6.0 and 0.7.0.
KEPT_INSTANCES = 11
#: A module that notes which device each apply reaches. The provider block sets `DEVICE`.
DEVICE_MODULE = """variable "services" {}
resource "terraform_data" "it" {
  triggers_replace = timestamp()
  provisioner "local-exec" { command = "echo $${DEVICE:-default} >> APPLIED" }
}
"""


def require(holds: object, what: str) -> None:
    if not holds:
        raise CheckError(f"not true: {what}")


def version(agent: Agent) -> dict[str, Any]:
    found: dict[str, Any] = agent.get("/v1/cluster")["details"]["cluster_version"]
    return found


def task(agent: Agent, name: str) -> dict[str, Any]:
    tasks: list[dict[str, Any]] = agent.get("/v1/cluster/tasks")["tasks"]
    return next(it for it in tasks if it["name"] == name)


def executor(agent: Agent, name: str) -> str:
    """Runs a task, and returns the agent that executed it."""
    run = agent.run_task(name)["id"]
    return str(next(it["agent"] for it in agent.get(f"/v1/runs?task={name}")["runs"] if it["id"] == run))


class Trial:
    def __init__(self, site: Site, old: Path, new: Path) -> None:
        self.site, self.old, self.new = site, old, new
        self.old_version = cluster_version(old)
        #: A release with the newest cluster version holds nothing back, and never becomes too old.
        self.is_behind = self.old_version < cluster_version(new)
        self.is_first = self.old_version == 1
        #: Text at the top level of all files, and of those whose program knows it.
        self.files = ""
        self.new_files = ""
        self.new_in_cluster = ""

    def start(self, agent: Agent, program: Path) -> None:
        agent.stop()
        knows = program == self.new or not self.is_first
        self.site.configuration = self.files + (self.new_files if knows else "")
        agent.start(program, self.new_in_cluster if knows else "")

    def replace(self, agent: Agent, program: Path) -> Agent:
        self.start(agent, program)
        return self.site.leader()

    def lead(self, agent: Agent) -> Agent:
        def leads() -> bool:
            leader = self.site.leader()
            if leader is not agent:
                leader.request("POST", "/v1/cluster/step-down")
            return leader is agent

        until(f"{agent.id} to lead", leads)
        return agent

    def mix(self) -> Agent:
        """Founds a cluster of the release, and upgrades all but a1. Returns a2, which leads."""
        _, a2, a3 = self.site.agents
        for agent in self.site.agents:
            self.start(agent, self.old)
        self.site.leader()
        self.replace(a3, self.new)
        self.replace(a2, self.new)
        found = version(self.lead(a2))
        holders = ["a1"] if self.is_behind else []
        require((found["version"], found["held_by"]) == (self.old_version, holders), f"the version stays: {found}")
        return a2

    def finish_upgrade(self) -> Agent:
        leader = self.replace(self.site.agents[0], self.new)
        until("the version to rise", lambda: version(leader)["version"] == version(leader)["newest"])
        return leader

    def approval(self) -> None:
        """No plan is applied without its approval, and no definition loses its options."""
        a1, a2, _ = self.site.agents
        self.new_files = module_task("planned", 'approval = "always"')
        write_module(self.site, ("planned", "made"))
        self.mix()
        if self.is_first:
            require("a1" in str(task(a2, "planned")["activity"]), "the task waits, and names a1")
            module = {**api_task("made")["task"], "module": MODULE_PATH, "variables": {"size": "1", "zones": "[]"}}
            del module["command"]
            for option in ({"approval": "always"}, {"sensitive_variables": ["size"]}):
                answer = a2.request("POST", "/v1/tasks", {"task": {**module, **option}})
                require(answer.status == 409 and b"a1" in answer.body, f"{option} is refused: {answer}")
            require(not a2.request("GET", "/v1/tasks/planned/plan").ok, "there is no plan")
        self.finish_upgrade()
        until("a plan", lambda: a2.request("GET", "/v1/tasks/planned/plan").ok)

        # The release returns with the lowest id, and with the task as it can write it.
        self.files = module_task("planned") if self.is_first else ""
        self.start(a1, self.old)
        self.files = ""
        if self.is_behind:
            self.pass_over_the_release()
        else:
            until("the release to have the plan", lambda: self.lead(a1).request("GET", "/v1/tasks/planned/plan").ok)
        state = self.site.leader().request("GET", "/v1/cluster/state/planned").body
        require(b"terraform_data" not in state, "nothing is applied")

    def pass_over_the_release(self) -> None:
        """Neither a death nor a hand-over lets a1 lead."""
        a1, a2, a3 = self.site.agents
        until("a1 to be known as too old", lambda: version(a3)["too_old"] == ["a1"])
        require("too old" in a3.command("status").stdout, "status says why")
        a2.stop(signal.SIGKILL)
        require(self.site.leader() is a3, "the voters pass a1 over")
        self.replace(a2, self.new)
        for _ in range(2):
            self.site.leader().expect("POST", "/v1/cluster/step-down")
            require(self.site.leader() is not a1, "no hand-over reaches a1")

    def delegation(self) -> None:
        """Runs stay with the leader while an agent could not wait for them, and an older agent gets none."""
        a1 = self.site.agents[0]
        self.new_in_cluster = NEW_IN_CLUSTER
        self.files = command_task("anywhere")
        self.new_files = "".join(command_task(f"on-{it}", more=f'run_on {{ ids = ["{it}"] }}') for it in ("a1", "a3"))
        leader = self.mix()
        if self.is_first:
            require(executor(leader, "anywhere") == "a2", "the leader executes the run")
            require("a1" in str(task(leader, "on-a3")["activity"]), "the task of a3 waits, and names a1")
            require("`executors" in leader.command("status").stdout, "status says why")
        else:
            require(executor(leader, "on-a1") == "a1", "the release executes runs")
        self.finish_upgrade()
        require([executor(leader, it) for it in ("on-a3", "on-a1")] == ["a3", "a1"], "members execute runs")
        self.replace(a1, self.old)
        if not self.is_behind:
            require(executor(self.lead(a1), "on-a3") == "a3", "the release gives runs to newer members")
            return
        until("a1 to be known as too old", lambda: version(leader)["too_old"] == ["a1"])
        leader.expect("POST", "/v1/tasks/on-a1/run")
        require(executor(leader, "on-a3") == "a3", "other members go on")
        until("the task of a1 to find no member", lambda: "none is available" in str(task(leader, "on-a1")))

    def records(self) -> None:
        """With `at_rest`, leaders of both programs in turn keep every change and every event."""
        a1, a2, _ = self.site.agents
        self.new_in_cluster = NEW_IN_CLUSTER
        self.files = command_task("often", "if rm $HOME/hold 2>/dev/null; then sleep 60; fi")
        self.files += command_task("disabled") + command_task("deleted")
        self.mix()
        a2.expect("PATCH", "/v1/tasks/disabled", {"enabled": False})
        a2.expect("DELETE", "/v1/tasks/deleted")
        (self.site.dir / "hold").touch()
        a2.expect("POST", "/v1/tasks/often/run")
        until("the run to begin", lambda: not (self.site.dir / "hold").exists())
        a2.expect("POST", "/v1/tasks/often/cancel")
        cancelled = until("its event", lambda: next((it for it in a2.events("often") if not it["success"]), None))["id"]
        events = [cancelled]
        for leader, runs in ((a2, 13), (a1, 9), (a2, 14), (a1, 7)):
            self.lead(leader).wait_for_rest()
            found = {it["name"]: it["enabled"] for it in leader.get("/v1/tasks")["tasks"]}
            require(found == {"often": True, "disabled": False}, f"{leader.id} knows the changes: {found}")
            events += [leader.run_task("often")["id"] for _ in range(runs)]
        self.lead(a2)
        self.finish_upgrade().run_task("often")
        runs_by_id = {it["id"]: it for it in self.lead(a1).get("/v1/runs?task=often&limit=100")["runs"]}
        require([it for it in runs_by_id if it in events] == events[::-1], "all events are there, in order")
        require(runs_by_id[cancelled]["outcome"] == "cancelled", "the outcome is kept")
        require(a1.get("/v1/cluster")["details"]["state_encrypted"], "the data is encrypted now")

    def repeats(self) -> None:
        """A task is not stored or run while an agent would ignore a setting, or take its repeats for drift checks."""
        self.files = command_task("first")
        leader = self.mix()
        file = self.site.dir / "repeats.hcl"
        # Below version 7, every deployment is refused, whatever its settings.
        submit = ("task", "deploy" if self.old_version >= 7 else "create", "-auto-approve", "-task-file", str(file))
        on_web = 'command = ["true"]\n condition "services" { names = ["web"] }'
        for settings, key, since in (
            (f'{on_web}\n after = ["first"]\n order_only = true', "`order_only", 12),
            (f'{on_web}\n min_instances = 1\n guard_mode = "keep"', "`guard_mode", 11),
            (f"{on_web}\n changes = true", "`changes", 10),
            ('command = ["true"]\n condition "services" { names = ["web"] weights = true }', "`weights", 10),
            ('module = "example/pool/null"\n refresh = false', "`refresh", 10),
            (f'command = ["true"]\n {REPEATS}', "`drift", 10),
        ):
            file.write_text(f'task {{\n name = "repeats"\n {settings}\n}}\n')
            if self.old_version < since:
                refusal = leader.command(*submit)
                said = refusal.stdout + refusal.stderr
                require(refusal.returncode != 0 and "a1" in said and key in said, f"it is refused: {refusal}")
        leader = self.finish_upgrade()
        require(leader.command(*submit).returncode == 0, "it is accepted")
        until("a repeat", lambda: task(leader, "repeats").get("drift"))

    def long_history(self) -> None:
        """The release opens a history of 200 events, and the new commands say that it cannot search or explain."""
        down = self.site.dir / "down"
        self.files = command_task("device", f"test ! -e {down}")
        leader = self.mix()
        old = self.site.agents[0]
        for number in range(210):
            if number == 100:
                down.touch()
            last = leader.run_task("device")["id"]
        if self.old_version >= EXTENSIBLE_RECORDS:
            until("200 stored runs", lambda: len(leader.get("/v1/runs?limit=1000")["runs"]) == 200)
        self.lead(old)
        until("the release to show the last run", lambda: last in [it["id"] for it in old.events("device")])
        if old.request("GET", "/v1/runs").ok and "coverage" not in old.get("/v1/runs"):
            done = leader.command("runs", "-since", "1h")
            require(done.returncode != 0 and "too old" in done.stderr, f"the ignored filter is reported: {done}")
            require(last[:8] in leader.command("runs").stdout, "the runs are listed without a filter")
            if old.request("GET", "/v1/instances/web-1").ok:
                done = leader.command("instance", "show", "web-1")
                require(done.returncode == 0 and "too old" in done.stderr, f"it cannot explain: {done}")
        down.unlink()
        event = old.run_task("device")
        require(event["success"], "the release adds to the history")
        require(event["id"] in [it["id"] for it in self.lead(leader).events("device")], "the history is read back")

    def new_device(self) -> None:
        """A follower of the release needs a restart for a new provider block, and applies nothing without the block."""
        if self.old_version < KEPT_INSTANCES:
            print("new_device checks nothing, because the release is older than 0.6.0", flush=True)
            return
        a1, a2, a3 = self.site.agents
        module, applied = self.site.dir / "device", self.site.dir / "applied"
        module.mkdir()
        (module / "main.tf").write_text(DEVICE_MODULE.replace("APPLIED", str(applied)))
        applied.touch()
        devices: set[str] = set()

        def has_reached_all() -> bool:
            reached = set(applied.read_text().split())
            require("default" not in reached, "the default device receives nothing")
            return reached == devices

        def run_all(leader: Agent) -> None:
            applied.write_text("")
            for device in devices:
                leader.run_task(device)
            require(has_reached_all(), f"{leader.id} reaches each device")

        self.mix()
        for order in itertools.permutations(self.site.agents):
            device = f"d{len(devices)}"
            devices.add(device)
            blocks = f"""
terraform_provider "terraform" {{ alias = "{device}" task_env {{ DEVICE = "{device}" }} }}
task {{ name = "{device}" module = "{module}" providers = ["terraform.{device}"] }}
"""
            self.files += blocks
            for agent in order:
                with (agent.dir / "agent.hcl").open("a") as file:
                    file.write(blocks)
                needs_restart = agent.expect("POST", "/v1/cluster/reload").json()["needs_restart"]
                require(agent is a1 or not needs_restart, f"{agent.id} needs no restart: {needs_restart}")
            until(f"{device} to get its task", has_reached_all)
        kinds = {problem["kind"] for problem in a2.get("/v1/attention")["problems"]}
        new_kinds = {"reload-failed", "restart-pending", "blocks-differ", "blocks-missing"}
        require(not kinds & new_kinds, f"the release causes no new warning: {kinds}")

        a2.stop(signal.SIGKILL)
        until("a3 to lead", lambda: self.site.leader() is a3)
        require(has_reached_all(), "the failover changes no other device")
        run_all(a3)
        self.start(a2, self.new)
        self.start(a1, self.old)

        def is_eligible_again() -> bool:
            lines = a2.log() + a3.log()
            return any(it.get("member") == "a1" and "eligible for leadership again" in it["message"] for it in lines)

        until("a1 to be eligible after its restart", is_eligible_again)
        run_all(self.lead(a1))

    def chosen_leader(self) -> None:
        """A leader of the release refuses `step-down -to`, but the release can be the chosen successor."""
        a1, a2, a3 = self.site.agents
        self.files = command_task("any")
        self.mix()
        for successor in (a3, a2, a1):
            done = a3.command("step-down", "-to", successor.id)
            require(done.returncode == 0 and self.site.leader() is successor, f"{successor.id} takes over: {done}")
        done = a3.command("step-down", "-to", "a3")
        require(done.returncode != 0 and "upgrade" in done.stderr, f"it says to upgrade: {done}")
        require(self.site.leader() is a1, "the release stays the leader")

    def way_back(self) -> None:
        """The steps of docs/upgrading.md, after more deletions than would change the format of the store."""
        self.files = command_task("kept")
        self.site.configuration = self.files
        event = self.site.start(self.old).run_task("kept")["id"]
        self.new_in_cluster = f"version = {self.old_version}"
        for agent in reversed(self.site.agents):
            leader = self.replace(agent, self.new)
        for number in range(FORGETS_AT // 15):
            leader.expect("POST", "/v1/tasks", api_task(f"t{number}"))
            leader.expect("DELETE", f"/v1/tasks/t{number}")
        deleted = re.search(rb'quorate_store_keys{state="deleted"} (\d+)', leader.expect("GET", "/metrics").body)
        require(deleted and (int(deleted[1]) > FORGETS_AT) == self.is_first, "only version 1 forgets nothing")
        require(version(leader)["version"] == self.old_version, "the version is held")
        self.new_in_cluster = ""
        for agent in reversed(self.site.agents):
            leader = self.replace(agent, self.old)
        leader.stop(signal.SIGKILL)
        require(event in [it["id"] for it in self.site.leader().events("kept")], "the release has the data")


def main(old: Path, new: Path, names: list[str]) -> None:
    features = (Trial.approval, Trial.delegation, Trial.records, Trial.repeats, Trial.long_history, Trial.new_device)
    for check in (*features, Trial.chosen_leader, Trial.way_back):
        if not names or check.__name__ in names:
            with Site(3) as site:
                check(Trial(site, old, new))
            print(f"ok: {check.__name__}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    try:
        main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), sys.argv[3:])
    except CheckError as failure:
        sys.exit(f"FAILED: {failure}")
