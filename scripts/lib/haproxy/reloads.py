"""The reloads of `quorate-haproxy @all`: the state that they keep, the faults that prevent them, and their retries."""

import os
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path

from ..harness import until
from ..isolated import check
from .all_backends import (
    BROKEN,
    DEFAULT,
    DIRECTORY,
    JOURNAL,
    OPTION,
    REPORT,
    TEMPLATES,
    Checks,
    Instance,
    file_of,
    inputs,
    service,
    write_template,
)
from .master import LIMIT
from .new_servers import CHECKED, CHECKED_MAIN, HEALTHY, OTHER, SILENT, running_instances
from .relay import THROUGH_RELAY, relay
from .script import CHECKER, HOME, MAIN, MAIN_FILE, USER, ScriptChecks, call, names
from .traffic import connect, send

STATE = DIRECTORY / ".state"
STATE_MAIN = CHECKED_MAIN.replace(
    "defaults\n", f"    server-state-file {STATE}\ndefaults\n    load-server-state-from-file global\n"
)
PAGE = "HTTP/1.0 503 Sorry\r\nContent-Length: 0\r\n\r\n"
REFUSAL = "Another reload is still in progress"


def services(*listed: str, template: str | None = None) -> list[Instance]:
    return [service(name, 1, template=template)[0] for name in listed]


def responders() -> set[str]:
    with closing(connect("127.0.0.1")) as connection:
        responses = (send(connection) for _ in range(10))
        return {response.read().decode() + response.headers["Instance"] for response in responses}


def keep_state(checks: Checks) -> None:
    master = checks.master
    # The servers at 127.0.1.9 are not generated.
    checks.reset(STATE_MAIN, CHECKED.encode() + b"    server 127.0.1.9:8080 127.0.1.9:8080\n")
    write_template("default", CHECKED + "    server sorry 127.0.1.9:8080 backup\n")
    write_template("edited", CHECKED)
    catalog = service("web", HEALTHY, OTHER, SILENT) + service("api", SILENT, template="edited")
    [down] = names(SILENT)
    states: list[str] = []

    def read_state(command: str) -> str:
        if command == "reload":
            states.append(STATE.read_text())
        return master.send(command)

    def status(backend: str) -> str:
        return master.pool(backend)[down]

    with running_instances() as instances:
        until("all checks pass", lambda: not checks.sync(catalog).output, limit=LIMIT)
        for backend, server in (("web", "127.0.1.9:8080"), ("svc.web", "sorry")):
            master.send(f"@1 set server {backend}/{server} health down")
        # From here on, only the state file can tell a new worker that this server is down.
        instances[SILENT].answers_checks.clear()
        for backend in ("svc.web", "svc.api"):
            master.send(f"@1 set server {backend}/{down} health down")
        # The call of another task leaves this one in maintenance.
        master.send(f"@1 disable server svc.web/127.0.1.{OTHER}:8080")
        write_template("edited", CHECKED + "    default-server maxconn 7\n")
        write_template("plain", DEFAULT)
        api = service("api", SILENT, template="edited")
        with relay(read_state):
            outcome = checks.sync(api + services("new", template="plain"), THROUGH_RELAY, task="other")
        checks.expect("a reload with a state file succeeds", outcome, {"api": {SILENT}, "new": {1}}, 1)
        version, *rows = (line.split() for line in states[0].splitlines())
        holds = version == ["1"] and [(row[1], row[3], len(row)) for row in rows] == [("svc.web", down, 20)]
        check(holds, "state: it has only generated servers that are down, and not in maintenance", states)
        seen = status("svc.web"), responders()
        holds = seen == ("DOWN", names(HEALTHY, OTHER))
        check(holds, "state: a server that was down gets no request after the reload", seen)
        check(status("svc.api") == "UP", "state: a backend whose text changes starts without one")
        check(STATE.read_text() == "", "state: the file is empty after an accepted reload", STATE.read_text())

        write_template("broken", BROKEN)
        checks.sync(services("bad", template="broken"), task="third")
        check(STATE.read_text() == "", "state: the file is empty after a rejected reload", STATE.read_text())
        checks.interrupt(service("web", HEALTHY, SILENT) + services("brief", template="plain"))
        check("svc.web" in STATE.read_text(), "state: an interrupted call leaves the file", STATE.read_text())
        outcome = checks.sync(service("web", HEALTHY, SILENT))
        holds = outcome.status == 0 and STATE.read_text() == "" and status("svc.web") == "DOWN"
        check(holds, "state: the next call empties it, and the server stays down", (outcome, STATE.read_text()))
        master.reload(checks.script.signal_reload)
        check(status("svc.web") == "UP", "state: the operator's reload reads no old state")
        checks.time_out(service("web", HEALTHY, SILENT) + services("brief", template="plain"))
        check(STATE.read_text() == "", "state: a call that times out empties it", STATE.read_text())


