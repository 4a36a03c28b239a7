"""The servers that quorate-haproxy marks as new and reports, until HAProxy's check of them passes."""

import json
import re
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from ..harness import until
from ..isolated import check
from .all_backends import OPTION, REPORT, Checks, file_of, write_template
from .master import LIMIT
from .relay import THROUGH_RELAY, Exchange, relay
from .script import FILE, MAIN, Result, ScriptChecks, call, names
from .traffic import Handler, Stream, WebServer

UNREADY = "quorate-unready-instances: "
# Requests go to svc.web if it exists.
CHECKED_MAIN = f"global\n    max-spread-checks 100ms\n{MAIN}    use_backend %[str(svc.web)]\n"
# A server gets one check when it is added or loaded, and more only while it is down. No check times out.
CHECKED = """    option httpchk GET /health
    timeout check 1h
    default-server check inter 1h downinter 100ms rise 1
"""
# No other check listens on these addresses, so none leaves a closed connection that would block them.
HEALTHY, OTHER, FAILING, SILENT = NUMBERS = (21, 22, 23, 24)


class HeldHandler(Handler):
    server: "Instance"

    def do_GET(self) -> None:  # noqa: N802
        if self.path == "/health":
            self.server.answers_checks.wait()
        super().do_GET()


class Instance(WebServer):
    """While `answers_checks` is clear, a health check gets no result, and other requests succeed."""

    def __init__(self, number: int) -> None:
        self.answers_checks = threading.Event()
        self.answers_checks.set()
        super().__init__(f"127.0.1.{number}")
        self.RequestHandlerClass = HeldHandler

    def server_bind(self) -> None:
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        super().server_bind()


@contextmanager
def running_instances() -> Iterator[dict[int, Instance]]:
    instances = {number: Instance(number) for number in NUMBERS}
    yield instances
    for instance in instances.values():
        instance.answers_checks.set()
        instance.die()


def unready(result: Result) -> dict[str, str]:
    """Like the agent, this reads only the last line, or the one before the failed services."""
    lines = result.output.splitlines()
    if lines and lines[-1].startswith(REPORT):
        lines.pop()
    return dict(json.loads(lines[-1].removeprefix(UNREADY))) if lines and lines[-1].startswith(UNREADY) else {}


def polls(exchanges: list[Exchange]) -> list[str]:
    """The responses from which a call read the results of the checks."""
    return [response for command, response in exchanges if "show stat " in command]


