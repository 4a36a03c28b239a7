"""Calls examples/fleet/generate with good and bad lists, and compares what it writes with docs/haproxy.md."""

import os
import re
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path

from ..harness import default_binary
from ..isolated import attempt, check
from ..readme import sections

SERVICES = b"web 4\napi 0\n"
BALANCERS = b"lb1 10.0.0.5\nlb2 10.0.0.6\n"
# Other ways to write SERVICES and BALANCERS.
SPELLINGS: dict[str, Callable[[bytes], bytes]] = {
    "comments": lambda text: b"# caf\xe9 $(id) 1 2\n  #\n" + text.replace(b"\n", b" # old 1\n", 1) + b"#last",
    "blank lines": lambda text: b"\n" + text.replace(b"\n", b"\n \t\n\n"),
    "tabs and spaces": lambda text: b" \t" + text.replace(b" ", b"\t \t").replace(b"\n", b" \t\n"),
    "CRLF": lambda text: (text + b"\n").replace(b"\n", b"\r\n"),
    "a byte order mark": lambda text: b"\xef\xbb\xbf" + text,
    "a byte order mark before a comment": lambda text: b"\xef\xbb\xbf# list\n" + text,
    "no final newline": lambda text: text.rstrip(),
}
CODE = ['a"b', "${a}", "$(id)", "`id`", "a/b", "a&b", "a\\1", "../a", "*", "{{service}}", "-oX"]
NOT_ADDRESSES = [
    *("10.0.0", "10.0.0.256", "10.0.0.05", "10.0.0.7:22", "10.0.0.7/24", "root@lb", "a..test", "lb.test:22"),
    *(
        "[fd00::7]",
        "fd00:::7",
        "1::2::3",
        "fd000::7",
        "1:2:3:4:5:6:7",
        "1:2:3:4::5:6:7:8",
        "x::x",
        ":1::2",
        "1::2:",
        "fe80::1%eth0",
    ),
]
# A third line for each list, and a part of its error.
BAD_LINES = {
    "services": {
        **dict.fromkeys(["shop", "shop 1 2", "shop,1", "shop #1"], "expected a name"),
        **dict.fromkeys(["caf\u00e9 1", "shop\u00a01", "a 1\rb 1", "a 1 # old\rb 1"], "non-ASCII"),
        **{f"{name} 1": "invalid name" for name in [*CODE, "a.b"]},
        **{f"shop {count}": "invalid min_instances" for count in ("two", "-1", "04", "1.0", "1e3", "4294967296")},
        **dict.fromkeys(["web 4", "WEB 1"], "also at services:1"),
        f"{'a' * 61} 1": "more than 64 characters",
    },
    "balancers": {
        **dict.fromkeys(["lb3", "lb3 10.0.0.7 22"], "expected a name"),
        **{f"{name} 10.0.0.7": "invalid name" for name in [*CODE, "3lb"]},
        **{f"lb3 {address}": "invalid address" for address in CODE + NOT_ADDRESSES},
        **dict.fromkeys(["lb1 10.0.0.7", "lb3 10.0.0.5"], "also at balancers:1"),
    },
}


def files() -> dict[str, tuple[str, int]]:
    """The text and the modification time of each file that the generator could change."""
    paths = (path for directory in ("tasks", "edge", "backends") for path in Path(directory).rglob("*"))
    return {str(path): (path.read_text(), path.stat().st_mtime_ns) for path in paths if path.is_file()}


def generate(services: bytes = SERVICES, balancers: bytes = BALANCERS) -> tuple[bool, str]:
    Path("services").write_bytes(services)
    Path("balancers").write_bytes(balancers)
    return attempt("my fleet/generate")


def succeeds(what: str, services: bytes = SERVICES, balancers: bytes = BALANCERS) -> None:
    has_succeeded, output = generate(services, balancers)
    check(has_succeeded, f"it accepts {what}", output)


def fails(what: str, parts: list[str], services: bytes = SERVICES, balancers: bytes = BALANCERS) -> None:
    before = files()
    has_succeeded, output = generate(services, balancers)
    is_explained = all(part in output for part in parts)
    check(not has_succeeded and is_explained and files() == before, f"{what} is an error that changes no file", output)


def check_valid(binary: str) -> None:
    is_valid, output = attempt(binary, "config", "check", "-config-dir", "edge/shared", "-config-dir", "tasks")
    check(is_valid, "the generated configuration is valid", output)


