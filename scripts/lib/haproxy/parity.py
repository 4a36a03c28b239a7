"""For a table of backends, compares the servers that quorate-haproxy adds with the same file after a reload."""

from collections import Counter
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import NamedTuple

from ..harness import Server, until
from ..isolated import check
from ..isolated import run as run_command
from ..readme import sections
from .master import LIMIT, Master
from .options import weighted
from .script import ScriptChecks, call
from .traffic import connect

PLAIN, TLS, PROXY, PROXY_AND_TLS = range(9001, 9005)
NUMBERS = (1, 2, 3, 4)
INSTANCES = """defaults
    mode http
    timeout client 5m
    timeout tarpit 5m
frontend instances
    http-request tarpit if { path /never }
    http-request return status 500 if { path /error }
    http-request return status 200 hdr Instance %[so_name]
"""
CHECKED = "option httpchk; timeout check 1m; default-server check inter 500ms rise 1 fall 10"
# A check that passed would reset the count of errors.
OBSERVED = "option httpchk GET /never; default-server check inter 1h fall 1 observe layer7"
SSL = "ssl verify none"
HASHED = "balance uri; hash-type consistent"
HEALTHY = {"health": {"L7OK"}, "reached": 4}


class Backend(NamedTuple):
    """Semicolons separate the lines. `expected` keeps two equally broken pools from passing."""

    lines: str
    expected: dict[str, object]
    port: int = PLAIN
    # Passed with --weights, in the order of NUMBERS.
    weights: tuple[int, ...] = ()


BACKENDS = [
    Backend(f"{CHECKED} {SSL}", HEALTHY | {"reuses": True}, TLS),
    Backend(f"{CHECKED} send-proxy", HEALTHY, PROXY),
    Backend(f"{CHECKED} send-proxy-v2 no-send-proxy", HEALTHY, PROXY),
    Backend(f"{CHECKED} proxy-v2-options crc32c", {"health": {"L7OK"}}, PROXY),
    Backend(f"{CHECKED} send-proxy-v2-ssl; default-server 'ssl' verify none", HEALTHY, PROXY_AND_TLS),
    Backend(f"{CHECKED} send-proxy; default-server no-send-proxy", HEALTHY),
    Backend(f"{CHECKED} {SSL} send-proxy port {PLAIN}", HEALTHY, PROXY_AND_TLS),
    Backend(f"{CHECKED} {SSL} send-proxy addr 127.0.2.9", HEALTHY, PROXY_AND_TLS),
    Backend(f"{CHECKED} {SSL} send-proxy port {TLS} check-ssl", HEALTHY, PROXY_AND_TLS),
    Backend(f"{CHECKED} {SSL} check-sni port", HEALTHY, TLS),
    Backend(f"{CHECKED} agent-send ssl # send-proxy", HEALTHY),
    Backend(f"{CHECKED} agent-check agent-port 9", HEALTHY),
    Backend("default-server agent-check agent-port 9", {"reached": 4}),
    Backend("http-reuse always", {"reuses": True}),
    Backend("default-server pool-max-conn 0", {"reuses": False}),
    Backend(f"{OBSERVED} on-error mark-down", {"errors": 10}),
    Backend(f"{OBSERVED} error-limit 3", {"errors": 3}),
    Backend("balance random", {"reached": 4}),
    Backend("balance first; default-server maxconn 10", {"reached": 1}),
    Backend(HASHED, {"reached": 4}),
    Backend(f"{HASHED}; server sorry 127.0.2.9:{PLAIN} backup", {"reached": 4}),
    Backend(HASHED, {"weights": [1, 2, 0, 5], "reached": 3}, weights=(1, 2, 0, 5)),
    Backend("default-server weight 9", {"shares": [1, 2, 3, 4]}, weights=(1, 2, 3, 4)),
    Backend("cookie SERVER insert indirect nocache dynamic; dynamic-cookie-key test", {"sticky": 4}),
]


def start_instances(work: Path) -> Server:
    """A second HAProxy plays the instances, and rejects a connection that has the wrong protocol."""
    pem = work / "instances.pem"
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", str(pem)]
    run_command("openssl", "req", "-x509", *key, "-subj", "/CN=web", "-out", pem)
    protocols = {PLAIN: "", TLS: f"ssl crt {pem}", PROXY: "accept-proxy", PROXY_AND_TLS: f"accept-proxy ssl crt {pem}"}
    binds = [f"    bind 127.0.2.9:{PROXY_AND_TLS}\n"]  # Plain, for a check with its own address.
    for number in NUMBERS:
        binds += [f"    bind 127.0.2.{number}:{port} name {number} {words}\n" for port, words in protocols.items()]
    (work / "instances.cfg").write_text(INSTANCES + "".join(binds))
    words = ["haproxy", "-db", "-n", "200", "-f", str(work / "instances.cfg")]
    server = Server(work / "instances", words, f"127.0.2.4:{PLAIN}")
    until("the instances have started", lambda: server.expect("GET", "/"), limit=LIMIT)
    return server


