"""Checks the cluster version against a release: a pin gates features and allows a downgrade, and a lower version is raised safely.

    features.py OLD NEW [NAME...]

Needs Terraform or OpenTofu.
"""

from __future__ import annotations

import re
import signal
import sys
from pathlib import Path

from agents import LOWEST_VERSION, Agent, CheckError, Site, api_task, command_task, require, until
from stored import Recording, compare

#: After so many deleted tasks, the cluster has forgotten their keys, which changes the format of the store.
DELETIONS = 273
#: A cluster version that only the release runs at, with the storage formats before version 7.
LOW_VERSION = 6


def has_led(agent: Agent) -> bool:
    return any(line["message"] == "this agent leads" for line in agent.log())


class Trial:
    def __init__(self, site: Site, old: Path, new: Path) -> None:
        self.site, self.old, self.new = site, old, new

    def pin(self, version: int | None) -> None:
        """Applies to the agents that start from now on."""
        self.site.in_cluster = f"version = {version}" if version else ""

    def replace(self, agents: list[Agent], program: Path) -> Agent:
        """Restarts the agents with this program, from the highest ID to the lowest. Returns the leader."""
        for agent in reversed(agents):
            agent.stop()
            agent.start(program)
            self.site.leader()
        return self.site.leader()

    def wait_for_newest_version(self) -> Agent:
        leader = self.site.leader()
        newest = leader.cluster_version()["newest"]
        until("the version to rise", lambda: leader.cluster_version()["version"] == newest)
        return leader

    def order_only(self) -> None:
        """Leaders of both programs reject the setting while a pin holds the version, and accept it afterward."""
        site = self.site
        a1, a2, _ = site.agents
        file = site.dir / "second.hcl"
        task = 'command = ["true"]\ncondition "services" { inventory = "site" names = ["web"] }'
        file.write_text(f'task {{\nname = "second"\n{task}\nafter = ["first"]\norder_only = true\n}}\n')
        deploy = ("task", "deploy", "-auto-approve", "-task-file", str(file))
        site.configuration = f'inventory "site" {{ command = ["echo", "[]"] }}\ntask {{\nname = "first"\n{task}\n}}\n'
        self.pin(LOWEST_VERSION)
        site.start(self.old)
        self.replace(site.agents[1:], self.new)
        for leader in (a1, a2):
            done = site.lead(leader).command(*deploy)
            is_rejected = done.returncode != 0 and re.search("`order_only.*version", done.stdout + done.stderr, re.S)
            require(is_rejected, f"{leader.id} rejects the task: {done}")
        self.pin(None)
        self.replace(site.agents[1:], self.new)
        until("a1 alone to hold the version back", lambda: site.leader().cluster_version()["held_by"] == ["a1"])
        done = site.lead(a2).command(*deploy)
        require(done.returncode != 0 and re.search(r"\ba1\b", done.stderr), f"the rejection names a1: {done}")
        self.replace([a1], self.new)
        done = self.wait_for_newest_version().command(*deploy)
        require(done.returncode == 0, f"the task is accepted: {done}")

    def per_service(self) -> None:
        """A leader rejects the setting while an agent runs the release, and accepts it once that agent is upgraded."""
        site = self.site
        a1, a2, _ = site.agents
        file = site.dir / "pools.hcl"
        condition = 'condition "services" { inventory = "site" regexp = "" }'
        file.write_text(f'task {{\nname = "pools"\ncommand = ["true"]\nper_service = true\n{condition}\n}}\n')
        deploy = ("task", "deploy", "-auto-approve", "-task-file", str(file))
        site.configuration = 'inventory "site" { command = ["echo", "[]"] }\n'
        site.start(self.old)
        self.replace(site.agents[1:], self.new)
        done = site.lead(a2).command(*deploy)
        is_rejected = done.returncode != 0 and re.search(r"`per_service.*version.*\ba1\b", done.stderr, re.S)
        require(is_rejected, f"a2 rejects the task because of a1: {done}")
        self.replace([a1], self.new)
        done = self.wait_for_newest_version().command(*deploy)
        require(done.returncode == 0, f"the task is accepted: {done}")

    def delegation(self) -> None:
        """A leader of each program delegates runs to a member of the other."""
        site = self.site
        a1, a2, a3 = site.agents
        site.in_cluster = 'executors = "members"'
        site.configuration = "".join(command_task(it, more=f'run_on {{ ids = ["{it}"] }}') for it in ("a1", "a3"))
        site.start(self.old)
        self.replace([a2, a3], self.new)
        for leader, member in ((a2, a1), (a1, a3)):
            site.lead(leader).run_task(member.id)
            run = leader.get(f"/v1/runs?task={member.id}")["runs"][0]
            require((run["outcome"], run["agent"]) == ("success", member.id), f"{member.id} executes the run: {run}")

    def way_back(self) -> None:
        """The steps of docs/upgrading.md for a pinned cluster, after enough deletions to change the format of the store."""
        site = self.site
        site.configuration = command_task("kept")
        self.pin(LOWEST_VERSION)
        event = site.start(self.old).run_task("kept")["id"]
        leader = self.replace(site.agents, self.new)
        for number in range(DELETIONS):
            leader.expect("POST", "/v1/tasks", api_task(f"t{number}"))
            leader.expect("DELETE", f"/v1/tasks/t{number}")
        require(leader.cluster_version()["version"] == LOWEST_VERSION, "the version is held")
        self.replace(site.agents, self.old).stop(signal.SIGKILL)
        require(event in [it["id"] for it in site.leader().events("kept")], "the release has the data")

    def low_version(self) -> None:
        """An upgraded agent exits instead of leading agents that are pinned too low, and joins once their pin is removed."""
        site = self.site
        a1, a2, a3 = site.agents
        site.configuration = command_task("kept")
        self.pin(LOW_VERSION)
        event = site.start(self.old).run_task("kept")["id"]
        a1.stop()
        site.leader()
        (a1.dir / "log").unlink()
        self.pin(None)
        a1.start(self.new)
        process = a1.server.process if a1.server else sys.exit("a1 did not start")

        def has_exited() -> bool:
            require(not has_led(a1), "a1 does not lead")
            # a1 has the lowest ID, so it is the successor once it has caught up.
            for agent in (a2, a3):
                if a1.request("GET", "/readyz").ok and agent.request("GET", "/leader").ok:
                    agent.request("POST", "/v1/cluster/step-down")
            return process.poll() is not None

        until("a1 to exit", has_exited)
        require(a1.stop() > 0 and not has_led(a1), "a1 fails without having led")
        lines = (a1.dir / "log").read_text().splitlines()
        error = " ".join(line for line in lines if '"level":"ERROR"' in line or not line.startswith("{"))
        require("0.8.0" in error and re.search(r"\ba[23]\b", error), f"the error names 0.8.0 and a member: {error}")
        leader = site.leader()
        require(leader.run_task("kept")["success"], "the release still runs tasks")
        require(a1.stored_version() == LOW_VERSION, "a1 has stored no higher version")
        require(leader.cluster_version()["version"] == LOW_VERSION, "the version is not raised")

        a1.start(self.old)
        site.leader()
        self.replace([a2, a3], self.old)
        self.wait_for_newest_version()
        self.replace([a1], self.new)
        require(event in [it["id"] for it in site.lead(a1).events("kept")], "a1 has the data")
        until("a1 to log its leadership", lambda: has_led(a1))

    def stop_all(self, *, is_leader_down: bool = False) -> None:
        """A stopped cluster at a low version opens whole, runs nothing, and is raised."""
        site = self.site
        self.pin(LOW_VERSION)
        recording = Recording(site, self.old, LOW_VERSION)
        last_leader = recording.fill()
        about = recording.about(last_leader)
        site.stop()
        require({agent.stored_version() for agent in site.agents} == {LOW_VERSION}, "the directories have the version")
        self.pin(None)
        if is_leader_down:
            for agent in site.agents:
                if agent is not last_leader:
                    agent.start(self.new)
            # The keyring lists the members that have each key.
            answers = {path: answer for path, answer in about["answers"].items() if path != "/v1/keyring"}
            compare(site.leader(), {**about, "answers": answers})
            last_leader.start(self.new)
        else:
            site.start(self.new)
        compare(self.wait_for_newest_version(), about)

    def stop_all_with_a_voter_down(self) -> None:
        """The same while the last leader is still down, so that its version is unknown."""
        self.stop_all(is_leader_down=True)


CHECKS = [
    Trial.order_only,
    Trial.per_service,
    Trial.delegation,
    Trial.way_back,
    Trial.low_version,
    Trial.stop_all,
    Trial.stop_all_with_a_voter_down,
]


def main(old: Path, new: Path, names: list[str]) -> int:
    if unknown := set(names) - {check.__name__ for check in CHECKS}:
        sys.exit(f"there is no check {unknown.pop()}")
    status = 0
    for check in CHECKS:
        if not names or check.__name__ in names:
            try:
                with Site(3) as site:
                    check(Trial(site, old, new))
                print(f"ok: {check.__name__}", flush=True)
            except CheckError as failure:
                print(f"FAILED: {check.__name__}: {failure}", flush=True)
                status = 1
    return status


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    sys.exit(main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), sys.argv[3:]))
