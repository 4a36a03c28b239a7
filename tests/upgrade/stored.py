"""Checks that a program opens the data directories that the releases wrote, loses nothing, and runs nothing by itself.

    stored.py check PROGRAM [NAME...]
    stored.py record PROGRAM COMMIT [KIND...]      writes data/COMMIT-KIND.tar.xz; needs Terraform

The kinds are single, cluster, encrypted, alive (`leadership = "alive"`) and pinned-VERSION, and `store` for write_format_1.rs.

An archive has the data directories of a site, its keys and its module, and in site.json its configuration and all that the release showed
before it stopped. A task can return to the configuration files for only 24 hours, so an archive with such a task opens with libfaketime,
at the time of its recording. That needs a dynamically linked PROGRAM.
"""

from __future__ import annotations

import hashlib
import json
import platform
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import time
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

FAKETIME = Path(f"/usr/lib/{platform.machine()}-linux-gnu/faketime/libfaketime.so.1")

#: The instances that fail their checks after the task `kept` has applied them.
KEPT = ["web-1", "web-2", "web-3"]

#: The fields of site.json that older archives do not have.
OPTIONAL: dict[str, Any] = {
    "leadership": "quorum",
    "pin": None,
    "own_configuration": {},
    "keeps_instances": False,
    "left": None,
}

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


def watch(service: str) -> str:
    """The keys of a task that runs as soon as this service of the inventory changes."""
    return f'condition "services" {{ inventory = "site" names = ["{service}"] }}\nbuffer_period {{ enabled = false }}\n'


def overridden_task(agent: Agent) -> str:
    """The task `own`, whose arguments and variable names differ on each agent. It writes both to a file."""
    script = f"echo {agent.id} $(env | grep ^OWN_) >$HOME/own"
    return command_task("own", script, f'run_env {{ set = {{ OWN_{agent.id} = "set" }} }}')


def leaving_task(argument: str) -> str:
    """The task `left`, which has a guard."""
    return f'task {{\nname = "left"\ncommand = ["echo", "{argument}"]\nmax_change_percent = 50\n{watch("db")}}}\n'


