"""Checks that a program opens the data directories that the releases wrote, loses nothing, and runs nothing by itself.

    stored.py check PROGRAM [NAME...]
    stored.py record PROGRAM COMMIT [KIND...]      writes data/COMMIT-KIND.tar.xz; needs Terraform

The kinds are single, cluster, encrypted, alive (`leadership = "alive"`) and pinned-VERSION, and `store` for write_format_1.rs.

An archive has the data directories of a site, its keys and its module, and in site.json its configuration and all that the release showed
before it stopped.
"""

from __future__ import annotations

import hashlib
import json
import re
import shutil
import signal
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from agents import (
    HERE,
    LOWEST_VERSION,
    PREFIX,
    Agent,
    CheckError,
    Site,
    api_task,
    command_task,
    new_key,
    require,
    run,
    terraform_state,
    until,
)
from servers import serve_states

ARCHIVES = HERE / "data"

KINDS = ["single", "cluster", "encrypted", "alive", f"pinned-{LOWEST_VERSION}"]

#: Fields of answers that describe the request, or the agents of the moment.
NOT_STORED = {"request_id", "answered_by", "observed_by", "members"}

MODULE = """\
variable "services" { type = any }
variable "size" { type = number }
variable "zones" { type = list(string) }

resource "terraform_data" "text" {
  input = [for zone in var.zones : format("%${var.size}s", zone)]
}
"""

#: The fingerprint of a run includes the path of its module. This path is the same wherever the site is.
MODULE_PATH = "/proc/self/cwd/module"


def module_task(name: str, more: str = "") -> str:
    return f"""
task {{
  name        = "{name}"
  description = "a module"
  module      = "{MODULE_PATH}"
  variables   = {{ size = "1500" zones = "[\\"east\\", \\"west\\"]" }}
  {more}
}}
"""


def link_module(site: Site, tasks: tuple[str, ...] = ()) -> None:
    """Makes MODULE_PATH valid for the agents, and for Terraform in the directories of these tasks."""
    for agent in site.agents:
        for place in [agent.dir, *(agent.dir / "sync-tasks" / task for task in tasks)]:
            place.mkdir(parents=True, exist_ok=True)
            (place / "module").symlink_to(site.dir / "module")


def write_module(site: Site, tasks: tuple[str, ...]) -> None:
    (site.dir / "module").mkdir()
    (site.dir / "module/main.tf").write_text(MODULE)
    link_module(site, tasks)


def shown(agent: Agent, paths: list[str]) -> dict[str, Any]:
    """The answers to these requests, without the place of the site."""

    def portable(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: portable(inner) for key, inner in value.items()}
        if isinstance(value, list):
            return [portable(inner) for inner in value]
        if isinstance(value, str):
            # Times are stored in microseconds.
            return re.sub(rf"^/.*/{PREFIX}\w+|(?<=:\d\d\.\d{{6}})\d+", "", value)
        return value

    answers: dict[str, Any] = {}
    for path in paths:
        answer = agent.expect("GET", path)
        if "?version=" in path or path.endswith("/log"):
            answers[path] = hashlib.sha256(answer.body).hexdigest()
        elif path == "/v1/cluster/tasks":
            # The other fields describe the moment.
            answers[path] = {task["name"]: portable(task.get("drift")) for task in answer.json()["tasks"]}
        else:
            answers[path] = portable(answer.json())
    return answers


def differences(before: Any, now: Any, at: str) -> Iterator[str]:
    """What is lost or changed. New fields are fine."""
    if isinstance(before, dict) and isinstance(now, dict):
        for key in sorted(before.keys() - NOT_STORED):
            yield from differences(before[key], now.get(key, "(absent)"), f"{at} {key}")
    elif isinstance(before, list) and isinstance(now, list) and len(before) == len(now):
        for number, pair in enumerate(zip(before, now, strict=True)):
            yield from differences(*pair, f"{at}[{number}]")
    elif before != now:
        yield f"{at} was {json.dumps(before)[:300]}, is {json.dumps(now)[:300]}"