class NewServers:
    """The checks for the backend `web`, or with `is_all` for the service `web` of @all."""

    def __init__(self, checks: Checks, instances: dict[int, Instance], is_all: bool) -> None:
        self.checks, self.master, self.instances, self.is_all = checks, checks.master, instances, is_all
        self.backend, self.file = ("svc.web", file_of("web")) if is_all else ("web", FILE)

    def reset(self, lines: str = CHECKED) -> None:
        """Leaves an empty backend with these lines."""
        for number, instance in self.instances.items():
            instance.health_status = 500 if number == FAILING else 200
            instance.answers_checks.set()
        self.checks.reset(CHECKED_MAIN, b"" if self.is_all else lines.encode())
        if self.is_all:
            write_template("default", lines)
            self.call(9)  # Only an instance creates a backend.
            self.call()

    def call(self, *numbers: int, option: str = OPTION, task: str | None = "lb") -> Result:
        """The number 0 is an instance without a port."""
        services = {
            f"web-{number}": {"name": "web", "address": f"127.0.1.{number}", "port": 8080 if number else 0}
            for number in numbers
        }
        text = json.dumps({"task": task, "trigger": "services", "services": services})
        return call(text, OPTION, option, backend="@all" if self.is_all else "web")

    def settle(self, *numbers: int) -> Result:
        """Repeats a call until every server has a result. On a busy machine, that can take more than three seconds."""

        def attempt() -> Result | None:
            result = self.call(*numbers)
            reasons = unready(result)
            is_settled = all(key == f"web-{FAILING}" and "(500)" in reason for key, reason in reasons.items())
            return result if is_settled else None

        return until("the checks of the new servers have results", attempt, limit=LIMIT)

    def marked(self) -> set[int]:
        return set(map(int, re.findall(r"^    server 127\.0\.1\.(\d+):.* # new$", self.file.read_text(), re.MULTILINE)))

    def check(self, holds: bool, what: str, seen: object = "") -> None:
        check(holds, f"new servers{' of @all' if self.is_all else ''}: {what}", (seen, self.file.read_text()))

    def expect(self, what: str, result: Result, new: set[int], status: int = 0) -> None:
        is_reported = unready(result).keys() == {f"web-{number}" for number in new}
        holds = is_reported and result.output.count(UNREADY) == bool(new) and self.marked() == new
        self.check(holds and result.status == status, what, result)

    def reload(self) -> None:
        self.master.reload(self.checks.script.signal_reload)

    def await_status(self, number: int, status: str) -> None:
        [name] = names(number)
        until(f"{name} is {status}", lambda: self.master.pool(self.backend)[name] == status, limit=LIMIT)

    def add_healthy_server(self, what: str) -> None:
        def attempt() -> Result | None:
            """On a busy machine, the check can take longer than the call waits."""
            self.call()
            result = self.call(HEALTHY)
            return result if "added" in result.output and UNREADY not in result.output else None

        self.expect(what, until(what, attempt, limit=LIMIT), set())

    def follow_failing_server(self) -> None:
        self.reset()
        self.add_healthy_server("a call waits until the first check passes")
        with relay(self.master.send) as exchanges:
            result = self.call(HEALTHY, FAILING, option=THROUGH_RELAY)
        self.expect("a server whose check fails is marked and reported, with exit status 0", result, {FAILING})
        # A call that continued to wait would poll dozens of times. It repeats a poll only if the response is late.
        count = sum("L7STS" in response for response in polls(exchanges))
        self.check(bool(polls(exchanges)) and count <= 2, "its first result ends the wait", count)
        reason = "HAProxy's check of 127.0.1.23:8080 fails: Layer7 wrong status (500)"
        written = self.file.stat().st_ctime_ns
        result = self.settle(HEALTHY, FAILING)
        holds = result == Result(0, f'{UNREADY}{{"web-23": "{reason}"}}\n', "")
        self.check(holds and self.file.stat().st_ctime_ns == written, "a repeat only prints the reason", result)
        self.call(OTHER, FAILING)
        self.check(self.master.pool(self.backend).keys() == names(OTHER, FAILING), "it delays no other change")
        self.expect("that change does not clear its mark", self.settle(OTHER, FAILING), {FAILING})
        result = self.call(0, OTHER, FAILING)
        self.expect("a call that fails reports it too", result, {FAILING}, 1)
        if self.is_all:
            self.check(result.output.splitlines()[-1].startswith(REPORT), "the failed services come last", result)
        self.reload()
        self.expect("its mark outlasts a reload", self.call(OTHER, FAILING), {FAILING})
        self.expect("its removal ends the report", self.call(OTHER), set())

        self.settle(OTHER, FAILING)
        self.instances[FAILING].health_status = 200
        self.await_status(FAILING, "UP")
        self.expect("a later call clears the mark once a check passes", self.settle(OTHER, FAILING), set())
        self.instances[FAILING].health_status = 500
        self.reload()
        self.await_status(FAILING, "DOWN")
        self.expect("a server that has passed is not reported when it is down", self.call(OTHER, FAILING), set())
        self.expect("nor when it is kept beside a replacement", self.settle(HEALTHY, FAILING), set())

    def follow_unchecked_server(self) -> None:
        self.reset()
        self.settle(HEALTHY)
        self.instances[SILENT].answers_checks.clear()
        with relay(self.master.send) as exchanges:
            result = self.call(SILENT, option=THROUGH_RELAY)
        self.expect("the wait ends without a result, and the server stays new", result, {SILENT})
        is_up = self.master.pool(self.backend) == dict.fromkeys(names(SILENT), "UP")
        self.check(is_up and "has not passed yet" in result.output, "HAProxy calls that server up", result)
        first = polls(exchanges)[0]
        is_applied = f".{SILENT}:8080," in first and not re.search(rf"\.{HEALTHY}:8080,.*,UP", first)
        self.check(is_applied, "the addition and the removal precede the wait", first)
        with relay(self.master.send) as exchanges:
            result = self.call(SILENT, option=THROUGH_RELAY)
        self.expect("the next call reports it again", result, {SILENT})
        self.check(len(polls(exchanges)) <= 2, "that call adds nothing, and does not wait", len(polls(exchanges)))
        self.instances[SILENT].answers_checks.set()
        self.expect("the result clears the mark", self.settle(SILENT), set())

    def return_server(self) -> None:
        self.reset()
        self.settle(HEALTHY)
        stream = Stream("127.0.0.1")  # Keeps HAProxy from deleting the server.
        self.call()
        result = self.call(HEALTHY)
        [row] = self.master.statistics(self.backend).values()
        self.check(row["check_status"] == "L7OK", "a returning server shows its old result", row)
        self.expect("that result does not count", result, {HEALTHY})
        stream.close()
        self.reload()
        self.expect("the next one does", self.settle(HEALTHY), set())
        self.reset(CHECKED + "    default-server fall 1\n")
        self.add_healthy_server("a check passes with `fall 1`")

    def remove_check(self) -> None:
        self.reset()
        self.settle(FAILING)
        if self.is_all:
            write_template("default", "    balance roundrobin\n")
        else:
            self.file.write_text(self.file.read_text().replace(CHECKED, ""))
            self.reload()
        self.expect("a server loses its mark with its check", self.call(FAILING), set())
        with relay(self.master.send) as exchanges:
            result = self.call(FAILING, 9, option=THROUGH_RELAY)
        self.expect("a server without a check gets none", result, set())
        self.check(not polls(exchanges), "the call does not wait for it", exchanges)

    def send_no_task(self) -> None:
        self.reset()
        self.expect("an input without a task marks nothing", self.call(FAILING, task=None), set())
        self.await_status(FAILING, "DOWN")
        self.expect("a server that is already in the file is not new to a task", self.call(FAILING), set())
        self.call()
        self.call(FAILING)
        self.expect("an input without a task keeps and reports a mark", self.call(FAILING, task=None), {FAILING})
        self.reset(CHECKED + "    balance source\n")
        self.expect("a server that HAProxy rejects is new", self.call(HEALTHY), {HEALTHY}, 1)
        self.reload()
        self.expect("it passes after a reload", self.settle(HEALTHY), set())

    def load_servers(self) -> None:
        self.reset()
        self.settle(HEALTHY, OTHER, FAILING)
        self.instances[OTHER].health_status = 500
        write_template("default", CHECKED + "    default-server maxconn 7\n")
        result = self.call(HEALTHY, OTHER, FAILING)
        self.expect("an edit of the template keeps the marks, and adds none", result, {FAILING})
        self.instances[OTHER].health_status = 200

        def replace_machine() -> Result | None:
            """On a busy machine, the checks can take longer than the call waits."""
            self.checks.reset(CHECKED_MAIN)
            write_template("default", CHECKED)
            result = self.call(HEALTHY, OTHER, FAILING)
            return None if "has not passed yet" in result.output else result

        result = until("a call waits for the checks after its reload", replace_machine, limit=LIMIT)
        self.expect("every server of a new backend is new until its check passes", result, {FAILING})


def run(script: ScriptChecks) -> None:
    checks = Checks(script)
    with running_instances() as instances:
        one, every = NewServers(checks, instances, is_all=False), NewServers(checks, instances, is_all=True)
        for servers in (one, every):
            servers.follow_failing_server()
            servers.follow_unchecked_server()
            servers.return_server()
            servers.remove_check()
        one.send_no_task()
        every.load_servers()
    checks.reset()
