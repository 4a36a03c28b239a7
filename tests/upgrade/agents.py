"""Real agents of a release or of the current binary, driven from outside.

Each site has a loopback address of its own, so sites need no free ports, and the peers that a recorded data directory remembers are
nobody else's agents.
"""

from __future__ import annotations

import base64
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib import harness as harness
from lib.harness import CheckError as CheckError

T = TypeVar("T")

HERE = Path(__file__).resolve().parent
#: The beginning of the name of a site's directory.
PREFIX = "quorate-upgrade-"
#: A schedule that no test lives to see.
NEVER = "0 0 0 1 1 * 2099"
#: Below the ports of the other tests (tests/support/ports.rs).
FIRST_PORT = 11_500
#: The lowest cluster version that an agent runs at.
LOWEST_VERSION = 11
#: Seconds. Only a failure waits that long.
PATIENCE = 120


def until(what: str, probe: Callable[[], T | None]) -> T:
    """Waits until the probe gives a true value, and returns it."""
    return harness.until(what, probe, limit=PATIENCE, ignore=())


def require(holds: object, what: str) -> None:
    if not holds:
        raise CheckError(f"not true: {what}")


def new_key() -> str:
    """A key for gossip or for stored data."""
    return base64.b64encode(os.urandom(32)).decode()


def command_task(name: str, script: str = "true", more: str = "", cron: str = NEVER) -> str:
    """A task of the files that runs a line of shell, by default only on request."""
    return f"""
task {{
  name    = "{name}"
  command = ["sh", "-c", {json.dumps(script)}]
  grace   = "1s"
  policy {{ retries = 0 }}
  condition "schedule" {{ cron = "{cron}" }}
  {more}
}}
"""


def api_task(name: str, **more: object) -> dict[str, Any]:
    """The request that creates a task which runs only on request."""
    return {"task": {"name": name, "command": ["true"], "condition": {"schedule": {"cron": NEVER}}, **more}}


def terraform_state(serial: int, size: int = 1) -> dict[str, Any]:
    """A state without resources, with an output of this size."""
    output = {"type": "string", "value": str(serial % 10) * size}
    return {"version": 4, "serial": serial, "lineage": "upgrade", "outputs": {"text": output}, "resources": []}


@dataclass
class Answer:
    """An answer of the API. Status 0: there was none."""

    status: int
    media: str = ""
    body: bytes = b""
    stale: bool = False

    @property
    def ok(self) -> bool:
        return 200 <= self.status < 300 and not self.stale

    def json(self) -> Any:
        return json.loads(self.body)