class Recording:
    """Lets a release store a bit of everything that it can."""

    def __init__(self, site: Site, program: Path, pin: int | None) -> None:
        self.site = site
        self.program = program
        self.pin = pin
        self.is_cluster = len(site.agents) > 1
        self.has_quorum = self.is_cluster and site.leadership == "quorum"
        self.has_plans = pin is None or pin >= 5
        self.has_delegation = self.has_quorum and self.has_plans
        self.has_deployments = site.leadership == "quorum" and (pin is None or pin >= 7)
        #: The ids of all events of the task `often`, which has more of them than a status shows.
        self.older_events: list[str] = []

    def fill(self) -> Agent:
        site = self.site
        # Each command has a schedule. Any other would run after a reboot, which ties the archive to one machine.
        site.configuration = "".join(
            [
                command_task("often", "echo fine"),
                command_task("fails", "echo broken >&2; exit 3"),
                command_task("late", "sleep 60", 'timeout = "1s"'),
                command_task("held", "if rm $HOME/hold 2>/dev/null; then sleep 60; fi"),
                command_task("sees", more='module_input "members" {}'),
                command_task("disabled"),
                command_task("enabled", more="enabled = false"),
                command_task("deleted"),
                module_task("applied"),
                module_task("drifted", 'drift { every = "10s" }'),
                module_task("planned", 'approval = "always"') if self.has_plans else "",
                'access { default = "read" }\n',
                serve_states(site) if site.leadership == "alive" else "",
            ]
        )
        write_module(site, ("applied", "drifted", "planned"))
        # Without a quorum, agents that start together would interrupt each other's runs.
        is_paused = site.leadership == "alive"
        leader = site.start(self.program, ("-paused",) if is_paused else ())
        leader.bootstrap()
        if is_paused:
            leader.expect("POST", "/v1/cluster/resume")
        leader.wait_for_members()
        self.use_modules(leader)
        leader = self.cut_runs_short(leader)
        self.add_secrets(leader)
        self.change_tasks(leader)
        for task in ("fails", "late", "made"):
            leader.run_task(task)
        # Enough for every register of a history in the formats before cluster version 7.
        self.older_events = [leader.run_task("often")["id"] for _ in range(95)]
        if self.has_quorum:
            # Values above 2 KiB are files of their own.
            for serial, size in enumerate((10, 3_000, 100_000), 1):
                leader.expect("PUT", "/v1/cluster/state/made", terraform_state(serial, size))
        leader.wait_for_rest()
        if self.has_delegation:
            leader = self.delegate_a_run()
        self.verify(leader)
        return leader

    def delegate_a_run(self) -> Agent:
        """Restarts the site with delegation, and lets a follower execute a run. Returns the leader."""
        site = self.site
        site.stop()
        site.in_cluster += '\nexecutors = "members"'
        leader = site.start(self.program)
        leader.wait_for_members()
        leader.wait_for_rest()
        require(leader.command("drain").returncode == 0, "the leader is drained")
        leader.run_task("enabled")
        require(leader.command("drain", "-off").returncode == 0, "the drain is undone")
        executor = leader.get("/v1/runs?task=enabled")["runs"][0]["agent"]
        require(executor != leader.id, "a follower executed the run")
        leader.wait_for_rest()
        return leader

    def verify(self, leader: Agent) -> None:
        """Rejects a recording in which a busy machine has caused another outcome, run or version."""
        expected = {
            "applied": ["success"],
            "fails": ["failure"],
            "late": ["timed-out"],
            "held": ["interrupted", "success", "cancelled"],
            "made": ["success"],
            "sees": ["success"] * 2,
            "often": ["success"] * len(self.older_events),
        }
        for task, outcomes in expected.items():
            runs = leader.get(f"/v1/runs?task={task}&limit=100")["runs"]
            found = [run["outcome"] for run in reversed(runs) if run["trigger"] != "terraform"]
            require(found == outcomes, f"the runs of {task} are {outcomes}: {runs}")
        require(not holds(leader), f"no task has a hold or a warning: {holds(leader)}")
        for agent in self.site.agents:
            known = agent.cluster_version()
            require(known["version"] == (self.pin or known["newest"]), f"{agent.id} has the intended version: {known}")

    def use_modules(self, leader: Agent) -> None:
        """Stores applies with their resources, manual Terraform runs, and a drift check that found a resource."""

        def terraform(task: str, *words: str) -> None:
            done = leader.command("task", "terraform", task, "--", *words)
            require(done.returncode == 0, f"terraform {words[0]} succeeds: {done}")

        def has_drifted() -> bool:
            drift = shown(leader, ["/v1/cluster/tasks"])["/v1/cluster/tasks"]["drifted"] or {}
            # Without a quorum, 0.8.0 records the check, but not the tainted resource.
            return bool(drift.get("checked" if self.site.leadership == "alive" else "found"))

        for task in ("applied", "drifted"):
            until(f"the run of {task}", partial(leader.events, task))
        leader.wait_for_rest()
        terraform("applied", "state", "list")
        terraform("drifted", "taint", "module.drifted.terraform_data.text")
        until("the drift check", has_drifted)
        leader.expect("PATCH", "/v1/tasks/drifted", {"enabled": False})

    def change_tasks(self, leader: Agent) -> None:
        leader.expect("POST", "/v1/tasks", api_task("made", description="Zürich, 東京 " * 200))
        for name in ("made-disabled", "made-deleted"):
            leader.expect("POST", "/v1/tasks", api_task(name))
        if self.has_deployments:
            leader.expect("POST", "/v1/tasks", api_task("deployed"))
            leader.expect("POST", "/v1/tasks/deployed/deploy", api_task("deployed", command=["echo", "second"]))
        for name, enabled in (("disabled", False), ("made-disabled", False), ("enabled", True)):
            leader.expect("PATCH", f"/v1/tasks/{name}", {"enabled": enabled})
        for name in ("deleted", "made-deleted"):
            leader.expect("DELETE", f"/v1/tasks/{name}")

    def cut_runs_short(self, leader: Agent) -> Agent:
        """One run is interrupted by the death of its leader, and one is cancelled. Returns the next leader."""

        def hold() -> None:
            leader.wait_for_rest()
            (self.site.dir / "hold").touch()
            leader.expect("POST", "/v1/tasks/held/run")
            until("the run to begin", lambda: not (self.site.dir / "hold").exists())

        leader.run_task("sees")
        hold()
        leader.stop(signal.SIGKILL)
        if self.is_cluster:
            # With a member less, this run has changed inputs.
            successor = self.site.leader()
            until("the member to be down", lambda: leader.id not in successor.alive_members())
            successor.run_task("sees")
            successor.wait_for_rest()
        leader.start(self.program)
        leader = self.site.leader()
        leader.wait_for_members()
        if not self.is_cluster:
            leader.run_task("sees")
        until("the run after the interrupted one", lambda: len(leader.events("held")) == 2)
        hold()
        leader.expect("POST", "/v1/tasks/held/cancel")
        return leader

    def add_secrets(self, leader: Agent) -> None:
        leader.expect("POST", "/v1/tokens", {"description": "some", "role": "operate", "tasks": ["made*"]})
        revoked = leader.expect("POST", "/v1/tokens", {"description": "revoked", "role": "read"}).json()
        leader.expect("DELETE", f"/v1/tokens/{revoked['token']['accessor']}")
        if self.has_quorum:
            key = new_key()
            for step in ("install", "use"):
                leader.expect("POST", f"/v1/keyring/{step}", {"key": key})

    def forget_deletions(self, leader: Agent) -> None:
        """Deletes tasks until the cluster forgets their keys, which gives the store format 3."""
        most = 0
        for number in range(2_000):
            leader.expect("POST", "/v1/tasks", api_task(f"t{number}"))
            leader.expect("DELETE", f"/v1/tasks/t{number}")
            found = re.search(rb'quorate_store_keys{state="deleted"} (\d+)', leader.expect("GET", "/metrics").body)
            deleted = int(found[1]) if found else 0
            if deleted < most / 2:
                return
            most = max(most, deleted)
        raise CheckError("no deletion was forgotten")

    def about(self, leader: Agent) -> dict[str, Any]:
        """What `compare` expects of the site after an upgrade."""
        site = self.site
        terraform = run(Path("terraform"), "version", "-json", cwd=site.dir, env=site.environment)
        answers = shown(leader, self.paths(leader))
        if site.leadership == "alive":
            # Only the agent that ran a task has its log.
            for event in answers["/v1/runs?limit=1000"]["runs"]:
                del event["log"]
        return {
            "leadership": site.leadership,
            "pin": self.pin,
            "terraform": json.loads(terraform.stdout)["terraform_version"],
            "epoch": leader.get("/v1/cluster")["epoch"],
            "events": self.older_events,
            "answers": answers,
        }

    def paths(self, leader: Agent) -> list[str]:
        """The requests that show everything."""
        paths = ["/v1/tasks", "/v1/status/tasks?include=events", "/v1/cluster/tasks", "/v1/runs?limit=1000"]
        paths += ["/v1/tokens"]
        paths += ["/v1/tasks/planned/plan"] if self.has_plans else []
        paths += [f"/v1/tasks/{task}/history" for task in ("applied", "deployed") if self.has_deployments]
        if self.site.leadership == "quorum":
            paths += [f"/v1/runs/{leader.events(task)[0]['id']}/log" for task in ("often", "fails", "applied")]
        if self.has_quorum:
            paths += ["/v1/keyring", "/v1/cluster/state"]
            for state in leader.get("/v1/cluster/state")["states"]:
                paths += [f"/v1/cluster/state/{state['task']}?version={it['version']}" for it in state["versions"]]
        return paths


