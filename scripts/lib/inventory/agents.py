"""Agents with one inventory, `site`, and one task that stores the instances of `web`."""

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from lib.isolated import REPO, WORK, attempt, check, run, wait_until

Block = dict[str, Any]


def sample(program: str, *arguments: str, **env: str) -> Block:
    """The block for a program of examples/inventory."""
    command = [str(REPO / "examples/inventory" / program), *arguments]
    return {"command": command, "every": "1h", "run_env": {"set": {"PATH": os.environ["PATH"], **env}}}


class Agents:
    """A cluster, or a single agent. They have only the variables of `env`, and find no program on their PATH."""

    def __init__(self, inventory: Block, count: int, env: dict[str, str]) -> None:
        self.work = Path(tempfile.mkdtemp(dir=os.environ[WORK]))
        self.count = count
        self.key = run(os.environ["QUORATE"], "keygen").strip()
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        (self.work / "inputs").touch()
        self.env = {"PATH": str(self.work), **env}
        self.files = [self.configure(number, inventory) for number in range(count)]
        self.start()

    def start(self) -> None:
        for number, file in enumerate(self.files):
            words = [os.environ["QUORATE"], "start", f"-config-file={file}"]
            with Path(os.environ[WORK], "quorate.log").open("ab") as log:
                self.processes[number] = subprocess.Popen(words, cwd=self.work, stderr=log, env=self.env)

    def stop(self) -> None:
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            process.wait()

    def configure(self, number: int, inventory: Block) -> Path:
        condition = {"services": {"inventory": "site", "names": ["web"]}}
        command = ["/bin/sh", "-c", f"(/bin/cat; echo) >> {self.work}/inputs"]
        config: Block = {
            "id": f"a{number}",
            "http_addr": f"unix://{self.work}/api{number}",
            "data_dir": f"data{number}",
            "buffer_period": {"enabled": False},
            "inventory": {"site": inventory},
            "task": [{"name": "t", "command": command, "condition": condition}],
        }
        if self.count > 1:
            join = [f"127.0.0.1:{8600 + other}" for other in range(self.count)]
            gossip = {"bind": join[number], "join": join, "expect": self.count, "encrypt": self.key, "profile": "calm"}
            config["high_availability"] = {"cluster": {"gossip": gossip}}
        file = self.work / f"agent{number}.json"
        file.write_text(json.dumps(config))
        return file

    def reload(self, inventory: Block) -> None:
        for number in self.processes:
            self.configure(number, inventory)
            run(os.environ["QUORATE"], "reload", f"-http-addr=unix://{self.work}/api{number}")

    def restart(self) -> None:
        """Stops all agents, then starts all of them, including those that were killed."""
        self.stop()
        self.start()

    def ask(self, command: str, *arguments: str) -> str:
        address = f"-http-addr=unix://{self.work}/api{max(self.processes)}"
        return attempt(os.environ["QUORATE"], *command.split(), address, *arguments)[1]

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
        self.configure(0, inventory)
        said = self.ask("reload")
        after = self.poll()
        check("examples/inventory" not in self.ask("status", "-json"), "the sample is no longer used", said)
        check(before == after, "the built-in form lists exactly what the sample listed", f"{before}\n{after}")

    def kill_leader(self) -> None:
        leader = json.loads(self.ask("inventory show", "-json", "site"))["answered_by"]
        self.processes.pop(int(leader[1:])).kill()
        self.shows("another agent is the leader and has polled", "Last answer")


@contextmanager
def agents(inventory: Block, count: int = 1, env: dict[str, str] | None = None) -> Iterator[Agents]:
    started = Agents(inventory, count, env or {})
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
