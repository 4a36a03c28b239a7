"""Takes a cluster from a release to a newer program and back, while clients write and a task runs each second.

    rolling.py OLD NEW [MODE...]

The modes are `newest` (no pin while an agent runs the release), `pinned` (at the release's cluster version from before the first
upgrade, as docs/upgrading.md advises for a downgrade) and `alive` (`leadership = "alive"`).
After each step it checks that no acknowledged change, event or state is lost, that no two runs overlapped, that the module did not run
again, and that no agent takes the equal files for different ones. Needs Terraform or OpenTofu.
"""

from __future__ import annotations

import itertools
import signal
import sys
import threading
from functools import partial
from pathlib import Path

from agents import Agent, CheckError, Site, api_task, command_task, require, terraform_state, until
from servers import serve_states
from stored import module_task, write_module

MODES = ["newest", "pinned", "alive"]

#: The highest cluster version that the release supports.
RELEASE_VERSION = 13

#: Notes the epoch of each run, and whether another run still has the lock.
BEAT = "exec 9>$HOME/lock; flock -n 9 || echo $QUORATE_EPOCH >>$HOME/overlaps; echo $QUORATE_EPOCH >>$HOME/beats; sleep 0.4"


class Clients(threading.Thread):
    """Creates, disables and deletes tasks through all agents in turn."""

    def __init__(self, site: Site) -> None:
        super().__init__(daemon=True)
        self.site = site
        #: What each task may be now: enabled, disabled or absent. A request without a clear answer leaves two of them.
        self.possible: dict[str, set[str]] = {}
        self.acknowledged = 0
        self.pause = threading.Lock()
        self.done = threading.Event()

    def run(self) -> None:
        agents = itertools.cycle(self.site.agents)
        for number in itertools.count():
            name = f"client-{number}"
            changes = [
                ("enabled", "POST", "/v1/tasks", api_task(name)),
                ("disabled", "PATCH", f"/v1/tasks/{name}", {"enabled": False}),
                ("absent", "DELETE", f"/v1/tasks/{name}", None),
            ]
            with self.pause:
                self.possible[name] = {"absent"}
                for result, method, path, body in changes[: min(number % 6 + 1, 3)]:
                    if not next(agents).request(method, path, body).ok:
                        self.possible[name].add(result)
                        break
                    self.possible[name] = {result}
                    self.acknowledged += 1
            if self.done.wait(0.5):
                return

    def are_served(self, leader: Agent) -> bool:
        found = {it["name"]: "enabled" if it["enabled"] else "disabled" for it in leader.get("/v1/tasks")["tasks"]}
        return all(found.get(name, "absent") in possible for name, possible in self.possible.items())


def have_same_data(one: Agent, other: Agent) -> bool:
    return one is other or one.replica() == other.replica()


