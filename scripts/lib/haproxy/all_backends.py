"""Calls `quorate-haproxy @all` directly, with unusual names, templates and files, and interrupts it."""

import fcntl
import json
import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from ..harness import until
from ..isolated import attempt, check
from .master import LIMIT
from .script import FILE, HOME, MAIN, MAIN_FILE, USER, ScriptChecks, begin, call, pool_of

DIRECTORY = FILE.parent
TEMPLATES = HOME / "templates"
JOURNAL = DIRECTORY / ".quorate-haproxy.json"
OPTION = f"--templates={TEMPLATES}"
DEFAULT = "    balance roundrobin\n    description {{service}} {{other}}\n"
BROKEN = DEFAULT + "    balance nonsense\n"
REPORT = "quorate-failed-services: "
Instance = dict[str, Any]


class Outcome(NamedTuple):
    """`reloads` includes the rejected ones."""

    status: int
    reported: dict[str, str]
    reloads: int
    output: str


def service(name: str, *numbers: int, template: object = None, **fields: object) -> list[Instance]:
    meta = {} if template is None else {"haproxy-template": template}
    return [{"name": name, "address": f"127.0.1.{number}", "port": 8080, "meta": meta} | fields for number in numbers]


def inputs(instances: list[Instance], **fields: object) -> str:
    services = {f"i{index}": instance for index, instance in enumerate(instances)}
    return json.dumps({"task": "lb", "trigger": "services", "services": services} | fields)


def file_of(name: str) -> Path:
    return DIRECTORY / f"svc.{name}.cfg"


def saved(name: str) -> set[int]:
    return set(map(int, re.findall(r"^    server 127\.0\.1\.(\d+):", file_of(name).read_text(), re.MULTILINE)))


def write_template(name: str, text: str) -> str:
    """Returns the path, which is also the name under which the script reports the template."""
    path = TEMPLATES / f"{name}.cfg"
    path.write_text(text)
    return str(path)


def age_rejections(minutes: int) -> None:
    """Makes time pass for the rejected backends."""
    staged, stale, rejected = json.loads(JOURNAL.read_text())
    for fields in rejected.values():
        fields[2] -= minutes * 60
    JOURNAL.write_text(json.dumps([staged, stale, rejected]))


