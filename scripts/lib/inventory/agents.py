"""Agents with one inventory, `site`, and one task that stores the instances of `web`."""

import json
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from lib.harness import Agent, membership
from lib.isolated import REPO, WORK, attempt, check, run, wait_until

Block = dict[str, Any]


def sample(program: str, *arguments: str, **env: str) -> Block:
    """The block for a program of examples/inventory."""
    command = [str(REPO / "examples/inventory" / program), *arguments]
    return {"command": command, "every": "1h", "run_env": {"set": {"PATH": os.environ["PATH"], **env}}}


class Agents:
    """A cluster, or a single agent. They have only the variables of `env`, and find no program on their PATH."""

    def __init__(self, inventory: Block, count: int, env: dict[str, str], task_settings: Block) -> None:
        self.task_settings = task_settings
        self.work = Path(tempfile.mkdtemp(dir=os.environ[WORK]))
        self.key = run(os.environ["QUORATE"], "keygen").strip()
        self.seeds = {f"a{number}": f"127.0.0.1:{8600 + number}" for number in range(count)}
        (self.work / "inputs").touch()
        log, env = Path(os.environ[WORK], "quorate.log"), {"PATH": str(self.work), **env}
        self.all = [
            Agent(
                os.environ["QUORATE"], home, self.config(home.name, inventory), f"unix://{home}/api", log=log, env=env
            )
            for home in map(self.work.joinpath, self.seeds)
        ]

    def running(self) -> list[Agent]:
        """The agents that the test has not stopped or killed."""
        return [agent for agent in self.all if agent.process.returncode is None]

    def stop(self) -> None:
        for agent in self.all:
            agent.process.terminate()
        for agent in self.all:
            agent.process.wait()

    def config(self, name: str, inventory: Block) -> Block:
        condition = {"services": {"inventory": "site", "names": ["web"]}}
        command = ["/bin/sh", "-c", f"(/bin/cat; echo) >> {self.work}/inputs"]
        cluster = membership(self.seeds[name], list(self.seeds.values()), encrypt=self.key, profile="calm")
        return (cluster if len(self.seeds) > 1 else {}) | {
            "data_dir": "data",
            "buffer_period": {"enabled": False},
            "inventory": {"site": inventory},
            "task": [{"name": "t", "command": command, "condition": condition} | self.task_settings],
        }

    def reload(self, inventory: Block) -> None:
        for agent in self.running():
            agent.configure(self.config(agent.name, inventory))
            agent.cli("reload")

    def restart(self) -> None:
        """Stops all agents, then starts all of them, including those that were killed."""
        self.stop()
        for agent in self.all:
            agent.start()

    def ask(self, command: str, *arguments: str) -> str:
        return attempt(*self.running()[-1].command(command, *arguments))[1]

    def runs(self) -> list[list[str]]:
        """The addresses and ports that each run had."""
        inputs = [json.loads(line) for line in (self.work / "inputs").read_text().split("\n")[:-1] if line]
        return [sorted(f"{it['address']}:{it['port']}" for it in one["services"].values()) for one in inputs]

    def task_gets(self, what: str, expected: list[str]) -> None:
        wait_until(what, lambda: self.runs()[-1:] == [expected], 120)

    def shows(self, what: str, words: str) -> None:
        wait_until(what, lambda: words in self.ask("inventory show", "site"), 120)

    def poll(self) -> Any:
        """The instances after a poll that succeeds."""
        wait_until("a poll succeeds", lambda: "Last answer" in self.ask("inventory refresh", "site"), 120)
        return json.loads(self.ask("inventory show", "-json", "site"))["instances"]

    def move_to(self, inventory: Block) -> None:
        """Replaces the block, and checks that this changes no field of any instance."""
        before = self.poll()
        self.reload(inventory)
        after = self.poll()
        check("examples/inventory" not in self.ask("status", "-json"), "the sample is no longer used")
        check(before == after, "the built-in form lists exactly what the sample listed", f"{before}\n{after}")

    def kill_leader(self) -> None:
        leader = json.loads(self.ask("inventory show", "-json", "site"))["answered_by"]
        self.all[int(leader[1:])].kill()
        self.shows("another agent is the leader and has polled", "Last answer")


@contextmanager
def agents(
    inventory: Block, count: int = 1, env: dict[str, str] | None = None, task_settings: Block | None = None
) -> Iterator[Agents]:
    started = Agents(inventory, count, env or {}, task_settings or {})
    yield started
    started.stop()


def poll_once(inventory: Block, **env: str) -> tuple[bool, str]:
    """Whether `config check` can poll this inventory, and what it says."""
    file = Path(os.environ[WORK], "check.json")
    file.write_text(json.dumps({"inventory": {"site": inventory}}))
    command = [os.environ["QUORATE"], "config", "check", "-json", "-poll-inventories", f"-config-file={file}"]
    return attempt("env", "-i", f"--chdir={file.parent}", *(f"{name}={it}" for name, it in env.items()), *command)


def fails(what: str, reason: str, *inventories: Block) -> None:
    for inventory in inventories:
        succeeded, said = poll_once(inventory)
        check(not succeeded and reason in said, f"`{next(iter(inventory))}` fails for {what}", said)
