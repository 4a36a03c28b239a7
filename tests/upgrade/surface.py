"""Checks that a program offers everything that the user docs of the recorded release show.

    surface.py check PROGRAM
    surface.py record PROGRAM COMMIT     replaces the record with surface/COMMIT.txt

All facts come from the program itself, or from a file that a unit test compares with its code. New facts are always fine. A fact that is given
up on purpose has a line in surface/exceptions.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import facts
from agents import (
    HERE,
    NEVER,
    Agent,
    CheckError,
    Site,
    api_task,
    command_task,
    new_key,
    run,
    terraform_state,
    until,
)
from facts import Fact

RECORDS = HERE / "surface"

#: Blocks that need a label, with the labels to look at.
LABELLED = {
    "by_certificate": ["name"],
    "condition": ["catalog-services", "consul-kv", "members", "schedule", "services"],
    "driver": ["terraform"],
    "inventory": ["name"],
    "module_input": ["consul-kv", "services"],
    "notify": ["name"],
    "source_input": ["consul-kv", "services"],
    "storage": ["consul"],
    "target": ["name"],
    "window": ["name"],
    "witness": ["consul"],
}

#: A key that is similar to no known one.
UNKNOWN = "q" * 12

TASK = 'task { name = "t" command = ["true"] }\n'


def with_gossip(text: str) -> str:
    return f'high_availability {{ cluster {{ gossip {{ bind = "HOST:11501" expect = 1 {text} }} }} }}\n'


#: Configurations whose exit code and summary count.
CONFIGURATIONS = {
    "single": TASK,
    "open-api": 'http_addr = "0.0.0.0:11499"\n',
    "missing-program": 'task { name = "t" command = ["/not/installed/yet"] }\n',
    "shared-auto-commit": 'terraform_provider "panos" { auto_commit = true }\n'
    'task { name = "a" module = "org/a/panos" providers = ["panos"] }\n'
    'task { name = "b" module = "org/b/panos" providers = ["panos"] }\n',
    "unknown-key": "colour = 1\n",
    **{name: with_gossip(f'profile = "{name}"') for name in ("local", "lan", "calm", "wan")},
    **{
        f"{timer}-{value}": with_gossip(f'timing {{ {timer} = "{value}" }}')
        for timer, value in (("renew", "250ms"), ("retry", "250ms"), ("start_margin", "300ms"), ("grant", "1s"))
    },
}

#: Requests in their order. A task rests before the next change.
REQUESTS: list[tuple[str, object]] = [
    ("POST /v1/tasks", api_task("made")),
    ("POST /v1/tasks (again)", api_task("made")),
    ("POST /v1/tasks (empty)", {"task": {}}),
    ("POST /v1/tasks?run=now", api_task("tried")),
    ("POST /v1/tasks?run=inspect", api_task("inspected")),
    ("POST /v1/tasks/made/run", None),
    ("POST /v1/tasks/absent/run", None),
    ("POST /v1/tasks/made/cancel", None),
    ("PATCH /v1/tasks/made (disable)", {"enabled": False}),
    ("PATCH /v1/tasks/made?run=inspect", {"enabled": True}),
    ("PATCH /v1/tasks/made?run=now", {"enabled": True}),
    ("PATCH /v1/tasks/made (empty)", {}),
    ("PATCH /v1/tasks/absent", {"enabled": True}),
    ("PUT /v1/tasks/made", {}),
    ("DELETE /v1/tasks/tried", None),
    ("DELETE /v1/tasks/absent", None),
    ("PUT /v1/cluster/state/made", terraform_state(1)),
    ("PUT /v1/cluster/state/early", terraform_state(1)),
    ("POST /v1/cluster/state/made/restore?version=1", None),
    ("POST /v1/cluster/state/made/restore?version=99", None),
    ("POST /v1/cluster/state/made/dismiss", None),
    ("POST /v1/cluster/reload", None),
    ("POST /v1/tokens", {"role": "read", "description": "reader"}),
    ("POST /v1/keyring/install", {"key": new_key()}),
]

READS = """
    /leader /livez /livez?verbose /readyz /readyz?verbose /metrics /ui/ /absent /status/cluster /v1/health /v1/status /v1/status/cluster
    /v1/status/tasks/ /v1/status/tasks?include=events /v1/status/tasks?status=other /v1/status/tasks/absent /v1/cluster /v1/cluster?full=true
    /v1/cluster/tasks /v1/cluster/executors /v1/cluster/state /v1/cluster/state/made /v1/cluster/state/made/history
    /v1/cluster/state/absent /v1/tasks /v1/tasks/ /v1/tasks/made /v1/tasks/absent /v1/tasks/sees/inputs /v1/runs
    /v1/events?format=json /v1/keyring /v1/tokens /v1/tokens/self