def check_syntax(checks: Checks) -> None:
    checks.sync(services("web", "api"))
    worker = checks.master.worker()
    for number, (fault, line) in enumerate(
        {
            "a stray quote": "description Bob's pool",
            "a bad variable": 'description "${"',
            "a bad escape": r"description \xZZ",
            "too many words": "description" + " word" * 70,
            "an `.endif` without `.if`": ".endif",
        }.items(),
        2,
    ):
        reported = {write_template("default", f"{DEFAULT}    {line}\n"): "line 3", "new": "rejected the syntax"}
        outcome = checks.sync(service("web", number) + services("api", "new"), trigger="services")
        checks.expect(f"{fault} in a template causes no reload", outcome, {"web": {number}, "new": None}, 0, reported)
    reported = {write_template("default", f"{DEFAULT}.if defined(FAST)\n"): "rejected the syntax"}
    outcome = checks.sync(services("web", "api"), trigger="request")
    checks.expect("nor does an `.if` without `.endif`, even on request", outcome, {"web": {1}}, 0, reported)
    check(checks.master.worker() == worker, "@all: HAProxy keeps its worker")
    write_template("good", DEFAULT)
    outcome = checks.sync(services("web", "api") + services("shop", template="good"))
    checks.expect("another template is loaded meanwhile", outcome, {"shop": {1}}, 1, reported)


def let_reload_judge(checks: Checks) -> None:
    checks.reset(MAIN + "userlist admins\n")
    page = TEMPLATES / "private.http"
    page.write_text(PAGE)
    page.chmod(0o600)
    for name, (what, lines) in {
        "private": ("a file that only root can read", f"    errorfile 503 {page}\n"),
        "users": ("a section of haproxy.cfg", "    http-request auth unless { http_auth(admins) }\n"),
        "variable": (
            "a condition and a variable",
            '.if defined(HOME)\n    description "$HOME"\n.else\n  bad\n.endif\n',
        ),
    }.items():
        write_template(name, lines)
        checks.expect(f"a template can use {what}", checks.sync(services(name, template=name)), {name: {1}}, 1)

    installed = CHECKER.readlink()
    CHECKER.unlink()
    CHECKER.write_text("#!/bin/sh\nexit 127\n")
    CHECKER.chmod(0o755)
    checks.expect("if `haproxy` cannot run, the check is skipped", checks.sync(services("web")), {"web": {1}}, 1)
    reported = {write_template("default", BROKEN): "HAProxy rejected"}
    checks.expect("the reload then finds a fault", checks.sync(services("web")), {"web": {1}}, 1, reported)
    CHECKER.unlink()
    CHECKER.symlink_to(installed)


def read_responses(checks: Checks) -> None:
    """HAProxy 2.6 does not respond to `reload`, so the relay plays a later version."""
    checks.sync(services("web"))
    responses: list[str] = []

    def respond(command: str) -> str:
        return responses.pop() if command == "reload" and responses else checks.master.send(command)

    with relay(respond):
        responses.append("Success=0\n--\n[ALERT]    (7) : config : Fatal errors found in configuration.\n\n")
        outcome = checks.sync(services("web", "api"), THROUGH_RELAY)
        what = "it believes `Success=0`, although `show proc` counts no failure"
        checks.expect(what, outcome, {"api": None}, 0, {"api": "HAProxy rejected"})
        responses += [f"Success=0\n--\n{REFUSAL}.\n\n"] * 2
        outcome = checks.sync(services("web", "shop"), THROUGH_RELAY)
        checks.expect("it repeats a reload that HAProxy refuses", outcome, {"shop": {1}}, 1)


