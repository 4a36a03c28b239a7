"""The devices, instances, agents and clients of examples/site, for its `run` and for scripts/bench/outages."""

import json
import os
import re
import runpy
import shutil
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPException, HTTPResponse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from .example_balancer import enabled_servers as in_balancer
from .example_balancer import install_script, start_balancer
from .harness import until
from .isolated import REPO, fail, isolate, run, start, wait_until

CONSUL = "http://127.0.0.1:8500/v1"
BALANCER = "http://127.0.0.80/"
AGENTS = (1, 2, 3)
# Queries dnsmasq with the same code as the module.
resolve: Callable[[str], str | None] = runpy.run_path(str(REPO / "examples/site/dns/set_hosts.py"))["resolve"]


def http(url: str, method: str = "GET", body: object = None) -> Any:
    request = urllib.request.Request(url, json.dumps(body).encode() if body else None, method=method)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return json.loads(answer.read() or "null")


def in_firewall() -> set[str]:
    elements = re.findall(r"([\d.]+) \. (\d+)", run("nft", "list", "set", "inet", "site", "servers"))
    return {f"{address}:{port}" for address, port in elements}


class Hello(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/stream":
            self.stream()
        else:
            self.wfile.write(b'HTTP/1.0 200 OK\r\nContent-Length: 7\r\n\r\n"hello"')

    def stream(self) -> None:
        """Sends the time ten times a second, until the connection is closed."""
        host, port = self.connection.getsockname()
        with suppress(OSError):
            self.wfile.write(f"HTTP/1.0 200 OK\r\nInstance: {host}:{port}\r\n\r\n".encode())
            while True:
                self.wfile.write(f"{time.monotonic()}\n".encode())
                time.sleep(0.1)


class Instance:
    """A running web server that is registered in Consul."""

    def __init__(self, number: int, port: int) -> None:
        host = f"127.0.1.{number}"
        self.id = f"web-{number}"
        self.address = f"{host}:{port}"
        self.is_running = True
        self.server = ThreadingHTTPServer((host, port), Hello)
        threading.Thread(target=self.server.serve_forever, args=[0.05], daemon=True).start()
        http(f"{CONSUL}/agent/service/register", "PUT", {"Name": "web", "ID": self.id, "Address": host, "Port": port})

    def deregister(self) -> None:
        http(f"{CONSUL}/agent/service/deregister/{self.id}", "PUT")

    def stop(self) -> None:
        self.is_running = False
        self.server.shutdown()
        self.server.server_close()


@dataclass
class Traffic:
    """The results that the clients observed."""

    requests: int = 0
    failed: int = 0
    # For how long the balancer listed an instance that had stopped.
    dead_seconds: float = 0


def is_served() -> bool:
    try:
        return bool(http(BALANCER) == "hello")
    except (OSError, HTTPException):
        return False


def open_stream(instance: Instance) -> HTTPResponse:
    """Requests streams from the balancer until this instance serves one."""

    def request() -> HTTPResponse | None:
        response: HTTPResponse = urllib.request.urlopen(f"{BALANCER}stream", timeout=30)
        if response.headers["Instance"] == instance.address:
            return response
        response.close()
        return None

    return until(f"{instance.id} serves a stream", request, ignore=())


def continues(stream: HTTPResponse) -> bool:
    """Whether the stream still delivers what its instance sends from now on."""
    # A firewall that rejects the acknowledgments breaks the connection only after the next line.
    later = time.monotonic() + 1
    try:
        return any(float(line) > later for line in stream)
    except (OSError, HTTPException):
        return False


class Site:
    """A copy of the example with running devices, in a network namespace of its own."""

    def __init__(self) -> None:
        for tool, package in (("nft", "nftables"), ("haproxy", "haproxy"), ("dnsmasq", "dnsmasq-base")):
            if not shutil.which(tool):
                fail(f"the site needs {tool}: install the package {package}")
        work = self.work = isolate([], {"quorate": REPO / "scripts/binary", "consul": REPO / "scripts/fetch-consul"})
        shutil.copytree(REPO / "examples/site", work, dirs_exist_ok=True)
        os.chdir(work)
        os.environ |= {"SITE": str(work), "CHECKPOINT_DISABLE": "1"}
        self.instances: list[Instance] = []
        self.agents: dict[int, subprocess.Popen[bytes]] = {}
        run("nft", "-f", "firewall.nft")
        install_script(work)
        self.balancer = start_balancer(work)
        local = ("--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/test/", "--log-facility=-")
        files = (f"--addn-hosts={work}/hosts", f"--pid-file={work}/dnsmasq.pid")
        self.name_server = start(work, "dnsmasq", "-k", *local, *files)
        start(work, "consul", "agent", "-dev", "-log-level=warn", "-hcl=disable_update_check=true")
        wait_until("Consul and HAProxy are up", lambda: http(f"{CONSUL}/status/leader") and not in_balancer())

    def restart_balancer(self) -> None:
        self.balancer.terminate()
        self.balancer.wait()
        self.balancer = start_balancer(self.work)

    def start_instance(self, number: int, port: int = 8080) -> Instance:
        self.instances.append(Instance(number, port))
        return self.instances[-1]

    def start_agent(self, n: int, in_cluster: bool = True) -> None:
        flags = [f"-id=site-{n}", f"-http-addr=127.0.0.1:855{n}", f"-data-dir=data-{n}", f"-working-dir=work-{n}"]
        if in_cluster:
            seeds = ",".join(f"127.0.0.1:795{other}" for other in AGENTS)
            flags += [f"-gossip-addr=127.0.0.1:795{n}", f"-join={seeds}"]
        self.agents[n] = start(self.work, "quorate", "start", "-config-file=quorate.hcl", *flags)

    def leader(self) -> int:
        """Returns the leader's agent number."""
        while len(self.agents) > 1:
            for member in http(f"http://127.0.0.1:855{max(self.agents)}/v1/status/cluster")["members"]:
                if member["leader"]:
                    return int(member["id"][-1])
            time.sleep(0.1)
        return min(self.agents)

    def kill_leader(self) -> None:
        self.agents.pop(self.leader()).kill()

    def task(self, verb: str, *words: str) -> str:
        """Runs `quorate task VERB` through the agent that is the last choice for leader."""
        return run("quorate", "task", verb, f"-http-addr=http://127.0.0.1:855{max(self.agents)}", *words)

    def wait_for_devices(self) -> None:
        """Waits until each device that is up has exactly the running instances."""
        running = [instance for instance in self.instances if instance.is_running]
        ids = {instance.id for instance in running}

        def have_them() -> bool:
            if self.name_server.poll() is None and ids != {it.id for it in self.instances if resolve(it.id)}:
                return False
            return in_firewall() == in_balancer() == {instance.address for instance in running}

        wait_until(f"the devices have exactly {', '.join(sorted(ids))}", have_them)

    @contextmanager
    def clients(self) -> Iterator[Traffic]:
        """Sends up to 20 requests a second through the balancer while the block runs."""
        traffic = Traffic()
        is_over = threading.Event()

        def send() -> None:
            last = time.monotonic()
            while not is_over.wait(0.05):
                traffic.requests += 1
                traffic.failed += not is_served()
                stopped = {instance.address for instance in self.instances if not instance.is_running}
                now = time.monotonic()
                if stopped & in_balancer():
                    traffic.dead_seconds += now - last
                last = now

        with ThreadPoolExecutor() as threads:
            sending = threads.submit(send)
            try:
                yield traffic
            finally:
                is_over.set()
            sending.result()
