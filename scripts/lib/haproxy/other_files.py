"""When `quorate-haproxy @all` reloads for a map or for haproxy.cfg, and how it reports one that HAProxy rejects."""

import json

from ..isolated import check
from .all_backends import DEFAULT, TEMPLATES, Checks, Instance, Outcome, service, write_template
from .script import HOME, MAIN, MAIN_FILE, ScriptChecks, call, names, pool_of

MAP = TEMPLATES / "hosts.map"
WEB = service("web", 1)


def sync_with(checks: Checks, main: str, instances: list[Instance], **fields: object) -> Outcome:
    """Restores haproxy.cfg after the call, so that `Checks.expect` judges only the files that the call left."""
    before = MAIN_FILE.read_text()
    MAIN_FILE.write_text(main)
    outcome = checks.sync(instances, **fields)
    MAIN_FILE.write_text(before)
    return outcome


def load_maps(checks: Checks) -> None:
    def is_loaded(value: str) -> bool:
        return value in checks.master.send(f"@1 show map {MAP}")

    MAP.write_text("")
    MAIN_FILE.write_text(f"{MAIN}    use_backend %[src,map_ip({MAP})]\n")
    checks.master.reload(checks.script.signal_reload)
    checks.sync(WEB)
    MAP.write_text("10.9.0.1 first\n")
    checks.expect("a changed map takes one reload", checks.sync(WEB), {"web": {1}}, 1)
    check(is_loaded("first"), "@all: HAProxy then has that map")
    MAP.write_text(MAP.read_text())
    checks.expect("a map that is written with the same text takes none", checks.sync(WEB), {})
    for path in (TEMPLATES / ".hosts.map", TEMPLATES / "hosts.map.bak", TEMPLATES / "blocked.acl", HOME / "far.map"):
        path.write_text("10.9.0.1 old\n")
    checks.expect("nor do dot files, other files, and maps elsewhere", checks.sync(WEB), {})
    MAP.write_text("10.9.0.1 second\n")
    checks.expect("a map and a new service share a reload", checks.sync(WEB + service("api", 2)), {"api": {2}}, 1)
    check(is_loaded("second"), "@all: HAProxy then has that map")

    def sync_with_bad_map(instances: list[Instance], **fields: object) -> Outcome:
        MAP.write_text("no-address third\n")
        outcome = checks.sync(instances, **fields)
        MAP.write_text("10.9.0.1 fourth\n")
        return outcome

    outcome = sync_with_bad_map(service("web", 2))
    reported = {str(MAP): "HAProxy rejected"}
    checks.expect("a rejected map is reported by its path", outcome, {"web": {2}}, 1, reported)
    checks.expect("pools change without another attempt", sync_with_bad_map(WEB), {"web": {1}}, 0, reported)
    checks.expect("a request tries the map again", sync_with_bad_map(WEB, trigger="request"), {}, 1, reported)
    checks.expect("a corrected map applies at once", checks.sync(WEB), {}, 1)
    check(is_loaded("fourth"), "@all: HAProxy then has that map")


def load_configuration(checks: Checks) -> None:
    def is_loaded() -> bool:
        return "added" in checks.master.send("@1 show backend").split()

    checks.sync(WEB)
    checks.expect("a request without an edit takes no reload", checks.sync(WEB, trigger="request"), {})
    call(pool_of(5))
    checks.expect("a call for one backend is no edit", checks.sync(WEB, trigger="request"), {})
    # The check of the syntax has neither the variable nor the file.
    lines = '.if defined(HOME)\n    description "$HOME"\n.else\n    errorfile 503 /none\n.endif\n'
    MAIN_FILE.write_text(f"{MAIN}backend added\n{lines}")
    outcome = checks.sync(service("web", 2))
    checks.expect("an edit of haproxy.cfg takes no reload by itself", outcome, {"web": {2}})
    reloads = checks.master.reloads()
    result = call(json.dumps(json.loads(pool_of(6)) | {"task": "one", "trigger": "request"}))
    checks.script.expect("a request for one backend succeeds", result, names(6))
    check(checks.master.reloads() == reloads and not is_loaded(), "script: that request does not reload")
    checks.expect("a request loads the edit", checks.sync(WEB, trigger="request"), {"web": {1}}, 1)
    check(is_loaded(), "@all: HAProxy then has that edit")
    checks.expect("a second request takes no reload", checks.sync(WEB, trigger="request"), {})
    accepted = MAIN_FILE.read_text()
    MAIN_FILE.write_text(MAIN)
    checks.master.reload(checks.script.signal_reload)
    MAIN_FILE.write_text(accepted)
    checks.expect("a request undoes an edit that the operator loaded", checks.sync(WEB, trigger="request"), {}, 1)
    check(is_loaded(), "@all: HAProxy then has the earlier file")


def reject_configuration(checks: Checks) -> None:
    checks.sync(WEB)
    broken = MAIN + "    half an edit\n"
    checks.expect("a half-finished edit is not reported", sync_with(checks, broken, WEB), {})
    reported = {str(MAIN_FILE): "HAProxy rejected"}
    outcome = sync_with(checks, broken, service("web", 2), trigger="request")
    checks.expect("a rejected haproxy.cfg is reported by its path", outcome, {"web": {2}}, 1, reported)
    checks.expect("pools change without another attempt", sync_with(checks, broken, WEB), {"web": {1}}, 0, reported)
    checks.expect("a request tries the file again", sync_with(checks, broken, WEB, trigger="request"), {}, 1, reported)
    checks.expect("undoing the edit ends the report", checks.sync(WEB), {})

    template = write_template("default", DEFAULT + "    default-server maxconn 7\n")
    outcome = sync_with(checks, broken, WEB)
    reported[template] = f"while HAProxy rejects {MAIN_FILE}"
    checks.expect("a reload without drafts shows that a template is not at fault", outcome, {}, 2, reported)
    checks.expect("neither is tried again", sync_with(checks, broken, WEB), {}, 0, reported)
    checks.expect("the template is loaded once the file is corrected", checks.sync(WEB), {"web": {1}}, 1)


def check_syntax(checks: Checks) -> None:
    checks.sync(WEB)
    worker = checks.master.worker()
    broken = MAIN + "    description Bob's balancer\n"
    reported = {str(MAIN_FILE): f"line {len(broken.splitlines())}: unmatched quote"}
    outcome = sync_with(checks, broken, service("web", 2), trigger="request")
    checks.expect("a stray quote in haproxy.cfg prevents a requested reload", outcome, {"web": {2}}, 0, reported)
    MAP.write_text("10.9.0.1 first\n")
    checks.expect("it prevents that of a map", sync_with(checks, broken, WEB), {"web": {1}}, 0, reported)
    catalog = WEB + service("api", 2)
    outcome = sync_with(checks, broken, catalog)
    checks.expect("it prevents that of a new service", outcome, {"api": None}, 0, reported | {"api": str(MAIN_FILE)})
    check(checks.master.worker() == worker, "@all: HAProxy keeps its worker")
    checks.expect("both are loaded once the file is corrected", checks.sync(catalog), {"api": {2}}, 1)


def run(script: ScriptChecks) -> None:
    checks = Checks(script)
    for step in (load_maps, load_configuration, reject_configuration, check_syntax):
        checks.reset()
        step(checks)
    checks.reset()