def overlap_reload(checks: Checks) -> None:
    checks.sync(services("web"))

    def reload_first(command: str) -> str:
        if command != "reload" or (HOME / "held").exists():
            return checks.master.send(command)
        (HOME / "hold").touch()
        checks.script.signal_reload()
        until("the other reload has read the files", (HOME / "held").exists, limit=LIMIT)
        with ThreadPoolExecutor() as threads:
            response = threads.submit(checks.master.send, command)
            # Some versions respond only after the other reload.
            wait([response], timeout=0.5)
            (HOME / "hold").unlink()
        return response.result()

    (HOME / "held").unlink(missing_ok=True)
    with relay(reload_first):
        outcome = checks.sync(services("web", "api"), THROUGH_RELAY)
    checks.expect("a reload during another one loads its backend", outcome, {"web": {1}, "api": {1}}, None)


def retry_rejected_text(checks: Checks) -> None:
    """`all_backends.edit_template` has the retries on request and after an hour."""
    checks.sync(services("web"))
    catalog = services("web") + services("shop", template="page")
    reported = {"shop": "shop.http"}
    lines = f"    errorfile 503 {TEMPLATES}/{{{{service}}}}.http\n"
    write_template("page", lines)
    checks.expect("a missing file is rejected", checks.sync(catalog), {"shop": None}, 1, reported)
    outcome = checks.sync(service("web", 2) + service("shop", 2, 3, template="page"))
    checks.expect("other instances cause no retry", outcome, {"web": {2}, "shop": None}, 0, reported)
    for trigger in ("retry", "take-over"):
        checks.expect(f"nor does the trigger {trigger}", checks.sync(catalog, trigger=trigger), {}, 0, reported)
    checks.expect("nor does a new service", checks.sync(catalog + services("api")), {"api": {1}}, 1, reported)
    (TEMPLATES / "hosts.map").write_text("shop.example.com svc.shop\n")
    checks.expect("nor does a map", checks.sync(catalog), {}, 1, reported)
    checks.master.reload(checks.script.signal_reload)
    checks.expect("nor does the operator's reload", checks.sync(catalog), {}, 0, reported)
    write_template("page", lines + "    # Edited.\n")
    checks.expect("another text is tried", checks.sync(catalog), {}, 1, reported)
    (TEMPLATES / "shop.http").write_text(PAGE)
    checks.expect("so is the same text with other findings", checks.sync(catalog), {"shop": {1}}, 1)

    # `haproxy -c` sees the template alone, so it cannot find this conflict.
    checks.reset(MAIN + "    id 77\n")
    checks.sync(services("web"))
    write_template("page", "    id 77\n")
    reported = {"shop": "may also be in haproxy.cfg"}
    checks.expect("a conflict with haproxy.cfg is rejected", checks.sync(catalog), {"shop": None}, 1, reported)
    checks.expect("it is not tried again", checks.sync(catalog), {}, 0, reported)
    MAIN_FILE.write_text(MAIN)
    checks.expect("an edit of haproxy.cfg causes a retry", checks.sync(catalog), {"shop": {1}}, 1)


def reject_whole_template(checks: Checks) -> None:
    catalog = services(*(f"s{number}" for number in range(20)))
    checks.sync(catalog)
    pools: dict[str, set[int] | None] = {"s0": {1}, "s19": {1}}
    for what, line in {"a typo": "balanse first", "a bad server option": "default-server ssl"}.items():
        reported = {write_template("default", f"{DEFAULT}    {line}\n"): "`haproxy -c` finds"}
        checks.expect(f"{what} rejects 20 backends with one reload", checks.sync(catalog), pools, 1, reported)
    write_template("good", DEFAULT)
    outcome = checks.sync(catalog + services("web", template="good"), trigger="request")
    checks.expect("another template in that reload is loaded", outcome, {"web": {1}}, 3, reported)