""".split()

COMMANDS = """
    version; keygen; completion bash; absent; status -absent; start; config check; status; status -json; members; members -json; leaders -json;
    ready; ready -json; reload; reload -json; task list; task list -json; task show made; task show -json made; task show absent; task show;
    task logs fails; task disable made; task run made; task enable made; task enable -auto-approve made; task cancel made;
    task create -auto-approve -task-file task.hcl; task create -task-file absent.hcl; task delete filed; task delete -auto-approve filed;
    state list; state list -json; state pull made; state pull absent; state history -json made; state push made state.json;
    state push earlier state.json; state restore -version 1 made; state dismiss made; keyring list -json; token list -json
"""


class Survey:
    """Collects the facts of one program.

    `source` reads a file of its source tree. With `generous`, it also collects facts that follow from others, such as a field without its type. A record leaves those out.
    """

    def __init__(self, program: Path, source: Callable[[str], str], *, generous: bool) -> None:
        self.program = program
        self.source = source
        self.generous = generous

    def all(self) -> set[Fact]:
        with Site(0) as empty, ThreadPoolExecutor() as pool:
            parts = [self.commands(empty, ()), self.configuration(empty), self.documented_metrics(), self.cluster()]
            found: list[list[Fact]] = list(pool.map(list, parts))
        return {(subject, item.replace(" ", "_")) for part in found for subject, item in part}

    def commands(self, site: Site, words: tuple[str, ...]) -> Iterator[Fact]:
        done = run(self.program, *words, "-help", cwd=site.dir, env=site.environment)
        subject, section = " ".join(("command quorate", *words)), ""
        for line in (done.stdout + done.stderr).splitlines():
            section = line if line[:1].isalpha() else section
            if section == "Commands:" and (command := re.match(r"  ([a-z][a-z-]*)", line)):
                yield subject, command[1]
                yield from self.commands(site, (*words, command[1]))
            elif flags := re.match(r" {2,6}((?:--?[\w-]+(?:, )?)+)", line):
                yield from ((subject, "-" + flag.lstrip("-")) for flag in flags[1].split(", "))
            for aliases in re.findall(r"\[alias\w*: ([^]]*)]", line):
                yield from ((subject, "-" + flag.lstrip("-")) for flag in aliases.split(", "))

    def check(self, site: Site, text: str) -> tuple[int, Any]:
        (site.dir / "check.hcl").write_text(text.replace("HOST", site.host))
        words = ("config", "check", "-json", "-config-file", "check.hcl")
        done = run(self.program, *words, cwd=site.dir, env=site.environment)
        return done.returncode, json.loads(done.stdout)

    def configuration(self, site: Site) -> Iterator[Fact]:
        yield from self.keys(site, (), [""])
        yield from self.defaults()
        for name, text in CONFIGURATIONS.items():
            code, answer = self.check(site, text if "http_addr" in text else 'http_addr = "HOST:11500"\n' + text)
            yield f"configuration {name}", f"exit={code}"
            summary = answer.get("summary") or {}
            if name in ("single", "lan", "unknown-key"):
                yield from self.shape(f"json of config check, {name}", answer)
            if name in ("local", "lan", "calm", "wan"):
                timers = ("detection", "lease", "settle")
                yield from ((f"configuration {name}", f"{key}={summary['cluster'][key]}") for key in timers)

    def keys(self, site: Site, outer: tuple[str, ...], blocks: list[str]) -> Iterator[Fact]:
        """The keys of these blocks of `outer`, and of the blocks inside them. The error about an unknown key lists the known ones."""
        inner = [f"{block} {{ {UNKNOWN}{n} = 1 }}" if block else f"{UNKNOWN}{n} = 1" for n, block in enumerate(blocks)]
        text = "".join(f"{name} {{\n" for name in outer) + "\n".join(inner) + "\n}" * len(outer)
        for problem in self.check(site, text)[1]["diagnostics"]:
            asked = re.search(rf"unknown key `{UNKNOWN}(\d+)`", problem["message"])
            known = re.fullmatch(r"[^:]*: ([\w-]+(?:, [\w-]+)*)", problem.get("help") or "")
            if not (asked and known):
                continue
            path, keys = tuple(filter(None, (*outer, blocks[int(asked[1])]))), known[1].split(", ")
            yield from ((" ".join(("keys of", *(path or ["the file"]))), key) for key in keys)
            yield from self.keys(site, path, [key for key in keys if key not in LABELLED])
            for key in LABELLED.keys() & keys:
                for label in LABELLED[key]:
                    yield from self.keys(site, path, [f'{key} "{label}"'])

    def defaults(self) -> Iterator[Fact]:
        """The values in the file of defaults, which a unit test compares with the code."""
        path: list[str] = []
        for line in self.source("src/config/default.hcl").splitlines():
            code = line.removeprefix("#:").split("#")[0].strip()
            if code.endswith("{"):
                path.append(code.removesuffix("{").strip())
            elif code == "}":
                path.pop()
            elif "=" in code:
                yield " ".join(("defaults of", *(path or ["the file"]))), re.sub(r" *= *", "=", code)

    def shape(self, subject: str, value: Any, path: str = "") -> Iterator[Fact]:
        """The fields of a JSON value, with their types where they are not null."""
        if isinstance(value, list):
            for element in value:
                yield from self.shape(subject, element, f"{path}[]")
        elif isinstance(value, dict):
            at = f"{subject} {path}".strip()
            for name, inner in value.items():
                kinds = {bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object"}
                if inner is not None:
                    yield at, f"{name}:{kinds[type(inner)]}"
                if inner is None or self.generous:
                    yield at, name
                yield from self.shape(subject, inner, f"{path}.{name}")

    def documented_metrics(self) -> Iterator[Fact]:
        """Also has the metrics that appear only with Consul, TLS, delegation or a fault."""
        page = self.source("docs/metrics.md")
        for name, kind, labels in re.findall(r"^\| `(\w+)`[^|]*\| (\w+) \|([^|]*)\|", page, re.MULTILINE):
            yield f"metric {name}", kind
            for label, *values in (re.findall(r"`([^`]+)`", part) for part in labels.split(",") if part.strip()):
                yield from ((f"metric {name}", item) for item in (label, *(f"{label}={value}" for value in values)))

    def cluster(self) -> Iterator[Fact]:
        with Site(3) as site:
            site.configuration = (
                'access { default = "read" }\n'
                + command_task("fails", "echo broken; exit 3")
                + command_task("sees", f"env >{site.dir}/env; cat >{site.dir}/input", 'module_input "members" {}')
            )
            leader = site.start(self.program)
            leader.bootstrap()
            leader.wait_for_members()
            leader.wait_for_rest()
            for task in ("fails", "sees"):
                leader.run_task(task)
            names = (line.split("=")[0] for line in (site.dir / "env").read_text().splitlines())
            yield from (("environment of a run", name) for name in names if re.match("QUORATE|PATH|HOME|TZ", name))
            yield from self.shape("input of a run", json.loads((site.dir / "input").read_text()))
            yield from OpenApi(leader.get("/openapi.json"), generous=self.generous).facts()
            yield from self.requests(leader)
            yield from self.command_lines(leader)
            yield from self.metrics(leader)
            yield "exit of quorate step-down", str(leader.command("step-down").returncode)
            until("another leader", lambda: site.leader() is not leader)
            leader.wait_for_members()
            yield "exit of quorate leave", str(leader.command("leave").returncode)
            for agent in site.agents:
                yield "exit of an agent that is stopped", str(agent.stop())

    def requests(self, agent: Agent) -> Iterator[Fact]:
        for line, body in REQUESTS + [(f"GET {path}", None) for path in READS]:
            method, path = line.split()[:2]
            if path == "/v1/cluster?full=true":
                until("the health of all members", lambda: self.has_all_vitals(agent))
            answer = agent.request(method, path, body)
            yield f"answer to {line}", f"{answer.status},{answer.media}"
            if answer.media == "application/json":
                yield from self.shape(f"json of {line}", answer.json())
            if method != "GET":
                agent.wait_for_rest()

    @staticmethod
    def has_all_vitals(agent: Agent) -> bool:
        """A member that answers slowly is left out. The agent keeps the answers for two seconds."""
        return len(agent.get("/v1/cluster?full=true")["details"]["vitals"]) == len(agent.site.agents)

    def command_lines(self, agent: Agent) -> Iterator[Fact]:
        (agent.dir / "state.json").write_text(json.dumps(terraform_state(5)))
        task = f'task {{ name = "filed" command = ["true"] condition "schedule" {{ cron = "{NEVER}" }} }}'
        (agent.dir / "task.hcl").write_text(task)
        for line in map(str.strip, COMMANDS.split(";")):
            done = agent.command(*line.split())
            yield f"exit of quorate {line}", str(done.returncode)
            if done.returncode == 0 and "-json" in line:
                yield from self.shape(f"json of quorate {line}", json.loads(done.stdout))
            elif line in ("members", "task list", "state list"):
                titles = re.split(r"  +", done.stdout.splitlines()[0])
                yield from ((f"columns of quorate {line}", f"{n}:{title}") for n, title in enumerate(titles, 1))
            agent.wait_for_rest()

    def metrics(self, agent: Agent) -> Iterator[Fact]:
        text = agent.request("GET", "/metrics", Accept="application/openmetrics-text").body.decode()
        kinds = dict(re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE))
        for sample, labels in re.findall(r"^(\w+)(?:{(.*)})? ", text, re.MULTILINE):
            family = sample if sample in kinds else sample.rsplit("_", 1)[0]
            subject = f"metric {sample if kinds[family] == 'counter' else family}"
            yield subject, kinds[family]
            for label, value in re.findall(r'(\w+)="([^"]*)"', labels):
                yield subject, label
                if label in ("le", "state", "direction", "outcome"):
                    yield subject, f"{label}={value}"


class OpenApi:
    """The facts of an OpenAPI document. A record has the fields of a named schema once, under its name."""

    def __init__(self, document: Any, *, generous: bool) -> None:
        self.document = document
        self.generous = generous

    def facts(self) -> Iterator[Fact]:
        for kind, components in self.document["components"].items():
            yield from ((f"openapi {kind}", name) for name in components)
        for name, schema in self.document["components"]["schemas"].items():
            yield from ((f"openapi schema {name}", item) for item in self.fields(schema, "", (name,)))
        for route, item in self.document["paths"].items():
            for method in item.keys() & {"get", "put", "post", "patch", "delete"}:
                operation = item[method]
                subject = f"openapi {method.upper()} {route}"
                yield subject, f"id={operation['operationId']}"
                for parameter in map(self.resolved, item.get("parameters", []) + operation.get("parameters", [])):
                    name = f"{parameter['in']}.{parameter['name']}"
                    yield from ((subject, it) for it in self.field(parameter.get("schema", {}), name, ()))
                for status, body in {"request": operation.get("requestBody"), **operation["responses"]}.items():
                    yield from ((subject, it) for it in self.body(status, body))

    def body(self, status: str, body: Any) -> Iterator[str]:
        if body is None:
            return
        yield status
        if status in ("request", "200", "201", "202"):
            for media, content in self.resolved(body).get("content", {}).items():
                yield f"{status},{media}"
                yield from self.fields(self.resolved(content.get("schema", {})), f"{status}.", ())

    def resolved(self, node: Any) -> Any:
        while "$ref" in node:
            kind, name = node["$ref"].split("/")[-2:]
            node = self.document["components"][kind][name]
        return node

    def variants(self, schema: Any, inside: tuple[str, ...]) -> Iterator[tuple[Any, tuple[str, ...]]]:
        """The schema and those that it is composed of, each with the names of the schemas around it."""
        if not isinstance(schema, dict):
            return
        if "$ref" in schema:
            name = schema["$ref"].split("/")[-1]
            if name not in inside:
                yield from self.variants(self.document["components"]["schemas"][name], (*inside, name))
            return
        yield schema, inside
        for part in schema.get("allOf", []) + schema.get("oneOf", []) + schema.get("anyOf", []):
            yield from self.variants(part, inside)

    def fields(self, schema: Any, prefix: str, inside: tuple[str, ...]) -> Iterator[str]:
        for variant, around in self.variants(schema, inside):
            for name, inner in variant.get("properties", {}).items():
                yield from self.field(inner, prefix + name, around)
            if prefix.startswith("20"):
                yield from (f"{prefix}{name}:required" for name in variant.get("required", []))

    def field(self, schema: Any, path: str, inside: tuple[str, ...]) -> Iterator[str]:
        found = []
        for variant, around in self.variants(schema, inside):
            kinds = variant.get("type", [])
            found += [f"{path}:{kind}" for kind in ([kinds] if isinstance(kinds, str) else kinds) if kind != "null"]
            values = variant.get("enum", []) + ([variant["const"]] if "const" in variant else [])
            found += [f"{path}={value}" for value in values if value is not None]
            if self.generous or around == inside:
                found += self.fields({**variant, "allOf": [], "oneOf": [], "anyOf": []}, f"{path}.", around)
                for key, mark in (("items", "[]"), ("additionalProperties", ".*")):
                    if isinstance(variant.get(key), dict):
                        found += self.field(variant[key], path + mark, around)
        yield from found
        if self.generous or not found:
            yield path


def record(program: Path, commit: str) -> None:
    def source(path: str) -> str:
        return subprocess.run(["git", "show", f"{commit}:{path}"], cwd=HERE, capture_output=True, text=True).stdout

    # What depends on timing is not in every survey.
    surveys = [Survey(program, source, generous=False).all() for _ in range(3)]
    promised = set.intersection(*surveys)
    for file in RECORDS.glob("*.txt"):
        file.unlink()
    head = f"# What the user docs of the release {commit} show. Written by scripts/release/record.\n"
    (RECORDS / f"{commit}.txt").write_text(head + facts.to_text(promised))


def check(program: Path) -> None:
    (file,) = RECORDS.glob("*.txt")
    promised = facts.from_text(file.read_text())
    offered = Survey(program, lambda path: (HERE.parents[1] / path).read_text(), generous=True).all()
    lost = {f"{subject}: {item}" for subject, item in promised - offered}
    lines = (RECORDS / "exceptions").read_text().splitlines()
    excused = {line for line in lines if line and not line.startswith("#")}
    problems = [f"lost since {file.stem}: {fact}" for fact in sorted(lost - excused)]
    problems += [f"this exception is not needed: {fact}" for fact in sorted(excused - lost)]
    if problems or not promised:
        raise CheckError("\n".join(problems) or f"nothing is recorded in {file}")
    print(f"ok: {len(promised)} facts of {file.stem}, {len(excused)} of them given up on purpose")


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["check", path]:
                check(Path(path).resolve())
            case ["record", path, release]:
                record(Path(path).resolve(), release)
            case _:
                sys.exit(__doc__)
    except CheckError as failure:
        sys.exit(str(failure))
