"""Tests with more inventories than Nomad's per-client connection limit."""

import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

from lib.harness import Agent, Block
from lib.isolated import attempt, check, run, wait_until
from lib.nomad import api, run_idle_job

NAMES = [f"i{number}" for number in range(110)]
# The agent's budget is 48. The rest allows for connections that are being replaced.
CONNECTIONS_MAX = 80


def deploy(tag: str) -> None:
    run_idle_job("many", "east", {8201: [{"Name": f"s{number}", "Tags": [tag]} for number in range(10)]})


def server_connections() -> int:
    """The connections that Nomad holds, including those that the agent has abandoned."""
    return len(run("ss", "-Htn", "state", "established", "state", "close-wait", "sport = :4646").splitlines())


def config(home: Path, every: str) -> Block:
    nomad = {"address": os.environ["NOMAD_ADDR"], "token": os.environ["NOMAD_TOKEN"]}
    tasks = [
        {"name": it, "command": ["tee", f"{home}/{it}"], "condition": {"services": {"inventory": it, "names": ["s0"]}}}
        for it in NAMES
    ]
    return {
        "buffer_period": {"enabled": False},
        "inventory": {name: {"nomad": nomad, "every": every, "timeout": "2m"} for name in NAMES},
        "task": tasks,
    }


def test(work: Path, client: subprocess.Popen[bytes]) -> None:
    home = work / "many"
    counts = []

    def wait_and_count(what: str, condition: Callable[[], bool]) -> None:
        def step() -> bool:
            counts.append(server_connections())
            return counts[-1] > CONNECTIONS_MAX or condition()

        wait_until(what, step)
        check(max(counts) <= CONNECTIONS_MAX, f"Nomad stays within the budget, with {max(counts)} connections")

    def all_have(tag: str) -> bool:
        return all(tag in (home / name).read_text() for name in NAMES)

    def all_warn() -> bool:
        return all("no response from" in attempt(*agent.command("inventory show", name))[1] for name in NAMES)

    deploy("first-tag")
    agent = Agent(os.environ["QUORATE"], home, config(home, "1h"), f"unix://{home}/api")
    wait_and_count(f"each of {len(NAMES)} inventories reaches its task", lambda: all_have("first-tag"))
    deploy("second-tag")
    wait_and_count("each sees a change without a poll", lambda: all_have("second-tag"))
    client.send_signal(signal.SIGSTOP)
    agent.configure(config(home, "2h"))
    agent.cli("reload")
    wait_and_count("each polls after a reload, while the Nomad client hangs", all_warn)
    client.send_signal(signal.SIGCONT)
    check("Too many concurrent" not in (work / "nomad.log").read_text(), "Nomad refused no connection")
    agent.stop()
    api("job/many", method="DELETE")
    wait_until("the job has stopped", lambda: not api("service/s0"))