def holds(agent: Agent) -> dict[str, Any]:
    """The holds and warnings of each task that has any."""
    return {task["name"]: task["holds"] for task in agent.get("/v1/cluster/tasks")["tasks"] if task.get("holds")}


def save(site: Site, name: str, about: dict[str, Any]) -> None:
    about = {"agents": len(site.agents), "configuration": site.configuration, "cluster": site.in_cluster, **about}
    (site.dir / "site.json").write_text(json.dumps({**about, "token": site.token}, indent=1))

    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = 0, 0, "", "", 0
        return entry

    with tarfile.open(ARCHIVES / f"{name}.tar.xz", "w:xz") as archive:
        for pattern in ("site.json", "*.key", "module", "a?/data"):
            for path in sorted(site.dir.glob(pattern)):
                archive.add(path, path.relative_to(site.dir), filter=anonymous)


def record(program: Path, commit: str, kind: str) -> None:
    pin = int(kind.removeprefix("pinned-")) if kind.startswith("pinned-") else None
    require(pin or kind in KINDS, f"{kind} is a kind of archive")
    with Site(1 if kind == "single" else 3) as site:
        if kind == "encrypted":
            site.write_key("stored.key")
            site.in_cluster = 'at_rest { key_file = "../stored.key" }'
        elif kind == "alive":
            site.leadership = "alive"
        # The archive's site starts without the pin, and without the delegation that the recording turns on.
        settings = site.in_cluster
        site.in_cluster += f"\nversion = {pin}" if pin else ""
        recording = Recording(site, program, pin)
        leader = recording.fill()
        if kind == "cluster":
            recording.forget_deletions(leader)
        about = {"cluster": settings, **recording.about(leader)}
        site.stop()
        require(not pin or all(agent.stored_version() == pin for agent in site.agents), f"version {pin} is stored")
        save(site, f"{commit}-{kind}", about)


