"""The agents, Consul servers and probes that the load benchmarks share. Everything runs on the loopback."""

import os
import re
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from .harness import (
    PORTS,
    REPO,
    Agent,
    Block,
    Server,
    find_leader,
    free_address,
    hcl,
    membership,
    print_logs,
    run,
    until,
)


def release_binary() -> str:
    """Returns QUORATE, or else builds the workspace in release mode."""
    if binary := os.environ.get("QUORATE"):
        return str(Path(binary).resolve())
    subprocess.run(["cargo", "build", "--release", "--bins"], cwd=REPO, check=True)
    return str(Path(os.environ.get("CARGO_TARGET_DIR", REPO / "target")) / "release/quorate")


class Site(ExitStack):
    """The servers of one measurement. They are killed, and their files deleted, at the end of its `with` block."""

    def __init__(self, binary: str | Path) -> None:
        super().__init__()
        self.binary = str(Path(binary).resolve())
        self.home = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-")))
        self.push(lambda failure, _value, _trace: print_logs(self.home) if failure else None)
        self.seeds = [free_address() for _ in range(3)]
        self.key = run(self.binary, "keygen").strip()

    def server(self, name: str, words: list[str], address: str) -> Server:
        server = Server(self.home / name, words, address)
        self.callback(server.kill)
        return server

    def consul(self, dev: bool = False, **settings: object) -> Server:
        """`dev`: Consul writes nothing to disk, and indents its responses, which more than doubles their size."""
        ports = {name: next(PORTS) for name in ("http", "server", "serf_lan")} | {"serf_wan": -1, "dns": -1, "grpc": -1}
        config = hcl({"ports": ports, "bind_addr": "127.0.0.1", "disable_update_check": True} | settings)
        mode = ["-dev"] if dev else ["-server", "-bootstrap", "-data-dir=."]
        words = [run(REPO / "scripts/fetch-consul").strip(), "agent", *mode, "-hcl", config]
        consul = self.server("consul", words, f"127.0.0.1:{ports['http']}")
        until("Consul has a leader", lambda: consul.get("/v1/status/leader"))
        return consul

    def agent(self, name: str, text: str, **more: Any) -> Agent:
        agent = Agent(self.binary, self.home / name, text, **more)
        self.callback(agent.kill)
        return agent

    def unencrypted_cluster(self, text: str, **more: Any) -> list[Agent]:
        """Starts a1, a2 and a3, without waiting for them."""
        blocks = [hcl(membership(seed, self.seeds)) for seed in self.seeds]
        return [self.agent(f"a{number}", block + text, **more) for number, block in enumerate(blocks, 1)]

    def member(self, number: int, text: str = "", cluster: Block | None = None) -> Agent:
        """`text` is added to the top level of the configuration, and `cluster` to the `cluster` block."""
        bind = self.seeds[number] if number < 3 else free_address()
        return self.agent(f"n{number:03}", hcl(membership(bind, self.seeds, cluster, encrypt=self.key)) + text)

    def founders(self, text: str = "", cluster: Block | None = None) -> list[Agent]:
        agents = [self.member(number, text, cluster) for number in range(3)]

        def first_agent_leads() -> bool:
            agents[0].check_running()
            return find_leader(agents[:1]) is not None

        until("the first agent is the leader", first_agent_leads)
        return agents


def register_services(consul: Server, count: int) -> None:
    """Registers one instance each of svc-0, svc-1 and so on."""
    consul.expect("PUT", "/v1/catalog/register", {"Node": "n", "Address": "10.0.0.1"})
    services = [{"ID": f"svc-{n}", "Service": f"svc-{n}", "Port": 80} for n in range(count)]
    transact(consul, [{"Service": {"Verb": "set", "Node": "n", "Service": service}} for service in services])


def transact(consul: Server, operations: list[Block]) -> None:
    # Consul limits the size of a transaction.
    for first in range(0, len(operations), 60):
        consul.expect("PUT", "/v1/txn", operations[first : first + 60])


def task_block(name: str, services: Block, settings: Block) -> str:
    """A task whose `services` condition has these selectors."""
    return f'task {{\n{hcl({"name": name} | settings)}condition "services" {{\n{hcl(services)}}}\n}}\n'


def consul_settings(consul: Server, **more: object) -> str:
    """The configuration of an agent that watches this Consul and applies changes immediately."""
    block = {"address": consul.address, "service_registration": {"enabled": False}} | more
    return hcl({"consul": block, "buffer_period": {"enabled": False}})


class Polling(NamedTuple):
    requests: int
    # The server's CPU time per request, in microseconds.
    cpu: float
    p99: str


def wrk(server: Server, path: str, seconds: int = 4, has_keep_alive: bool = True) -> Polling:
    url, before = f"http://{server.address}{path}", server.cpu()
    headers = [] if has_keep_alive else ["-H", "Connection: close"]
    command = ["wrk", "-t1", "-c32", f"-d{seconds}s", "--latency", *headers, url]
    text = subprocess.check_output(command, text=True, timeout=60)
    found = re.search(r"\s99%\s+(\S+).*\s(\d+) requests in", text, re.DOTALL)
    if not found or "Non-2xx" in text:
        sys.exit(f"{sys.argv[0]}: {url}:\n{text}")
    return Polling(int(found[2]), (server.cpu() - before) / int(found[2]) * 1e6, found[1])