class Agent:
    """One agent with its directory, which is also the directory of its process."""

    def __init__(self, site: Site, number: int) -> None:
        self.site = site
        self.id = f"a{number}"
        self.dir = site.dir / self.id
        self.port = FIRST_PORT + 2 * number
        self.address = f"{site.host}:{self.port}"
        self.gossip = f"{site.host}:{self.port + 1}"
        self.program = Path()
        #: Text that only the file of this agent has.
        self.configuration = ""
        self.server: harness.Server | None = None
        self.dir.mkdir()

    def write_configuration(self) -> None:
        site = self.site
        text = f'id = "{self.id}"\nhttp_addr = "{self.address}"\ndata_dir = "data"\nlog_format = "json"\n'
        if len(site.agents) > 1:
            # The lease outlasts the pauses of a busy machine, and the leadership moves only when a check moves it.
            text += f"""
high_availability {{
  cluster {{
    {site.in_cluster}
    gossip {{
      bind         = "{self.gossip}"
      join         = {json.dumps([agent.gossip for agent in site.agents])}
      expect       = {len(site.agents)}
      encrypt_file = "../gossip.key"
      profile      = "calm"
      settle       = "1h"
      leadership   = "{site.leadership}"
      timing {{
        suspect_to_down = "4s"
        grant           = "4s"
      }}
    }}
  }}
}}
"""
        (self.dir / "agent.hcl").write_text(text + site.configuration + self.configuration)

    def start(self, program: Path, flags: tuple[str, ...] = ()) -> None:
        self.write_configuration()
        self.program = program
        words = [str(program), "start", "-config-file", "agent.hcl", *flags]
        self.server = harness.Server(self.dir, words, self.address, self.dir / "log", env=self.site.environment)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> int:
        """Ends the process, and returns its exit code."""
        code = self.server.stop(how, PATIENCE) if self.server else 0
        self.server = None
        return code

    def log(self) -> list[dict[str, Any]]:
        return harness.json_lines(self.dir / "log")

    def request(self, method: str, path: str, body: object = None, **headers: str) -> Answer:
        try:
            got = harness.Api(self.address, self.site.token, timeout=PATIENCE).request(method, path, body, **headers)
        except harness.UNAVAILABLE:
            return Answer(0)
        return Answer(got.status, got.headers.get_content_type(), got.body, "X-Quorate-Stale" in got.headers)

    def expect(self, method: str, path: str, body: object = None) -> Answer:
        """A request that must succeed. It is repeated while there is no leader, or the task is busy."""

        def attempt() -> Answer | None:
            answer = self.request(method, path, body)
            if not answer.ok and not answer.stale and answer.status not in (409, 503):
                raise CheckError(f"{self.id}: {method} {path}: {answer.status} {answer.body.decode()}")
            return answer if answer.ok else None

        return until(f"{self.id} to answer {method} {path}", attempt)

    def get(self, path: str) -> Any:
        return self.expect("GET", path).json()

    def command(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs a command of this agent's program against it, without a terminal and without input."""
        env = {**self.site.environment, "QUORATE_HTTP_ADDR": self.address}
        if self.site.token:
            env["QUORATE_TOKEN"] = self.site.token
        return run(self.program, *words, cwd=self.dir, env=env)

    def bootstrap(self) -> None:
        """Creates the first token. All requests of the site use it from now on."""
        done = self.command("token", "bootstrap", "-json", "-config-file", "agent.hcl")
        if done.returncode != 0:
            raise CheckError(f"token bootstrap: {done.stderr}")
        self.site.token = json.loads(done.stdout)["secret"]

    def cluster_version(self) -> dict[str, Any]:
        """The cluster version as this agent knows it, the newest one that it supports, and the agents that are older."""
        found: dict[str, Any] = self.get("/v1/cluster")["details"]["cluster_version"]
        return found

    def stored_version(self) -> int:
        """The cluster version in the data directory of this agent, which must be stopped."""
        done = self.command("snapshot", "save", "-json", "-data-dir", "data", "version.snap")
        require(done.returncode == 0, f"the data directory of {self.id} can be read: {done.stderr}")
        return int(json.loads(done.stdout)["cluster_version"])

    def replica(self) -> bytes:
        """The registers that this agent stores: a snapshot without its header and its hashes (docs/internals/storage.md)."""
        snapshot = self.expect("GET", "/v1/snapshot?stale=true").body
        header_end = 16 + int.from_bytes(snapshot[12:16], "big")
        return snapshot[header_end + 32 : -32]

    def events(self, task: str) -> list[dict[str, Any]]:
        """The newest five."""
        events: list[dict[str, Any]] = self.get(f"/v1/status/tasks/{task}?include=events")[task].get("events") or []
        return events

    def run_task(self, task: str) -> dict[str, Any]:
        """Requests a run, and returns its event."""
        known = {event["id"] for event in self.events(task)}
        self.expect("POST", f"/v1/tasks/{task}/run")
        return until(f"a run of {task}", lambda: next((it for it in self.events(task) if it["id"] not in known), None))

    def alive_members(self) -> set[str]:
        return {member["id"] for member in self.get("/v1/cluster")["members"] if member["state"] == "alive"}

    def wait_for_members(self) -> None:
        """Waits until this agent sees all running agents alive. They can be ready before that."""
        running = {agent.id for agent in self.site.running()}
        if len(self.site.agents) > 1:
            until(f"{self.id} to see all members", lambda: running <= self.alive_members())

    def wait_for_rest(self, but: str = "") -> None:
        """Waits until no task runs or is about to."""

        def rests() -> bool:
            tasks = self.get("/v1/cluster/tasks")["tasks"]
            return all(task["activity"]["state"] in ("idle", "disabled") for task in tasks if task["name"] != but)

        until("all tasks to rest", rests)


class Site:
    """A single agent or a cluster, in a temporary directory. The directory stays after a failure."""

    def __init__(self, size: int) -> None:
        self.dir = Path(tempfile.mkdtemp(prefix=PREFIX))
        self.host = ".".join(["127", *(str(random.randint(1, 254)) for _ in range(3))])
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.dir), "TZ": "UTC", "CHECKPOINT_DISABLE": "1"}
        #: Text for the files of all agents: at the top level, and in the block `cluster`.
        self.configuration = ""
        self.in_cluster = ""
        self.leadership = "quorum"
        self.token = ""
        self.agents = [Agent(self, number) for number in range(1, size + 1)]
        self.write_key("gossip.key")

    def __enter__(self) -> Site:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        for agent in self.agents:
            agent.stop(signal.SIGKILL)
        if error is None:
            shutil.rmtree(self.dir, ignore_errors=True)
        else:
            print(f"the files and logs of the agents are in {self.dir}", flush=True)

    def write_key(self, name: str) -> None:
        (self.dir / name).touch(0o600)
        (self.dir / name).write_text(new_key() + "\n")

    def running(self) -> list[Agent]:
        return [agent for agent in self.agents if agent.server]

    def start(self, program: Path, flags: tuple[str, ...] = ()) -> Agent:
        """Starts all agents, and returns the leader."""
        for agent in self.agents:
            agent.start(program, flags=flags)
        return self.leader()

    def stop(self) -> None:
        """Stops the followers first, so that no other agent begins to lead."""
        leader = self.leader()
        for agent in sorted(self.running(), key=lambda agent: agent is leader):
            agent.stop()

    def reload(self, configuration: str) -> None:
        """Gives all agents this configuration without a restart."""
        self.configuration = configuration
        for agent in self.running():
            agent.write_configuration()
            agent.expect("POST", "/v1/cluster/reload")

    def lead(self, agent: Agent) -> Agent:
        """Transfers leadership until this agent leads. The successor is the other one with the lowest ID."""

        def leads() -> bool:
            leader = self.leader()
            if leader is not agent:
                leader.request("POST", "/v1/cluster/step-down")
            return leader is agent

        until(f"{agent.id} to lead", leads)
        return agent

    def leader(self) -> Agent:
        """Waits until all running agents are ready and one of them leads."""

        def sees_all(agent: Agent) -> bool:
            return {other.id for other in self.running()} <= agent.alive_members()

        def found() -> Agent | None:
            for agent in self.running():
                if agent.server:
                    agent.server.check_running()
                if not (agent.request("GET", "/readyz").ok and agent.request("GET", "/v1/status").ok):
                    return None
            leaders = [agent for agent in self.running() if agent.request("GET", "/leader").ok]
            # Without a quorum, each agent leads until it meets the others.
            if len(leaders) != 1 or (self.leadership == "alive" and not all(map(sees_all, self.running()))):
                return None
            return leaders[0]

        return until("a leader", found)


def run(program: Path, *words: str, cwd: Path, env: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Runs a command without a terminal and without input."""
    return subprocess.run(
        [program, *words],
        cwd=cwd,
        env=env,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
