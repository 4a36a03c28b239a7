"""The agents, Consul servers and probes that the load benchmarks share. Everything runs on the loopback."""

import ctypes
import http.client
import itertools
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

REPO = Path(__file__).resolve().parents[2]
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def is_free(port: int) -> bool:
    try:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(type=kind) as probe:
                probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


# Below the ephemeral range, so that Linux gives none of them to another socket before its server has started.
PORTS = filter(is_free, itertools.cycle(range(21000, 32000)))


def release_binary() -> str:
    """Builds the workspace in release mode."""
    subprocess.run(["cargo", "build", "--release", "--bins"], cwd=REPO, check=True)
    return str(Path(os.environ.get("CARGO_TARGET_DIR", REPO / "target")) / "release/quorate")


def call(port: int, path: str, method: str = "GET", body: object = None) -> Any:
    data = None if method == "GET" else json.dumps(body).encode()
    request = urllib.request.Request(
        f"http://127.0.0.1:{port}{path}", data, {"Content-Type": "application/json"}, method=method
    )
    with OPENER.open(request, timeout=60) as answer:
        return json.loads(answer.read() or "null")


def until(what: str, condition: Callable[[], object], pause: float = 0.1, limit: float = 300) -> None:
    """Polls a condition. A long wait is logged every 15 s, and ends the benchmark after `limit` seconds."""
    begun, reported = time.monotonic(), 0.0
    while True:
        why = ""
        try:
            if condition():
                return
        except (OSError, http.client.HTTPException, ValueError, KeyError) as error:
            why = f" ({error!r})"
        waited = time.monotonic() - begun
        if waited > limit:
            sys.exit(f"{sys.argv[0]}: not within {limit:.0f} s: {what}{why}")
        if waited > reported + 15:
            reported = waited
            print(f"still waiting after {waited:.0f} s: {what}{why}", file=sys.stderr)
        time.sleep(pause)


def print_logs(home: Path) -> None:
    """Shows the end of each server's log after a failure, before the directory is deleted."""
    for log in sorted([*home.glob("*log"), *home.glob("*/*log"), *home.glob("*/*/quorate.log")]):
        last = log.read_text(errors="replace").splitlines()[-10:]
        print(f"--- {log.relative_to(home)}", *last, sep="\n", file=sys.stderr)


def cpu_seconds(pid: int) -> float:
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


class Server:
    """A process with the port of its API. It ends with the measurement."""

    def __init__(self, stack: ExitStack, home: Path, words: list[str], port: int) -> None:
        self.port, self.log = port, home / "log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(words, cwd=home, stdout=log, stderr=log)
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)

    def cpu(self) -> float:
        """Seconds of CPU time."""
        return cpu_seconds(self.process.pid)

    def children_cpu(self) -> float:
        """Seconds of CPU time of the live child processes. For an agent, that includes the guardian but no runs."""
        lists = Path(f"/proc/{self.process.pid}/task").glob("*/children")
        return sum(cpu_seconds(int(pid)) for file in lists for pid in file.read_text().split())

    def peak_mib(self) -> float:
        return self._status_mib("VmHWM:")

    def resident_mib(self) -> float:
        return self._status_mib("VmRSS:")

    def _status_mib(self, field: str) -> float:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split(field)[1].split()[0]) / 1024

    def check_running(self) -> None:
        if self.process.poll() is not None:
            sys.exit(f"{sys.argv[0]}: the agent exited with status {self.process.returncode}")

    def await_runs(self, count: int) -> None:
        """Reads the log, because requests would cost the agent CPU time."""

        def is_done() -> bool:
            self.check_running()
            return self.log.read_bytes().count(b"task completed") >= count

        until(f"{count} runs", is_done, 0.3, 300 + count / 20)