def write_inventory(site: Site, **statuses: list[str]) -> None:
    """Gives each service one instance for each of its statuses."""
    instances = [
        {"id": f"{name}-{number}", "name": name, "address": f"10.0.0.{number}", "port": port, "status": status}
        for port, (name, of_service) in enumerate(statuses.items(), 8000)
        for number, status in enumerate(of_service, 1)
    ]
    (site.dir / "draft").write_text(json.dumps(instances))
    (site.dir / "draft").replace(site.dir / "inventory.json")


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
        # The history of 0.9.0 and earlier also showed a changed command's arguments.
        hidden = {"from", "to"} if before.get("name") == "command" else set()
        for key in sorted(before.keys() - NOT_STORED - hidden):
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
        self.has_revisions = site.leadership == "quorum"
        self.has_per_service = pin is None or pin >= 13
        #: The block of the task that has left the files, and the revisions that it had.
        self.left: dict[str, Any] | None = None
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
                module_task("planned", 'approval = "always"'),
                module_task("kept", watch("web") + "per_service = true") if self.has_per_service else "",
                'inventory "site" { command = ["cat", "../inventory.json"] }\n',
                'access { default = "read" }\n',
                serve_states(site) if site.leadership == "alive" else "",
            ]
        )
        for agent in site.agents if self.has_quorum else []:
            agent.configuration = overridden_task(agent)
        write_module(site, ("applied", "drifted", "planned", "kept"))
        write_inventory(site, web=["passing"] * 3, db=["passing"] * 3)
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
        if self.has_revisions:
            self.remove_a_task(leader)
        # All checks of `web` fail, so that no timer removes its instances, and `db` loses more than its guard allows.
        write_inventory(site, web=["critical"] * 3, db=["passing"])
        leader.expect("POST", "/v1/inventories/site/refresh")
        leader.wait_for_rest()
        if self.has_quorum:
            leader = self.delegate_a_run()
        self.verify(leader)
        return leader

    def remove_a_task(self, leader: Agent) -> None:
        """A task applies two revisions, is disabled, and leaves the files."""
        others = self.site.configuration
        for runs, argument in enumerate(("first", "second"), 1):
            self.site.reload(others + leaving_task(argument))
            until(f"the {argument} run of left", partial(has_succeeded, leader, "left", runs))
            leader.wait_for_rest()
        leader.expect("PATCH", "/v1/tasks/left", {"enabled": False})
        answers = shown(leader, ["/v1/tasks/left", "/v1/tasks/left/history"])
        require(len(answers["/v1/tasks/left/history"]["revisions"]) == 2, f"left has two revisions: {answers}")
        self.left = {"block": leaving_task("second"), "answers": answers}
        self.site.reload(others)
        until("left to be removed", lambda: leader.request("GET", "/v1/tasks/left").status == 404)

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
        if self.has_per_service:
            expected["kept"] = ["success"]
            require(kept(leader) == KEPT, f"the failing instances are kept: {kept(leader)}")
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
            return bool(drift.get("found"))

        for task in ("applied", "drifted", *(["kept"] if self.has_per_service else [])):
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
        if self.has_revisions:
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
            "own_configuration": {agent.id: agent.configuration for agent in site.agents if agent.configuration},
            "keeps_instances": self.has_per_service,
            "left": self.left,
            "recorded_at": int(time.time()),
        }

    def paths(self, leader: Agent) -> list[str]:
        """The requests that show everything."""
        paths = ["/v1/tasks", "/v1/status/tasks?include=events", "/v1/cluster/tasks", "/v1/runs?limit=1000"]
        paths += ["/v1/tokens", "/v1/tasks/planned/plan"]
        if self.has_revisions:
            paths += [f"/v1/tasks/{task}/history" for task in ("applied", "deployed")]
            paths += [f"/v1/runs/{leader.events(task)[0]['id']}/log" for task in ("often", "fails", "applied")]
        if self.has_quorum:
            paths += ["/v1/keyring", "/v1/cluster/state", "/v1/tasks/own/history"]
            for state in leader.get("/v1/cluster/state")["states"]:
                paths += [f"/v1/cluster/state/{state['task']}?version={it['version']}" for it in state["versions"]]
        return paths


def has_succeeded(agent: Agent, task: str, times: int) -> bool:
    return [event["success"] for event in agent.events(task)] == [True] * times


def kept(agent: Agent) -> list[str]:
    """The failing instances that the task `kept` keeps."""
    (task,) = (it for it in agent.get("/v1/cluster/tasks")["tasks"] if it["name"] == "kept")
    services = task.get("per_service", {}).get("kept_failing", [])
    return sorted(it["id"] for it in agent.get("/v1/tasks/kept/instances")["instances"] if it["service"] in services)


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
        for pattern in ("site.json", "inventory.json", "*.key", "module", "a?/data"):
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
    # What the release itself does not find in the archive was only in its memory.
    (archive,) = find_archives([f"{commit}-{kind}"])
    if problems := check(program, archive):
        archive.unlink()
        raise CheckError("\n".join([f"the release does not open {archive.name} whole:", *problems]))


def record_store(writer: Path, commit: str) -> None:
    """A commit without an agent: write_format_1.rs fills its store, and prints what an agent must show."""
    with Site(1) as site:
        site.configuration = command_task("often") + command_task("deleted") + command_task("disabled")
        done = run(writer, "write", "data", cwd=site.agents[0].dir, env={})
        save(site, f"{commit}-store", {"terraform": "", "events": [], **json.loads(done.stdout)})


def read_about(archive: Path) -> dict[str, Any]:
    """The site.json of an archive."""
    with tarfile.open(archive) as files:
        recorded = json.load(files.extractfile("site.json") or sys.exit(f"{archive} has no site.json"))
    return {**OPTIONAL, **recorded}