def record_store(writer: Path, commit: str) -> None:
    """A commit without an agent: write_format_1.rs fills its store, and prints what an agent must show."""
    with Site(1) as site:
        site.configuration = command_task("often") + command_task("deleted") + command_task("disabled")
        done = run(writer, "write", "data", cwd=site.agents[0].dir, env={})
        save(site, f"{commit}-store", {"terraform": "", "events": [], **json.loads(done.stdout)})


@contextmanager
def unpacked(archive: Path) -> Iterator[tuple[Site, dict[str, Any]]]:
    """The stopped site of an archive, and its site.json. A pin that is too low is removed, as an operator would."""
    with tarfile.open(archive) as files:
        recorded = json.load(files.extractfile("site.json") or sys.exit(f"{archive} has no site.json"))
    about = {"leadership": "quorum", "pin": None, **recorded}
    with Site(about["agents"]) as site:
        shutil.unpack_archive(archive, site.dir)
        site.configuration, site.in_cluster, site.token = about["configuration"], about["cluster"], about["token"]
        site.leadership = about["leadership"]
        if about["pin"] and about["pin"] >= LOWEST_VERSION:
            site.in_cluster += f"\nversion = {about['pin']}"
        link_module(site)
        pretend_terraform(site, about["terraform"])
        yield site, about


