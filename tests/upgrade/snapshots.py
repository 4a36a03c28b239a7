"""Checks snapshots with what the ordinary tests cannot afford.

snapshots.py releases PROGRAM [NAME...]   restores each data directory that a release wrote, and compares what the API shows
snapshots.py large PROGRAM [MIB]          saves and restores 1024 MiB through a follower; prints times and memory
"""

from __future__ import annotations

import base64
import hashlib
import json
import random
import resource
import shutil
import sys
import time
from pathlib import Path
from typing import Any

import agents
from agents import Agent, CheckError, Site, require, terraform_state
from stored import differences, find_archives, holds, shown, unpacked

#: The size of each version of a state in the large check.
STATE_MIB = 8
#: A process that needs more has a large part of the snapshot in memory.
MEMORY_MAX_MIB = 300


def snapshot(agent: Agent, *words: str) -> Any:
    done = agent.command("snapshot", *words, "-json")
    if done.returncode != 0:
        raise CheckError(f"snapshot {words[0]}: {done.stderr}")
    return json.loads(done.stdout)


def files(directory: Path) -> dict[Path, str]:
    return {path: hashlib.sha256(path.read_bytes()).hexdigest() for path in directory.rglob("*") if path.is_file()}


def found_again(site: Site, program: Path) -> Agent:
    """Starts a new cluster in place of the stopped one."""
    for agent in site.agents:
        shutil.rmtree(agent.dir / "data")
    return site.start(program)


def restore_release(program: Path, archive: Path) -> None:
    with unpacked(archive) as (site, about):
        survivor, saved = site.agents[-1], str(site.dir / "saved")
        survivor.program = program
        before = files(survivor.dir)
        snapshot(survivor, "save", "-data-dir", "data", saved)
        if files(survivor.dir) != before:
            raise CheckError("the directory has changed")
        # A restore needs a quorum, and the new cluster has no tokens yet.
        site.leadership, site.token = "quorum", ""
        for agent in site.agents:
            shutil.rmtree(agent.dir / "data")
            agent.start(program, flags=("-paused",))
        socket = ["-http-addr", "unix://data/admin.sock"] if about["token"] else []
        survivor.command("ready", "-wait", "1m", *socket)
        snapshot(survivor, "restore", "-auto-approve", *socket, saved)
        site.token = about["token"]
        stored = {path: answer for path, answer in about["answers"].items() if path != "/v1/keyring"}
        leader = site.leader()
        leader.wait_for_members()
        if problems := list(differences(stored, shown(leader, list(stored)), "GET")):
            raise CheckError("\n".join(problems))
        # A hold can also come from a follower's report of its files, or from the first run.
        leader.expect("POST", "/v1/cluster/resume")
        require(leader.run_task("often")["success"], "a new run succeeds")
        leader.wait_for_rest()
        require(not holds(leader), f"no task has a hold or a warning: {holds(leader)}")
    print(f"ok: {archive.name}", flush=True)


def peak_mib(agent: Agent) -> int:
    status = Path(f"/proc/{agent.server and agent.server.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) // 1024


def measured(site: Site, what: str, *words: str) -> None:
    """Runs a command against a follower. Only a restore may end the leadership, and only at its end."""
    leader, begun = site.leader(), time.monotonic()
    lines = len(leader.log())
    snapshot(next(agent for agent in site.agents if agent is not leader), what, *words)
    memory = [resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss // 1024, *map(peak_mib, site.agents)]
    print(
        f"{what}: {time.monotonic() - begun:.0f} s; MiB of ended processes and of each agent at most: {memory}",
        flush=True,
    )
    ends = [line for line in leader.log()[lines:] if line["message"] == "leadership lost"]
    if len(ends) != (what == "restore") or any(line["reason"] != "a snapshot is restored" for line in ends):
        raise CheckError(f"the lease ended: {ends}")
    if max(memory) > MEMORY_MAX_MIB:
        raise CheckError(f"a process needed more than {MEMORY_MAX_MIB} MiB")


def large_state(serial: int) -> dict[str, Any]:
    """A state that compression does not bring below its size."""
    text = base64.b64encode(random.Random(serial).randbytes(STATE_MIB << 20)).decode()
    return {**terraform_state(serial), "outputs": {"text": {"type": "string", "value": text}}}


def large(program: Path, mib: int) -> None:
    agents.PATIENCE = 1800
    with Site(3) as site:
        leader, saved = site.start(program), site.dir / "saved"
        newest = {}
        for number in range(mib // STATE_MIB):
            path = f"/v1/cluster/state/task-{number // 10}"
            leader.expect("PUT", path, large_state(number))
            newest[path] = number
        measured(site, "save", str(saved))
        print(f"the file has {saved.stat().st_size >> 20} MiB")
        site.stop()
        found_again(site, program)
        measured(site, "restore", "-auto-approve", str(saved))
        for path, number in newest.items():
            if site.leader().get(path) != large_state(number):
                raise CheckError(f"{path} differs")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["releases", given, *names]:
            for found in find_archives(names):
                restore_release(Path(given).resolve(), found)
        case ["large", given, *size]:
            large(Path(given).resolve(), int(size[0]) if size else 1024)
        case _:
            sys.exit(__doc__)
