"""The comment in which quorate-haproxy records a backend's task and services, and the tasks that it then rejects."""

import json

from ..isolated import attempt, check
from .options import instances_of
from .script import BACKEND, FILE, Result, ScriptChecks, call, names

PREFIX = b"# quorate-haproxy owner: "
REJECTED = "so nothing was changed. Check the backend's name in the command"


def sent_by(task: object, *services: object) -> str:
    """An input with one instance for each of `services`."""
    return json.dumps(json.loads(instances_of(*services)) | {"task": task})


def comments() -> list[bytes]:
    return [line.partition(PREFIX)[2] for line in FILE.read_bytes().splitlines() if PREFIX in line]


def expect_owner(what: str, result: Result, task: str, *services: str) -> None:
    owner = {"backend": "web", "task": task, "services": list(services)}
    holds = result.status == 0 and [json.loads(comment) for comment in comments()] == [owner]
    check(holds, f"owner: {what}", (result, comments()))


def expect_no_write(what: str, text: str) -> None:
    # While the file is open, a replacement cannot reuse its inode.
    with FILE.open():
        before = FILE.stat().st_ino, FILE.read_bytes()
        result = call(text)
        check(
            result == Result(0, "", "") and (FILE.stat().st_ino, FILE.read_bytes()) == before, f"owner: {what}", result
        )


def reject_copied_task(checks: ScriptChecks) -> None:
    checks.reset()
    expect_owner("the first task is recorded", call(sent_by("lb", "Web", "api", "web")), "lb", "api", "web")
    expect_no_write("a repeat with another order and case writes nothing", sent_by("lb", "API", "web", "web"))
    for message in (
        REJECTED,
        "task 'lb' with services ['api', 'web'], but task 'copy' sent ['shop']",
        "--service NAME",
    ):
        checks.expect_error(message, sent_by("copy", "shop"))
    checks.expect_error(REJECTED, sent_by("copy", "shop", None), backend="web --weights")


def change_owner(checks: ScriptChecks) -> None:
    expect_owner("a renamed task needs one shared service", call(sent_by("lb1", "WEB", "shop")), "lb1", "shop", "web")
    expect_owner("two clusters can take turns", call(sent_by("lb", "web")), "lb", "web")
    expect_owner("a task can switch its service", call(sent_by("lb", "blue")), "lb", "blue")
    expect_owner("--service hands the backend over", call(sent_by("a", "green"), "--service=green"), "a", "green")
    checks.expect_error(REJECTED, sent_by("lb", "blue"))
    result = call(sent_by("b", "red"), backend="web --service red")
    expect_owner("so does --service in the SSH command", result, "b", "red")
    expect_no_write("the new task then works without the option", sent_by("b", "red"))


def send_no_names(checks: ScriptChecks) -> None:
    for what, (text, servers) in {
        "without a task": (instances_of("shop", "shop"), names(1, 2)),
        "whose task is not a string": (sent_by(["copy"], "shop"), names(1)),
        "without service names": (sent_by("copy", None, "", 7), names(1, 2, 3)),
    }.items():
        result = call(text)
        checks.expect(f"it applies an input {what}", result, servers)
        expect_owner("that keeps the comment", result, "b", "red")


def send_no_instances(checks: ScriptChecks) -> None:
    for message in (REJECTED, "but task 'copy' sent no instances", "--service NAME"):
        checks.expect_error(message, sent_by("copy"))
    for what, text, command in (
        ("of the owner", sent_by("b"), "web"),
        ("without a task", instances_of(), "web"),
        ("of another task with --service", sent_by("copy"), "web --service red"),
    ):
        call(sent_by("b", "red"))
        result = call(text, backend=command)
        checks.expect(f"it applies an empty input {what}", result, set())
        expect_owner("that keeps the comment", result, "b", "red")
    expect_no_write("another task's empty input is accepted for an empty backend", sent_by("copy"))
    checks.reset(b"    server 127.0.1.1:8080 127.0.1.1:8080\n")
    checks.expect("any task can empty a backend without an owner", call(sent_by("copy")), set())
    call(sent_by("b", "red"))


def copy_file(checks: ScriptChecks) -> None:
    copy = FILE.with_name("shop.cfg")
    copy.write_bytes(FILE.read_bytes().replace(b"backend web", b"backend shop"))
    checks.master.reload(checks.signal_reload)
    result = call(sent_by("lb-shop", "shop"), backend="shop")
    holds = result.status == 0 and copy.read_bytes().count(PREFIX) == 1 and b'"lb-shop"' in copy.read_bytes()
    check(holds, "owner: a copied file gets its own", (result, copy.read_bytes()))
    copy.unlink()


def use_unusual_names(checks: ScriptChecks) -> None:
    checks.reset()
    odd = "caf\u00e9\u2028 '\"\\ ${x} #\0\r\n    server extra 127.0.1.9:80"
    services = sorted([odd, *(f"{number}{'s' * 100}" for number in range(100))])
    expect_owner("any name fits in one line", call(sent_by(odd, *services)), odd, *services)
    is_valid, output = attempt("haproxy", "-c", *checks.files)
    check(is_valid, "owner: HAProxy accepts that line", output)
    checks.expect_error(REJECTED, sent_by("copy", "shop"))


def edit_file(checks: ScriptChecks) -> None:
    checks.reset()
    FILE.write_bytes(BACKEND.replace(b"\n", b"\r\n"))
    expect_owner("a CRLF file gets the comment", call(sent_by("lb", "web")), "lb", "web")
    content = FILE.read_bytes()
    check(content.count(b"\n") == content.count(b"\r\n") == content.count(b"\r"), "owner: it stays CRLF", content)
    expect_no_write("a repeat does not write it", sent_by("lb", "web"))
    expect_no_write("nor does an input without a task", instances_of("web"))
    checks.expect_error(REJECTED, sent_by("copy", "shop"))

    FILE.write_bytes(BACKEND + PREFIX + b'{"backend": "web", "task": "old", "services": ["sh\xff')
    expect_owner("it replaces a damaged comment", call(sent_by("lb", "web")), "lb", "web")


def run(checks: ScriptChecks) -> None:
    reject_copied_task(checks)
    change_owner(checks)
    send_no_names(checks)
    send_no_instances(checks)
    copy_file(checks)
    use_unusual_names(checks)
    edit_file(checks)