def check(program: Path, archive: Path) -> list[str]:
    """Opens an archive, and again what the program has made of it. Returns the problems."""
    try:
        with unpacked(archive) as (site, about):
            for _ in range(2):
                leader = site.start(program)
                compare(leader, about)
                site.stop()
            if not site.start(program).run_task("often")["success"]:
                raise CheckError("a new run fails")
    except CheckError as failure:
        return str(failure).splitlines()
    return []


def pretend_terraform(site: Site, version: str) -> None:
    """The fingerprint of a run includes the version of Terraform. Nothing must run, so all other calls fail."""
    program = site.dir / "bin/terraform"
    program.parent.mkdir()
    draft = site.dir / "draft"
    draft.write_text(f"""#!/bin/sh\n[ "$1" = version ] && echo '{json.dumps({"terraform_version": version})}'\n""")
    # A file that this process writes cannot be started (ETXTBSY) while a new child of another thread has it open.
    subprocess.run(["cp", draft, program], check=True)
    program.chmod(0o755)
    site.environment["PATH"] = f"{program.parent}:{site.environment['PATH']}"


def compare(leader: Agent, about: dict[str, Any]) -> None:
    leader.wait_for_members()
    leader.wait_for_rest()
    problems = list(differences(about["answers"], shown(leader, list(about["answers"])), "GET"))
    kept = {run["id"] for run in leader.get("/v1/runs?task=often&limit=100")["runs"]}
    problems += [f"the event {event} is lost" for event in about["events"] if event not in kept]
    if leader.get("/v1/cluster")["epoch"] <= about["epoch"]:
        problems.append(f"the epoch is not above {about['epoch']}")
    problems += [f"{task} has {found}" for task, found in holds(leader).items()]
    version, pin = leader.cluster_version()["version"], about["pin"] or 0
    if version < LOWEST_VERSION or (pin >= LOWEST_VERSION and version != pin):
        problems.append(f"the cluster version is {version}")
    if problems:
        raise CheckError("\n".join(problems))


def find_archives(names: list[str]) -> list[Path]:
    """The archives with these names, or all of them."""
    return [ARCHIVES / f"{name}.tar.xz" for name in names] or sorted(ARCHIVES.glob("*.tar.xz"))


def check_all(program: Path, names: list[str]) -> None:
    archives = find_archives(names)
    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda archive: check(program, archive), archives))
    for archive, problems in zip(archives, results, strict=True):
        print(f"{'FAILED' if problems else 'ok'}: {archive.name}", *problems, sep="\n    ")
    if any(results) or not results:
        sys.exit(1)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["check", path, *chosen]:
            check_all(Path(path).resolve(), chosen)
        case ["record", path, release, "store"]:
            record_store(Path(path).resolve(), release)
        case ["record", path, release, *chosen]:
            for chosen_kind in chosen or KINDS:
                record(Path(path).resolve(), release, chosen_kind)
        case _:
            sys.exit(__doc__)