class Checks:
    def __init__(self, script: ScriptChecks) -> None:
        self.script = script
        self.master = script.master

    def reset(self, main: str = MAIN, lines: bytes = b"") -> None:
        """Reloads HAProxy with this haproxy.cfg, these lines in the backend `web`, and no generated backend."""
        TEMPLATES.mkdir(exist_ok=True)
        for path in [*DIRECTORY.glob("svc.*"), *DIRECTORY.glob(".*"), *TEMPLATES.iterdir()]:
            path.unlink()
        write_template("default", DEFAULT)
        MAIN_FILE.write_text(main)
        self.script.reset(lines)

    def sync(self, instances: list[Instance], *options: str, **fields: object) -> Outcome:
        before = self.master.reloads()
        result = call(inputs(instances, **fields), OPTION, *options, backend="@all")
        last = result.output.splitlines()[-1] if result.output else ""
        reported = json.loads(last.removeprefix(REPORT)) if last.startswith(REPORT) else {}
        return Outcome(result.status, reported, self.master.reloads() - before, result.output + result.errors)

    def running(self, name: str) -> set[int]:
        return {int(server.partition(":")[0].rpartition(".")[2]) for server in self.master.pool(f"svc.{name}")}

    def would_start(self) -> bool:
        return attempt("haproxy", "-c", *self.script.files)[0]

    def expect(
        self,
        what: str,
        outcome: Outcome,
        pools: dict[str, set[int] | None],
        reloads: int | None = 0,
        reported: dict[str, str] | None = None,
    ) -> None:
        """A pool of None has no file. `reported` has a part of each reason."""
        reported = reported or {}
        seen = {name: (saved(name), self.running(name)) if file_of(name).exists() else None for name in pools}
        holds = (
            outcome.status == (1 if reported else 0)
            and outcome.reported.keys() == reported.keys()
            and all(part in outcome.reported[name] for name, part in reported.items())
            and reloads in (None, outcome.reloads)
            and seen == {name: None if pool is None else (pool, pool) for name, pool in pools.items()}
            and self.would_start()
        )
        check(holds, f"@all: {what}", (outcome, seen))

    def follow_catalog(self) -> None:
        self.expect("an empty input changes nothing", self.sync([]), {})
        catalog = service("Web", 1) + service("WEB", 2) + service("a.b-c_9", 3)
        self.expect("new services share one reload", self.sync(catalog), {"web": {1, 2}, "a.b-c_9": {3}}, 1)
        header, *lines = file_of("web").read_text().splitlines()
        holds = header.startswith("# quorate-haproxy @all") and '"lb"' in header
        expected = ["backend svc.web", "    balance roundrobin", "    description web {{other}}"]
        check(holds and lines[:3] == expected, "@all: the file has the task and the template", (header, lines))
        written = {path: path.stat().st_ctime_ns for path in DIRECTORY.iterdir()}
        outcome = self.sync(catalog)
        is_untouched = written == {path: path.stat().st_ctime_ns for path in DIRECTORY.iterdir()}
        check(outcome == (0, {}, 0, "") and is_untouched, "@all: a repeat writes and prints nothing", outcome)
        self.master.send("@1 disable server svc.web/127.0.1.1:8080")
        self.expect("it enables a disabled server", self.sync(catalog), {"web": {1, 2}})
        pools: dict[str, set[int] | None] = {"web": {2, 4}, "a.b-c_9": set()}
        self.expect("a pool changes, and a service leaves", self.sync(service("web", 2, 4)), pools)
        self.expect("the service returns", self.sync(service("a.b-c_9", 5)), {"web": set(), "a.b-c_9": {5}})
        heavy = service("web", 1, meta={"weight": "1024"}) + service("web", 2) + service("api", 1, meta={"weight": "7"})
        self.sync(heavy, "--weights")
        heavy[1]["meta"] = {"weight": "512"}
        outcome = self.sync(heavy, weights=True)
        weights = [row["uweight"] for name in ("web", "api") for row in self.master.statistics(f"svc.{name}").values()]
        check(weights == ["256", "128", "7"] and not outcome.reloads, "@all: each service has its scale", weights)

    def reject_bad_calls(self) -> None:
        good = inputs(service("web", 1))
        self.script.expect_error("only `--weights` can follow", good, backend="@all --templates /tmp")
        self.script.expect_error("its key is for 'web'", good, "web", backend="@all")
        self.script.expect_error('has no "task"', inputs(service("web", 1), task=None), backend="@all")
        self.script.expect_error('has no "name"', inputs([{"address": "127.0.1.1", "port": 80}]), backend="@all")
        self.script.expect_error("does not exist", good, f"--directory={HOME}/none", backend="@all")
        DIRECTORY.chmod(0o555)
        self.script.expect_error("to create a file", good, OPTION, backend="@all")
        DIRECTORY.chmod(0o755)
        descriptor = os.open(DIRECTORY, os.O_RDONLY)
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        self.script.expect_error("while waiting for the lock", good, "--t=2", backend="@all")
        os.close(descriptor)
        result = call(good, OPTION, backend="@all --weights")
        check(result.status == 0 and "weight 1" in file_of("web").read_text(), "@all: --weights can follow", result)
        result = call(good, "@all", OPTION, backend="")
        check(result.status == 0, "@all: it works on the command line", result)
        self.script.expect_error("is generated by @all", pool_of(9), backend="svc.web")

    def report_bad_services(self) -> None:
        self.sync(service("mail", 1) + service("dns", 2))
        names = ["../main", "\u212aey"]
        catalog = [instance for name in names for instance in service(name, 3)]
        catalog += service("key", 4) + service("x" * 128, 5) + service("mail", 6) + service("mail", 7, port=0)
        catalog += service("dns", 8, address="dns.example.com") + service("new", 9, port=0)
        reported = dict.fromkeys(names, "a service name must") | dict.fromkeys(["mail", "dns", "new"], "an IP address")
        pools = {"key": {4}, "x" * 128: {5}, "mail": {6}, "dns": {2}, "new": None}
        self.expect("bad names and instances fail alone", self.sync(catalog), pools, 1, reported)

    def respect_owners(self) -> None:
        own = "backend svc.admin\n    server 127.0.1.90:8080 127.0.1.90:8080\n"
        file_of("admin").write_text(own)
        os.chown(file_of("admin"), USER, USER)
        file_of("secret").write_text("backend svc.secret\n")
        file_of("secret").chmod(0o600)
        MAIN_FILE.write_text(MAIN + "backend svc.legacy\n")
        self.master.reload(self.script.signal_reload)
        outcome = self.sync(
            [instance for name in ("admin", "secret", "legacy", "web") for instance in service(name, 1)]
        )
        reported = {"admin": "was not generated", "secret": "cannot read", "legacy": "without a generated file"}
        self.expect("it reports taken backends", outcome, {"web": {1}, "legacy": None}, 1, reported)
        self.expect("a second task empties nothing", self.sync(service("api", 2), task="b"), {"web": {1}}, 1)
        self.expect("it takes over a service", self.sync(service("web", 3), task="b"), {"web": {3}, "api": set()})
        self.expect("the first task no longer empties it", self.sync([]), {"web": {3}})
        check(file_of("admin").read_text() == own and self.running("admin") == {90}, "@all: other backends stay")
        file_of("web").write_text(file_of("web").read_text().replace('{"task"', "{", 1))
        self.expect("a file with a damaged first line is not emptied", self.sync([], task="b"), {"web": {3}})
        self.expect("its service repairs it", self.sync(service("web", 4)), {"web": {4}})
        self.expect("then it is emptied again", self.sync([]), {"web": set()})

    def read_templates(self) -> None:
        self.sync(service("web", 1))
        write_template("default", "\ufeff" + DEFAULT.replace("\n", "\r\n").rstrip())
        self.expect("a template from Windows has the same text", self.sync(service("web", 1)), {"web": {1}})
        reported = {write_template("default", ""): "is empty"}
        self.expect("an emptied template changes no text", self.sync(service("web", 2)), {"web": {2}}, 0, reported)
        write_template("default", DEFAULT)
        self.sync(service("web", 1))
        write_template("whole", "backend svc.{{service}}\n" + DEFAULT)
        write_template("two", DEFAULT + "frontend more\n")
        write_template("server", "    server 127.0.1.9:80 127.0.1.9:80\n")
        Path(write_template("private", DEFAULT)).chmod(0o600)
        reasons: list[tuple[object, str]] = [("whole", "has a `backend` line"), ("two", "has a second section")]
        reasons += [("server", "names a server"), ("private", "cannot read")]
        missing = ["tsl", "Default", "../templates/default", "..", ["default"]]
        reasons += [(name, "there is no template") for name in missing]
        catalog = [service(f"s{index}", 2, template=name)[0] for index, (name, _) in enumerate(reasons)]
        reported = {f"s{index}": reason for index, (_, reason) in enumerate(reasons)}
        outcome = self.sync(catalog + service("web", 3, template=""))
        self.expect("bad templates cause no reload", outcome, {"web": {3}, **dict.fromkeys(reported)}, 0, reported)

    def choose_templates(self) -> None:
        def web(**numbers: list[int]) -> list[Instance]:
            return [instance for name, listed in numbers.items() for instance in service("web", *listed, template=name)]

        def expect(what: str, catalog: list[Instance], pool: set[int], template: str, reloads: int, why: str) -> None:
            self.expect(what, self.sync(catalog), {"web": pool}, reloads, {"web": why} if why else {})
            header = file_of("web").read_text().partition("\n")[0]
            check(f'"template": "{template}"' in header, f"@all: the template is then {template}", header)

        write_template("tls", DEFAULT + "    default-server ssl verify none\n")
        write_template("copy", DEFAULT)
        write_template("broken", BROKEN)
        other = "names the template"
        expect("the majority selects a template", web(default=[1], tls=[2, 3]), {2, 3}, "tls", 1, other)
        expect("one instance keeps it", web(default=[1, 3, 4], tls=[2]), {2, 3}, "tls", 0, other)
        expect("a typo empties nothing", web(tsl=[2, 3, 5]), {2, 3}, "tls", 0, "there is no template 'tsl'")
        expect("nor does one in all replacements", web(tsl=[5]), {2, 3}, "tls", 0, "there is no template 'tsl'")
        expect("nor does a rejected template", web(broken=[2, 5]), {2}, "tls", 1, "line 3: balance only supports")
        expect("in a tie, a template that exists wins", web(absent=[6], default=[7]), {7}, "default", 1, other)
        expect("the same text needs no reload", web(copy=[7, 8]), {7, 8}, "copy", 0, "")
        (TEMPLATES / "copy.cfg").unlink()
        reported = {str(TEMPLATES / "copy.cfg"): "there is no template"}
        self.expect("a deleted template keeps its pools", self.sync(web(copy=[9])), {"web": {9}}, 0, reported)
        self.expect("it is not missed without instances", self.sync([]), {"web": set()})

    def edit_template(self) -> None:
        self.sync(service("web", 1) + service("api", 2) + service("gone", 3))
        catalog = service("web", 4) + service("api", 2)
        write_template("default", DEFAULT + "    default-server maxconn 7\n")
        self.expect("an edit takes one reload", self.sync(catalog), {"web": {4}, "api": {2}, "gone": set()}, 1)
        [row] = self.master.statistics("svc.api").values()
        check(row["slim"] == "7" and "maxconn 7" in file_of("gone").read_text(), "@all: it reaches every backend", row)
        worker = self.master.worker()
        reported = {write_template("default", BROKEN): "HAProxy rejected"}
        self.expect("a rejected edit reports its path", self.sync(service("web", 5)), {"web": {5}}, 1, reported)
        self.expect("pools change without another attempt", self.sync(catalog), {"web": {4}}, 0, reported)
        self.expect("a request tries again", self.sync(catalog, trigger="request"), {}, 1, reported)
        age_rejections(50)
        self.expect("a call after 50 minutes does not", self.sync(catalog), {}, 0, reported)
        age_rejections(10)
        self.expect("a call after an hour does", self.sync(catalog), {}, 1, reported)
        self.expect("that starts another hour", self.sync(catalog), {}, 0, reported)
        check(self.master.worker() == worker, "@all: these attempts keep the worker")
        outcome = self.sync(catalog + service("new", 6))
        self.expect("a new service fails by name", outcome, {"new": None}, 1, reported | {"new": "HAProxy rejected"})
        write_template("default", DEFAULT)
        self.expect("a correction applies at once", self.sync(catalog + service("new", 6)), {"new": {6}}, 1)
        MAIN_FILE.write_text(MAIN + "    half an edit\n")
        outcome = self.sync(service("web", 7) + service("late", 8))
        MAIN_FILE.write_text(MAIN)
        reported = {"late": "log", str(MAIN_FILE): "HAProxy rejected"}
        self.expect("a broken haproxy.cfg stops no pool", outcome, {"web": {7}, "late": None}, 2, reported)

    def find_bad_files(self) -> None:
        def reset() -> None:
            self.reset()
            write_template("page", f"    errorfile 503 {TEMPLATES}/{{{{service}}}}.http\n")
            # Until it has seen HAProxy accept haproxy.cfg, the program spends a reload on ruling that file out.
            self.sync([], trigger="request")

        def add_page(name: str) -> None:
            (TEMPLATES / f"{name}.http").write_text("HTTP/1.0 503 Sorry\r\nContent-Length: 0\r\n\r\n")

        def pages(names: list[str]) -> list[Instance]:
            return [service(name, 1, template="page")[0] for name in names]

        reset()
        names = [f"a{number:02}" for number in range(100)]
        for name in set(names) - {"a41"}:
            add_page(name)
        outcome = self.sync(pages(names))
        pools = {name: None if name == "a41" else {1} for name in names}
        self.expect("it finds one bad file among 100", outcome, pools, None, {"a41": "a41.http"})
        check(outcome.reloads <= 15, f"@all: that takes {outcome.reloads} reloads")
        reset()
        names = names[:20]
        add_page(names[-1])
        catalog = pages(names) + [service(f"web{number}", 2)[0] for number in range(30)]
        reported = dict.fromkeys(names, "HAProxy rejected")
        self.expect("it stops after 16 rejections", self.sync(catalog), {"web29": {2}}, 17, reported)
        self.expect("the next call tries none of them", self.sync(catalog), {}, 0, reported)
        for _ in range(3):
            outcome = self.sync(catalog, trigger="request")
        del reported[names[-1]]
        reported[names[0]] = f"{names[0]}.http"
        self.expect("later attempts reach the good one", outcome, {names[-1]: {1}}, None, reported)

    def reject_servers(self) -> None:
        write_template("default", "    balance source\n")
        self.sync(service("web", 1, 2))
        outcome = self.sync(service("web", 2, 3))
        holds = "dynamic load balancing" in outcome.reported.get("web", "") and self.running("web") == {2}
        check(holds and not outcome.reloads, "@all: it reports a rejected server, and applies the removal", outcome)
        write_template("default", DEFAULT)
        self.expect("a corrected template adds it", self.sync(service("web", 2, 3)), {"web": {2, 3}}, 1)
        # HAProxy accepts this text only without servers.
        write_template("default", "    default-server ssl\n")
        self.expect("an empty backend gets an edit", self.sync([]), {"web": set()}, 1)
        outcome = self.sync(service("web", 4))
        self.expect("its first server is checked", outcome, {"web": set()}, 1, {"web": "HAProxy rejected"})

    @contextmanager
    def holding_reload(self) -> Iterator[Path]:
        """Stops the next reload once it has read the files, and awaits its end afterward. The path exists from then on."""
        worker, failures = self.master.worker(), self.master.failures()
        (HOME / "held").unlink(missing_ok=True)
        (HOME / "hold").touch()
        yield HOME / "held"
        (HOME / "hold").unlink()
        until(
            "the reload ends", lambda: self.master.worker() != worker or self.master.failures() > failures, limit=LIMIT
        )

    def interrupt(self, instances: list[Instance]) -> None:
        """Kills the script while HAProxy reloads."""
        with self.holding_reload() as held, begin(OPTION, backend="@all") as process, ThreadPoolExecutor() as threads:
            threads.submit(process.communicate, inputs(instances))
            until("the reload has read the files", held.exists, limit=LIMIT)
            process.kill()

    def time_out(self, instances: list[Instance]) -> None:
        """Lets the script reach its timeout while HAProxy reloads. On a busy machine, it needs longer to get that far."""
        with self.holding_reload() as held:
            for seconds in (1, 4, 16, 64):
                result = call(inputs(instances), OPTION, f"--timeout={seconds}", backend="@all")
                if held.exists():
                    break
            check(held.exists() and result.status == 1, "@all: a call fails if its reload outlasts the timeout", result)

    def repair_interrupted_calls(self) -> None:
        self.interrupt(service("web", 1))
        self.expect("a call repairs an interrupted one", self.sync(service("web", 2)), {"web": {2}}, 1)
        for how, interrupt in {"SIGKILL": self.interrupt, "a timeout": self.time_out}.items():
            write_template("default", DEFAULT + "    default-server maxconn 7\n")
            interrupt(service("web", 2) + service("brief", 3))
            write_template("default", DEFAULT)
            outcome = self.sync(service("web", 2))
            self.expect(f"after {how}, it undoes what is no longer wanted", outcome, {"brief": None}, 1)
            [row] = self.master.statistics("svc.web").values()
            check(not row["slim"] and "svc.brief" not in self.master.send("@1 show backend"), "@all: so does HAProxy")
        # HAProxy rejects this text only after it has read the last file.
        reported = {write_template("default", "    default-server ssl\n"): "HAProxy rejected"}
        self.interrupt(service("web", 2))
        check(not self.would_start(), "@all: an interrupted call can leave a rejected file")
        self.expect("the next call restores it", self.sync(service("web", 4)), {"web": {4}}, None, reported)
        self.expect("the call after that needs no reload", self.sync(service("web", 5)), {"web": {5}}, 0, reported)
        write_template("default", DEFAULT)
        JOURNAL.write_text("[1, 2, 3]")
        self.expect("it ignores a damaged journal", self.sync(service("web", 5)), {"web": {5}})

    def overlap_calls(self) -> None:
        texts = [inputs(service(f"s{number}", number), task=f"t{number}") for number in range(1, 7)]
        with ThreadPoolExecutor(len(texts)) as threads:
            results = list(threads.map(lambda text: call(text, OPTION, backend="@all"), texts))
        holds = all(self.running(f"s{number}") == {number} for number in range(1, 7))
        check(holds and not any(result.status for result in results), "@all: overlapping calls succeed", results)

    def miss_directory(self) -> None:
        other = HOME / "other"
        other.mkdir()
        os.chown(other, USER, USER)
        for reloads in (1, 0):
            outcome = self.sync(service("web", 1), f"--directory={other}")
            self.expect("it reports a directory that HAProxy does not load", outcome, {}, reloads, {"web": "`-f "})

    def lose_haproxy(self) -> None:
        self.sync(service("web", 1) + service("api", 2))
        write_template("default", "    default-server ssl\n")
        self.interrupt(service("web", 1) + service("api", 2) + service("new", 3))
        self.script.haproxy.stop()
        result = call(inputs(service("web", 4) + service("new", 3) + service("my shop", 5)), OPTION, backend="@all")
        holds = result.status == 1 and "cannot update HAProxy" in result.errors and REPORT not in result.output
        check(
            holds and self.would_start(), "@all: without HAProxy, it repairs the files and reports no service", result
        )
        self.script.haproxy.start()
        until("HAProxy has started", self.master.worker, limit=LIMIT)
        pools = self.running("web"), self.running("api"), file_of("new").exists()
        check(pools == ({4}, set(), False), "@all: HAProxy starts with the saved pools, and no unchecked file", pools)


def run(script: ScriptChecks) -> None:
    checks = Checks(script)
    for step in (
        checks.follow_catalog,
        checks.reject_bad_calls,
        checks.report_bad_services,
        checks.respect_owners,
        checks.read_templates,
        checks.choose_templates,
        checks.edit_template,
        checks.find_bad_files,
        checks.reject_servers,
        checks.repair_interrupted_calls,
        checks.overlap_calls,
        checks.miss_directory,
        checks.lose_haproxy,
    ):
        checks.reset()
        step()
    checks.reset()