class Trial:
    def __init__(self, site: Site, old: Path, new: Path, mode: str) -> None:
        self.site, self.old, self.new, self.mode = site, old, new, mode
        self.clients = Clients(site)
        #: The ids of all events of the task `often`, oldest first.
        self.events: list[str] = []
        self.states = 0

    def run(self) -> None:
        site, old, new = self.site, self.old, self.new
        a1, a2, a3 = site.agents
        self.bootstrap()
        version = a1.cluster_version()["version"]
        require(self.mode != "pinned" or version == RELEASE_VERSION, f"the pin holds: {version}")
        self.clients.start()
        self.check("all old", self.lead(a1))

        self.check("one new follower", self.replace(a3, new))
        self.check("two new followers", self.replace(a2, new))
        self.check("a new leader", self.lead(a2))
        self.cancel_a_run(a2)
        self.check("the old leader again", self.lead(a1))
        self.check("the old leader is killed", self.kill(a1))
        self.lead(a2)
        self.kill(a2)
        self.check("the new leader is killed", self.lead(a1))

        # Only a pin allows the downgrade. One agent that has it holds the version back.
        site.in_cluster = f"version = {version}"
        leader = self.replace(a1, new)
        self.check(f"all new, at version {version}", leader)
        require(leader.cluster_version()["version"] == version, f"the version stays: {leader.cluster_version()}")
        for agent in (a3, a2, a1):
            self.check(f"back to the release on {agent.id}", self.replace(agent, old))

        site.in_cluster = ""
        for agent in (a3, a2, a1):
            self.replace(agent, new)
        newest = a1.cluster_version()["newest"]
        until("the newest cluster version", lambda: site.leader().cluster_version()["version"] == newest)
        self.check("all new", site.leader())
        self.check("the leader is killed", self.kill(site.leader()))
        self.clients.done.set()
        print(f"ok: {self.clients.acknowledged} acknowledged changes, {len(self.beats())} runs of the schedule")

    def bootstrap(self) -> None:
        """Starts the release. With `access`, each forwarded request also carries its caller."""
        site = self.site
        site.configuration = (
            command_task("beat", BEAT, cron="* * * * * * *")
            + command_task("often", "if rm $HOME/hold 2>/dev/null; then sleep 60; fi")
            + module_task("applied")
            + 'access { default = "read" }\n'
        )
        if self.mode == "pinned":
            site.in_cluster = f"version = {RELEASE_VERSION}"
        elif self.mode == "alive":
            site.leadership = "alive"
            site.configuration += serve_states(site)
        write_module(site, ("applied",))
        # Without a quorum, agents that start together would interrupt each other's runs.
        leader = site.start(self.old, ("-paused",))
        leader.bootstrap()
        leader.expect("POST", "/v1/cluster/resume")
        until("the run of the module", lambda: leader.events("applied"))

    def start(self, agent: Agent, program: Path) -> Agent:
        agent.start(program)
        return self.site.leader()

    def stop(self, agent: Agent, how: signal.Signals = signal.SIGTERM) -> None:
        """Stops an agent while the clients write, unless it leads in `alive` mode.

        In that mode a successor leads with the data that it has (I4 of docs/internals/protocol.md does not hold), and a restarted
        follower is ready before it has fetched what it missed. So the followers must first have all that the leader stores.
        """
        if self.site.leadership == "quorum" or agent is not self.site.leader():
            agent.stop(how)
            return
        with self.clients.pause:
            for follower in self.site.running():
                until(f"{follower.id} to have the data of {agent.id}", partial(have_same_data, agent, follower))
            agent.stop(how)

    def lead(self, agent: Agent) -> Agent:
        """Makes this agent the leader. `alive` mode rejects `step-down`, so other leaders are restarted."""
        if self.site.leadership == "quorum":
            return self.site.lead(agent)

        def leads() -> bool:
            leader = self.site.leader()
            if leader is not agent:
                self.stop(leader)
                self.site.leader()
                leader.start(leader.program)
            return leader is agent

        until(f"{agent.id} to lead", leads)
        return agent

    def replace(self, agent: Agent, program: Path) -> Agent:
        self.stop(agent)
        return self.start(agent, program)

    def kill(self, agent: Agent) -> Agent:
        """Kills an agent, and starts it again when another one leads."""
        self.stop(agent, signal.SIGKILL)
        self.site.leader()
        return self.start(agent, agent.program)

    def cancel_a_run(self, leader: Agent) -> None:
        (self.site.dir / "hold").touch()
        leader.expect("POST", "/v1/tasks/often/run")
        until("the run to begin", lambda: not (self.site.dir / "hold").exists())
        leader.expect("POST", "/v1/tasks/often/cancel")
        until("the event of the run", lambda: not leader.events("often")[0]["success"])
        self.events.append(leader.events("often")[0]["id"])

    def beats(self) -> list[int]:
        file = self.site.dir / "beats"
        return [int(epoch) for epoch in file.read_text().split()] if file.exists() else []

    def check(self, step: str, leader: Agent) -> None:
        """Checks what the steps so far have stored, and stores more."""
        beats, acknowledged = len(self.beats()), self.clients.acknowledged
        until(f"{step}: runs of the schedule", lambda: len(self.beats()) > beats + 1)
        until(f"{step}: changes to be accepted", lambda: self.clients.acknowledged > acknowledged + 3)
        with self.clients.pause:
            until(f"{step}: all acknowledged changes to apply", lambda: self.clients.are_served(leader))
            leader.wait_for_rest(but="beat")
        if problems := self.problems(leader):
            raise CheckError(f"{step}: " + "; ".join(problems))
        self.events += [leader.run_task("often")["id"] for _ in range(5)]
        if self.site.leadership == "quorum":
            self.states += 1
            self.site.agents[-1].expect("PUT", "/v1/cluster/state/often", terraform_state(self.states, 3_000))
        print(f"ok: {self.mode}: {step} ({leader.id} leads)", flush=True)

    def problems(self, leader: Agent) -> list[str]:
        problems = []
        if (self.site.dir / "overlaps").exists() or self.beats() != sorted(self.beats()):
            problems.append("runs overlapped, or one had an older epoch than the one before")
        if [event["success"] for event in leader.events("applied")] != [True]:
            problems.append(f"the module did not run exactly once: {leader.events('applied')}")
        if differences := leader.get("/v1/cluster/tasks").get("differences"):
            problems.append(f"equal files are reported as different: {differences}")
        if lost := set(self.events) - {run["id"] for run in leader.get("/v1/runs?task=often&limit=100")["runs"]}:
            problems.append(f"{len(lost)} of {len(self.events)} events are lost")
        if self.states and leader.get("/v1/cluster/state/often") != terraform_state(self.states, 3_000):
            problems.append("the newest state is lost")
        return problems


if __name__ == "__main__":
    if len(sys.argv) < 3 or set(sys.argv[3:]) - set(MODES):
        sys.exit(__doc__)
    try:
        for chosen in sys.argv[3:] or MODES:
            with Site(3) as cluster:
                Trial(cluster, Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), chosen).run()
    except CheckError as failure:
        sys.exit(f"FAILED: {failure}")