def get(connection: HTTPConnection, path: str, **headers: str) -> HTTPResponse:
    connection.request("GET", path, headers=headers)
    response = connection.getresponse()
    response.read()
    return response


def rows(master: Master) -> list[dict[str, str]]:
    return [row for name, row in sorted(master.statistics().items()) if name != "sorry"]


def await_health(master: Master) -> set[str]:
    """The results of the checks. A timeout means only that this machine is busy."""

    def results() -> set[str] | None:
        found = {row["check_status"].removeprefix("* ") for row in rows(master)}
        return None if any(result in ("", "INI") or "TOUT" in result for result in found) else found

    return until("every server was checked", results, limit=LIMIT)


def count_errors(master: Master, connection: HTTPConnection) -> int:
    """How many errors the first server that goes down has returned."""
    for _ in range(100):
        get(connection, "/error")
        if down := [row for row in rows(master) if row["status"].startswith("DOWN")]:
            return int(down[0]["lbtot"])
    return 0


def count_sticky(connection: HTTPConnection, cookies: dict[str, str]) -> int:
    return sum(
        all(get(connection, "/", Cookie=cookie).getheader("Instance") == instance for _ in range(3))
        for instance, cookie in cookies.items()
    )


def observe(master: Master, backend: Backend) -> dict[str, object]:
    weights = [int(row["uweight"]) for row in rows(master)]
    seen: dict[str, object] = {"ids": [row["sid"] for row in rows(master)], "weights": weights}
    with closing(connect("127.0.0.1")) as connection:
        if "errors" in backend.expected:
            return seen | {"errors": count_errors(master, connection)}
        if "check inter" in backend.lines:
            seen["health"] = await_health(master)
        responses = [get(connection, f"/page/{page * 7919}") for page in range(200)]
        instances = [response.getheader("Instance", "failed") for response in responses]
        counts = Counter(instances)
        seen["reached"] = len(counts.keys() - {"failed"})
        if "balance uri" in backend.lines or "balance first" in backend.lines:
            seen["routes"] = "".join(instances)
        elif "balance random" not in backend.lines:
            seen["shares"] = [round(counts[str(number)] * sum(weights) / len(instances)) for number in NUMBERS]
        seen["reuses"] = sum(int(row["reuse"]) for row in rows(master)) > len(instances) / 2
        cookies = {
            instance: cookie.partition(";")[0]
            for instance, response in zip(instances, responses, strict=True)
            if (cookie := response.getheader("Set-Cookie"))
        }
        return seen | {"cookies": cookies, "sticky": count_sticky(connection, cookies)}


def compare(checks: ScriptChecks, backend: Backend, title: str) -> None:
    checks.reset("".join(f"    {line}\n" for line in backend.lines.split("; ")).encode())
    final = dict(zip(NUMBERS, backend.weights or NUMBERS, strict=True))
    # The servers arrive in another order than that of the file, and the first two change their weights.
    for weights in ({4: 0, 2: 7}, final):
        text = weighted({f"127.0.2.{number}:{backend.port}": str(weight) for number, weight in weights.items()})
        result = call(text, *(["--weights"] if backend.weights else []))
        if result.status or result.errors:
            check(False, f"parity: the script adds the servers of {title}", result)
    added = observe(checks.master, backend)
    checks.master.reload(checks.signal_reload)
    loaded = observe(checks.master, backend)
    holds = added == loaded and all(added[key] == value for key, value in backend.expected.items())
    check(holds, f"parity: {title}", f"added:    {added}\nloaded:   {loaded}\nexpected: {backend.expected}")


def run(checks: ScriptChecks, work: Path, page: str) -> None:
    instances = start_instances(work)
    _, page_backend = sections(page, "haproxy")["Write the files"]
    compare(checks, Backend(page_backend.removeprefix("backend web\n"), HEALTHY | {"reuses": True}), "the page")
    for backend in BACKENDS:
        title = backend.lines.replace(CHECKED, "check").replace(OBSERVED, "observe")[:90]
        compare(checks, backend, title + (" --weights" if backend.weights else ""))
    instances.kill()