class Site:
    """The servers of one measurement."""

    def __init__(self, stack: ExitStack, binary: str) -> None:
        self.stack, self.binary = stack, binary
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-")))
        stack.push(lambda failure, _value, _trace: print_logs(self.home) if failure else None)
        self.seeds = [next(PORTS) for _ in range(3)]
        self.key = subprocess.check_output([binary, "keygen"], text=True).strip()

    def directory(self, name: str) -> Path:
        (self.home / name).mkdir()
        return self.home / name

    def consul(self) -> Server:
        program = subprocess.check_output([REPO / "scripts/fetch-consul"], text=True).strip()
        port = next(PORTS)
        ports = f"ports {{ http = {port} server = {next(PORTS)} serf_lan = {next(PORTS)} serf_wan = -1 dns = -1 }}"
        words = [program, "agent", "-server", "-bootstrap", "-bind=127.0.0.1", "-data-dir=.", "-hcl", ports]
        consul = Server(self.stack, self.directory("consul"), [*words, "-hcl", "disable_update_check = true"], port)
        until("Consul has a leader", lambda: call(port, "/v1/status/leader"))
        return consul

    def agent(self, name: str, text: str) -> Server:
        home, port = self.directory(name), next(PORTS)
        (home / "agent.hcl").write_text(f'id = "{name}"\nhttp_addr = "127.0.0.1:{port}"\n{text}')
        return Server(self.stack, home, [self.binary, "start", "-config-file", "agent.hcl"], port)

    def first_runs(self, count: int) -> Server:
        """A single agent that has run each of `count` tasks once."""
        agent = self.agent(
            f"a{count}", "".join(f'task {{\nname = "t{n}"\ncommand = ["true"]\n}}\n' for n in range(count))
        )
        agent.await_runs(count)
        return agent

    def member(self, number: int, text: str = "", cluster: str = "") -> Server:
        """`text` is added to the top level of the configuration, and `cluster` to the `cluster` block."""
        join = json.dumps([f"127.0.0.1:{seed}" for seed in self.seeds])
        port = self.seeds[number] if number < 3 else next(PORTS)
        gossip = f'bind = "127.0.0.1:{port}"\njoin = {join}\nexpect = 3\nencrypt = "{self.key}"\n'
        block = f"high_availability {{ cluster {{\n{cluster}\ngossip {{\n{gossip}}}\n}} }}\n"
        return self.agent(f"n{number:03}", block + text)

    def serf(self, count: int) -> list[Server]:
        """A converged Serf cluster. Its gossip is encrypted, as ours is."""
        key = subprocess.check_output(["serf", "keygen"], text=True).strip()
        binds = [f"127.0.0.1:{next(PORTS)}" for _ in range(count)]
        shared = [f"-encrypt={key}", "-retry-interval=1s", *(f"-retry-join={seed}" for seed in binds[:3])]
        agents = []
        for number, bind in enumerate(binds):
            name, port = f"serf{number:03}", next(PORTS)
            words = ["serf", "agent", f"-node={name}", f"-bind={bind}", f"-rpc-addr=127.0.0.1:{port}", *shared]
            agents.append(Server(self.stack, self.directory(name), words, port))

        def knows_all(agent: Server) -> bool:
            return len(set(re.findall(r"EventMemberJoin: (\S+)", agent.log.read_text()))) == count

        until("Serf membership converges", lambda: all(map(knows_all, agents)), 1)
        return agents

    def founders(self, text: str = "", cluster: str = "") -> list[Server]:
        agents = [self.member(number, text, cluster) for number in range(3)]

        def first_agent_leads() -> bool:
            agents[0].check_running()
            return bool(call(agents[0].port, "/status/cluster")["leader"] == "n000")

        until("the first agent is the leader", first_agent_leads)
        return agents


def register_services(consul: Server, count: int) -> None:
    """Registers one instance each of svc-0, svc-1 and so on."""
    call(consul.port, "/v1/catalog/register", "PUT", {"Node": "n", "Address": "10.0.0.1"})
    services = [{"ID": f"svc-{n}", "Service": f"svc-{n}", "Port": 80} for n in range(count)]
    operations = [{"Service": {"Verb": "set", "Node": "n", "Service": service}} for service in services]
    # Consul limits the size of a transaction.
    for first in range(0, count, 50):
        call(consul.port, "/v1/txn", "PUT", operations[first : first + 50])


def consul_settings(consul: Server) -> str:
    """The configuration of an agent that watches this Consul and applies changes immediately."""
    return (
        f'consul {{\naddress = "127.0.0.1:{consul.port}"\nservice_registration {{ enabled = false }}\n}}\n'
        "buffer_period { enabled = false }\n"
    )


def wrk(server: Server, path: str, seconds: int = 4) -> tuple[float, str]:
    """Requests per second, and the 99th percentile."""
    url = f"http://127.0.0.1:{server.port}{path}"
    text = subprocess.check_output(["wrk", "-t1", "-c32", f"-d{seconds}s", "--latency", url], text=True, timeout=60)
    found = re.search(r"\s99%\s+(\S+).*Requests/sec:\s+(\S+)", text, re.DOTALL)
    if not found or "Non-2xx" in text:
        sys.exit(f"{sys.argv[0]}: {url}:\n{text}")
    return float(found[2]), found[1]