def compare_with_page(page: str) -> None:
    target, task, _, backend = sections(page, "hcl|haproxy")["Write the files"]
    machines = {"lb1": "10.0.0.5", "lb2": "10.0.0.6"}

    def on(machine: str, text: str) -> str:
        return text.replace('"lb"', f'"{machine}"').replace("10.0.0.5", machines[machine])

    wanted = {"edge/shared/balancers.hcl": "".join(f"\n{on(machine, target)}" for machine in machines)}
    for service, minimum in (("web", 4), ("api", 0)):
        wanted[f"backends/{service}.cfg"] = backend.replace("backend web", f"backend {service}")
        text = task.replace('"web"', f'"{service}"').replace('every = "1m"', 'every = "5m"')
        text = text.replace("min_instances = 2", f"min_instances = {minimum}")
        for machine in machines:
            name = f"{machine}-{service}"
            wanted[f"tasks/{name}.hcl"] = on(machine, text.replace('name = "lb"', f'name = "{name}"'))
    found = {path: re.sub(r"\A# Generated .*\n", "", text) for path, (text, _) in files().items()}
    check(
        found == wanted,
        "it writes the page's target, task and backend, and nothing else",
        found.items() ^ wanted.items(),
    )


def reject_bad_lists() -> None:
    for name, lines in BAD_LINES.items():
        for line, problem in lines.items():
            # The first two lines would change files.
            lists = {"services": SERVICES.replace(b"4", b"5"), "balancers": BALANCERS}
            lists[name] += line.encode()
            fails(f"{line!a} in {name}", [f"{name}:3", problem], **lists)
    fails("UTF-16", ["services:1", "UTF-8"], SERVICES.decode().encode("utf-16"))
    fails("a task name for two pairs", ["a-b-c", "services:1", "balancers:2"], b"b-c 1\nc 1\n", b"a ::1\na-b ::2\n")
    fails("an empty list", ["services: the list is empty"], b"")
    fails("a list with only comments", ["balancers: the list is empty"], balancers=b"# lb1 10.0.0.5\n")
    before = files()
    Path("balancers").unlink()
    has_succeeded, output = attempt("my fleet/generate")
    check(
        not has_succeeded and "balancers: no such file" in output and files() == before, "so is a missing list", output
    )


def change_lists() -> None:
    own = {
        "tasks/pool.hcl": "# mine\n",
        "tasks/lb1-cart.hcl": "",
        "edge/shared/consul.hcl": "",
        "backends/api.cfg": "# mine\n",
    }
    own["tasks/copy of lb1-api.hcl"] = Path("tasks/lb1-api.hcl").read_text()
    for path, text in own.items():
        Path(path).write_text(text)
    before = files()
    succeeds("a new service", b"shop 1\n" + SERVICES)
    changed = {path for path, _ in files().items() ^ before.items()}
    check(
        changed == {"tasks/lb1-shop.hcl", "tasks/lb2-shop.hcl", "backends/shop.cfg"}, "no other file changes", changed
    )
    fails("a task whose file the user wrote", ["tasks/lb1-cart.hcl: "], b"cart 1\n")

    succeeds("fewer lines", b"web 4\n", b"lb1 10.0.0.5\n")
    kept = {*own, "tasks/lb1-web.hcl", "backends/web.cfg"}
    wanted = kept | {"backends/shop.cfg", "edge/shared/balancers.hcl"}
    check(set(files()) == wanted, "only the tasks of the removed lines are deleted", set(files()) ^ wanted)
    check(all(files()[path] == before[path] for path in kept), "the user's files are unchanged")
    check("lb2" not in Path("edge/shared/balancers.hcl").read_text(), "the removed machine has no target")
    for path in own:
        Path(path).unlink()


def add_firewall(page: str, binary: str) -> None:
    template = Path("my fleet/templates/firewall.hcl")
    template.write_text(sections(page, "hcl")["Add a firewall"][0])
    names = [f"app{number}" for number in range(100)]
    succeeds("a hundred services", "".join(f"{name} 2 # comment\r\n" for name in names).encode())
    task = Path("tasks/firewall.hcl").read_text()
    check(re.findall(r'"(app\d+)"', task) == names, "the firewall's task has all their names", task)
    check_valid(binary)
    template.unlink()
    succeeds("the removal of that template")
    check(not Path("tasks/firewall.hcl").exists(), "its task is deleted")


def run(page: str, example: Path) -> None:
    binary = default_binary()
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        shutil.copytree(example, "my fleet")
        succeeds("plain lists")
        compare_with_page(page)
        before = files()
        for name, spell in SPELLINGS.items():
            succeeds(name, spell(SERVICES), spell(BALANCERS))
            check(files() == before, "no file is written again")
        reject_bad_lists()
        change_lists()
        unusual = b"a fd00::5\nb lb-2.Example.com.\nc 1:2:3:4:5:6:7:8\nD_1 255.0.0.1\n"
        succeeds("unusual names and addresses", f"3Scale_x 999999999\n{'a' * 60} 1\n".encode(), unusual)
        check_valid(binary)
        is_bracketed = '"[fd00::5]:22"' in Path("edge/shared/balancers.hcl").read_text()
        is_plain = '"quorate@fd00::5"' in Path("tasks/a-3Scale_x.hcl").read_text()
        check(is_bracketed and is_plain, "an IPv6 address has brackets in the target, but not for ssh")
        add_firewall(page, binary)
