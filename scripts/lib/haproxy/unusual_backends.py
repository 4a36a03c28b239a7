"""Backends for which quorate-haproxy warns, or sends no `add server`."""

from ..isolated import check
from .script import FILE, MAIN, MAIN_FILE, Result, ScriptChecks, call, names, pool_of, saved

# HAProxy 3.4.0 crashes at startup if the external check is a backend's only type of check.
EXTERNAL = b"    option httpchk\n    option\texternal-check # a program\n    external-check command /bin/true\n"
CHECK = b"    default-server check\n"


def use_external_check(checks: ScriptChecks) -> None:
    MAIN_FILE.write_text(f"global\n    external-check\n{MAIN}")
    existing = b"    server 127.0.1.1:8080 127.0.1.1:8080\n    server 127.0.1.2:8080 127.0.1.2:8080\n"
    for what, lines in {
        "after another check": EXTERNAL,
        "before a conditional check": EXTERNAL + b".if defined(HTTP)\n    option httpchk\n.endif\n",
    }.items():
        checks.reset(lines + CHECK + existing)
        worker = checks.master.worker()
        result = call(pool_of(2, 3))
        holds = result.status == 1 and "external-check" in result.errors and "reload HAProxy" in result.errors
        check(holds and saved() == names(2, 3), f"script: an external check {what} fails an addition", result)
        is_safe = checks.master.worker() == worker and checks.master.statistics().keys() <= names(1, 2)
        check(is_safe and set(checks.master.pool()) == names(2), "script: HAProxy gets only the removal")
        checks.master.reload(checks.signal_reload)
        checks.expect("a reload adds that server, and a removal succeeds", call(pool_of(3)), names(3))
    for what, lines in {"replaced": EXTERNAL + b"    option httpchk\n" + CHECK, "unused": EXTERNAL}.items():
        checks.reset(lines)
        checks.expect(f"it adds a server if the external check is {what}", call(pool_of(1)), names(1))
    checks.reset()
    MAIN_FILE.write_text(MAIN)


def use_cookies(checks: ScriptChecks) -> None:
    key = b"    dynamic-cookie-key test\n"
    for lines, warns in {
        b"    cookie ROUTE insert indirect nocache # dynamic\n" + key: True,
        b"    cookie ROUTE insert dynamic\n" + key: False,
    }.items():
        checks.reset(lines)
        result = call(pool_of(1))
        holds = result.status == 0 and result.errors.count("warning: only a dynamic cookie") == warns
        is_silent = call(pool_of(1)) == Result(0, "", "")
        check(holds and is_silent, f"script: it {'warns once' if warns else 'does not warn'} for {lines!r}", result)


def use_many_options(checks: ScriptChecks) -> None:
    """`add server` takes 64 words, of which the script needs four, and two for the ID."""
    checks.reset(b"    default-server" + b" maxqueue 9" * 28 + b" maxconn 7\n")
    result = call(pool_of(1))
    checks.expect("it adds a server with 58 words of options", result, names(1))
    [row] = checks.master.statistics().values()
    check(row["slim"] == "7" and f"id {row['sid']}\n" in FILE.read_text(), "script: HAProxy gets the last words", row)
    checks.reset(b"    default-server" + b" maxqueue 9" * 30 + b"\n")
    checks.expect("it adds a server with 60 words of options, without its ID", call(pool_of(1)), names(1))
    checks.reset(b"    default-server" + b" maxqueue 9" * 30 + b" check\n")
    result = call(pool_of(1))
    holds = result.status == 1 and "more words than" in result.errors and saved() == names(1)
    check(holds and not checks.master.statistics(), "script: it leaves a server with 61 words to a reload", result)


def use_connection_limits(checks: ScriptChecks) -> None:
    for line, limit in {
        "maxconn 9 inter 1s maxconn '7'": "7",
        "minconn 0 maxconn 7": "7",
        "minconn 2 maxconn 7": "7",
        "minconn 9 maxconn 7": "9",
        "minconn 9": "9",
        "maxconn 0": "",
    }.items():
        checks.reset(f"    default-server {line}\n".encode())
        result = call(pool_of(1))
        limits = [row["slim"] for row in checks.master.statistics().values()]
        check(limits == [limit], f"script: `{line}` gives the limit {limit!r}", (limits, result))


def run(checks: ScriptChecks) -> None:
    use_external_check(checks)
    use_cookies(checks)
    use_many_options(checks)
    use_connection_limits(checks)
