"""Checks the cluster version against a release: a pin gates features and allows a downgrade, and a stored lower version is raised safely.

    features.py OLD NEW [NAME...]

The names are those of the methods in CHECKS.
"""

from __future__ import annotations

import re
import signal
import sys
from pathlib import Path

from agents import LOWEST_VERSION, Agent, CheckError, Site, api_task, command_task, require, until
from stored import compare, find_archives, unpack

#: After so many deleted tasks, the cluster has forgotten their keys, which changes the format of the store.
DELETIONS = 273
#: A cluster that was stopped below the lowest version, with the storage formats before version 7.
LOW_VERSION_ARCHIVE = "67c3621d-pinned-6"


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

    def gate(self, key: str, pin: int, more: str = "") -> None:
        """Leaders of both binaries reject a task with this key while a pin holds the version, and accept it afterward."""
        site = self.site
        a1, a2, _ = site.agents
        file = site.dir / "second.hcl"
        task = 'command = ["true"]\ncondition "services" { inventory = "site" names = ["web"] }'
        file.write_text(f'task {{\nname = "second"\n{task}\n{key} = true\n{more}\n}}\n')
        deploy = ("task", "deploy", "-auto-approve", "-task-file", str(file))
        site.configuration = f'inventory "site" {{ command = ["echo", "[]"] }}\ntask {{\nname = "first"\n{task}\n}}\n'
        self.pin(pin)
        site.start(self.old)
        self.replace(site.agents[1:], self.new)
        for leader in (a1, a2):
            done = site.lead(leader).command(*deploy)
            is_rejected = done.returncode != 0 and re.search(f"`{key}.*version", done.stdout + done.stderr, re.S)
            require(is_rejected, f"{leader.id} rejects the task: {done}")
        self.pin(None)
        self.replace(site.agents[1:], self.new)
        until("a1 alone to hold the version back", lambda: site.leader().cluster_version()["held_by"] == ["a1"])
        done = site.lead(a2).command(*deploy)
        require(done.returncode != 0 and re.search(r"\ba1\b", done.stderr), f"the rejection names a1: {done}")
        self.replace([a1], self.new)
        done = self.wait_for_newest_version().command(*deploy)
        require(done.returncode == 0, f"the task is accepted: {done}")

    def order_only(self) -> None:
        self.gate("order_only", 11, 'after = ["first"]')

    def per_service(self) -> None:
        self.gate("per_service", 12)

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

    def outdated_files(self) -> None:
        """Leaders of both programs take turns, and the old files of the release's agent undo no edit."""
        site = self.site
        a1, a2, a3 = site.agents
        for agent in site.agents:
            agent.configuration = command_task("edited", "echo old >$HOME/device")
        site.start(self.old)
        self.replace([a1, a2], self.new)
        for number, (editor, other) in enumerate(((a1, a2), (a2, a1))):
            site.lead(editor)
            for agent in (editor, other):
                agent.configuration = command_task("edited", f"echo {number} >$HOME/device")
                agent.write_configuration()
                agent.expect("POST", "/v1/cluster/reload")
            for leader in (a3, other, a3, editor):
                if leader is a3:
                    self.replace([a3], self.old).command("step-down", "-to", a3.id)
                site.lead(leader).run_task("edited")
                applied = (site.dir / "device").read_text().strip()
                require(applied == str(number), f"{leader.id} applies edit {number}, not {applied}")

    def downgrade(self) -> None:
        """A downgrade at the lowest version, after enough deletions to change the format of the store."""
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

    def stop_all_with_a_voter_down(self) -> None:
        """A cluster below the lowest version opens whole and is raised, although its last leader's version is unknown."""
        site = self.site
        about = unpack(find_archives([LOW_VERSION_ARCHIVE])[0], site)
        (last_leader,) = (it for it in site.agents if it.id == about["answers"]["/v1/runs?limit=1000"]["answered_by"])
        for agent in site.agents:
            if agent is not last_leader:
                agent.start(self.new)
        # The keyring lists the members that have each key.
        answers = {path: answer for path, answer in about["answers"].items() if path != "/v1/keyring"}
        compare(site.leader(), {**about, "answers": answers})
        last_leader.start(self.new)
        compare(self.wait_for_newest_version(), about)


CHECKS = [
    Trial.order_only,
    Trial.per_service,
    Trial.delegation,
    Trial.outdated_files,
    Trial.downgrade,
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