def unpack(archive: Path, site: Site) -> dict[str, Any]:
    """Fills an empty site from an archive, and returns its site.json. A pin that is too low is removed, as an operator would."""
    about = read_about(archive)
    shutil.unpack_archive(archive, site.dir)
    site.configuration, site.in_cluster, site.token = about["configuration"], about["cluster"], about["token"]
    site.leadership = about["leadership"]
    if about["pin"] and about["pin"] >= LOWEST_VERSION:
        site.in_cluster += f"\nversion = {about['pin']}"
    for agent in site.agents:
        agent.configuration = about["own_configuration"].get(agent.id, "")
    if about["left"]:
        set_clock(site, about["recorded_at"] + 60)
    link_module(site)
    pretend_terraform(site, about["terraform"])
    return about


@contextmanager
def unpacked(archive: Path) -> Iterator[tuple[Site, dict[str, Any]]]:
    """The stopped site of an archive, and its site.json."""
    with Site(read_about(archive)["agents"]) as site:
        yield site, unpack(archive, site)
        if "FAKETIME" in site.environment:
            # libfaketime leaves files in /dev/shm if its process is killed.
            site.stop()


def check(program: Path, archive: Path) -> list[str]:
    """Opens an archive, and again what the program has made of it. Returns the problems."""
    try:
        with unpacked(archive) as (site, about):
            for _ in range(2):
                leader = site.start(program)
                compare(leader, about)
                site.stop()
            leader = site.start(program)
            require(leader.run_task("often")["success"], "a new run succeeds")
            if about["left"]:
                check_return(site, about["left"])
            if about["own_configuration"]:
                check_overrides(site)
    except CheckError as failure:
        return str(failure).splitlines()
    return []


def check_return(site: Site, left: dict[str, Any]) -> None:
    """The task that left the files returns with its `enabled` flag, its revisions and its guard baseline."""
    site.reload(site.configuration + left["block"])
    leader = site.leader()
    until("left to return", lambda: leader.request("GET", "/v1/tasks/left").ok)
    if problems := list(differences(left["answers"], shown(leader, list(left["answers"])), "GET")):
        raise CheckError("\n".join(problems))
    leader.expect("PATCH", "/v1/tasks/left", {"enabled": True})

    def is_guarded() -> bool:
        require(not leader.events("left"), "left does not run")
        (task,) = (it for it in leader.get("/v1/cluster/tasks")["tasks"] if it["name"] == "left")
        return any(obstacle["name"] == "guard" for obstacle in task["obstacles"])

    until("the guard of left to trip", is_guarded)


def check_overrides(site: Site) -> None:
    """Two agents run the task `own` with their own values. The revision has the values of at most one."""
    for agent in site.agents[:2]:
        event = site.lead(agent).run_task("own")
        written = (site.dir / "own").read_text().split() if event["success"] else event
        require(written == [agent.id, f"OWN_{agent.id}=set"], f"{agent.id} runs with its overrides: {written}")


def set_clock(site: Site, start: int) -> None:
    """Makes the wall clock of the agents continue from this Unix time."""
    require(FAKETIME.exists(), f"{FAKETIME} exists (install the package faketime)")
    offset = f"{start - int(time.time()):+}"
    site.environment |= {"LD_PRELOAD": str(FAKETIME), "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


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
    if about["keeps_instances"]:
        until("the inventory to be polled", lambda: leader.get("/v1/tasks/kept/instances")["complete"])
    leader.wait_for_rest()
    problems = list(differences(about["answers"], shown(leader, list(about["answers"])), "GET"))
    events = {run["id"] for run in leader.get("/v1/runs?task=often&limit=100")["runs"]}
    problems += [f"the event {event} is lost" for event in about["events"] if event not in events]
    if about["keeps_instances"] and kept(leader) != KEPT:
        problems.append(f"the kept instances are {kept(leader)}")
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