def prepare_start(checks: Checks) -> None:
    checks.reset(MAIN + "backend svc.legacy\n")
    page = TEMPLATES / "old.http"
    page.write_text(PAGE)
    write_template("page", f"    errorfile 503 {page}\n")
    write_template("edited", DEFAULT)
    catalog = services("shop", template="page") + services("api", template="edited")
    checks.sync(catalog + services("web"))
    checks.script.haproxy.stop()

    # HAProxy now needs a corrected backend, and a new one.
    page.unlink()
    write_template("page", DEFAULT)
    MAIN_FILE.write_text(MAIN + "    use_backend svc.needed if { path /needed }\nbackend svc.legacy\n")
    write_template("default", DEFAULT + "    http-request deny if { path /admin }\n")
    write_template("edited", BROKEN)
    write_template("quote", "    description Bob's\n")
    write_template("tls", "    default-server ssl\n")
    catalog += service("web", 2) + services("needed", "legacy")
    catalog += services("quote", template="quote") + services("tls", template="tls")
    # On a new machine, no earlier call has learned the path of haproxy.cfg. Each call waits ten seconds.
    fresh = HOME / "fresh/backends"
    fresh.mkdir(parents=True)
    os.chown(fresh, USER, USER)
    fresh.with_name("haproxy.cfg").write_text(MAIN_FILE.read_text())
    # A third machine could start, until the backend of an HTTP frontend changes to TCP.
    misfit = HOME / "misfit/backends"
    misfit.mkdir(parents=True)
    os.chown(misfit, USER, USER)
    misfit.with_name("haproxy.cfg").write_text(MAIN.replace("default_backend web", "default_backend svc.web"))
    (misfit / "svc.web.cfg").write_text(file_of("web").read_text())
    write_template("tcp", "    mode tcp\n")
    with ThreadPoolExecutor() as threads:
        tcp = inputs(services("web", template="tcp"))
        third = threads.submit(call, tcp, OPTION, f"--directory={misfit}", backend="@all")
        first = threads.submit(call, inputs(catalog), OPTION, f"--directory={fresh}", backend="@all")
        result = call(inputs(catalog), OPTION, backend="@all")

    def backends(directory: Path) -> set[str]:
        return {path.stem.removeprefix("svc.") for path in directory.glob("svc.*")}

    holds = result.status == 1 and "cannot update HAProxy" in result.errors and REPORT not in result.output
    check(holds, "stopped: the run fails, and reports no service", result)
    seen = backends(DIRECTORY)
    check(seen == {"api", "needed", "shop", "web"}, "stopped: it gets only the new backends without a fault", seen)
    holds = "/admin" in file_of("web").read_text() and "nonsense" not in file_of("api").read_text()
    check(holds, "stopped: it gets only the changed backends without a fault")
    skipped = result.errors.partition("Skipped")[2]
    holds = all(f"svc.{name}" in skipped for name in ("api", "legacy", "quote", "tls")) and "svc.web" not in skipped
    check(holds, "stopped: the error lists the backends that were skipped", result)
    check('["svc.needed", "svc.shop", "svc.web"]' in JOURNAL.read_text(), "stopped: the saved ones are stale")
    holds = first.result().status == 1 and backends(fresh) == {"needed", "shop", "web"}
    check(holds, "stopped: a first call finds haproxy.cfg beside the directory", (first.result(), backends(fresh)))
    holds = "Skipped svc.web" in third.result().errors and "mode tcp" not in (misfit / "svc.web.cfg").read_text()
    check(holds, "stopped: it gets no backend that keeps valid files from starting", third.result())
    checks.script.haproxy.start()
    until("HAProxy has started", checks.master.worker, limit=LIMIT)
    pools: dict[str, set[int] | None] = {"api": {1}, "needed": {1}, "shop": {1}, "web": {2}}
    check({name: checks.running(name) for name in pools} == pools, "stopped: HAProxy then starts with every pool")
    write_template("edited", DEFAULT)
    catalog = [instance for instance in catalog if instance["name"] in pools]
    checks.expect("the next call reloads the stale backends", checks.sync(catalog), pools, 1)
    checks.expect("the call after that does not", checks.sync(catalog), pools)


def run(script: ScriptChecks) -> None:
    checks = Checks(script)
    for step in (
        keep_state,
        check_syntax,
        let_reload_judge,
        read_responses,
        overlap_reload,
        retry_rejected_text,
        reject_whole_template,
        prepare_start,
    ):
        checks.reset()
        step(checks)
    checks.reset()
