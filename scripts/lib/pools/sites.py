"""The datacenters, the Nomad cluster and the agents of examples/pools."""

import json
import os
import shutil
import subprocess
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from lib import nomad
from lib.example_balancer import install_script, start_balancer
from lib.isolated import REPO, WORK, fail, isolate, run, start, wait_until

AGENTS = (1, 2, 3)


def enter() -> None:
    """Moves into new namespaces and into a copy of the example, and starts HAProxy."""
    for tool, package in (("nft", "nftables"), ("haproxy", "haproxy")):
        if not shutil.which(tool):
            fail(f"the example needs {tool}: install the package {package}")
    if WORK not in os.environ:
        nomad.remove_new_cgroups_at_exit()
    work = isolate(["nomad"], {"quorate": REPO / "scripts/binary", "consul": REPO / "scripts/fetch-consul"})
    shutil.copytree(REPO / "examples/pools", work, dirs_exist_ok=True)
    os.chdir(work)
    for name in [it for it in os.environ if it.startswith(("CONSUL_", "NOMAD_"))]:
        del os.environ[name]
    install_script(work)
    start_balancer(work)


def http(url: str, put: str | None = None) -> Any:
    request = urllib.request.Request(url) if put is None else urllib.request.Request(url, put.encode(), method="PUT")
    with urllib.request.urlopen(request, timeout=30) as response:
        return json.loads(response.read() or "null")


class Datacenter:
    """A Consul server in the subnet 127.0.NUMBER.0/24. Its HTTP API is outside, so it stays reachable when cut off."""

    def __init__(self, name: str, number: int, port: int) -> None:
        self.name, self.subnet, self.api = name, f"127.0.{number}.", f"http://127.0.0.1:{port}/v1"
        config = {
            "datacenter": name,
            "node_name": name,
            "bind_addr": f"{self.subnet}254",
            "retry_join_wan": ["127.0.1.254"],
            "retry_interval_wan": "1s",
            "gossip_wan": {"probe_interval": "2s", "probe_timeout": "1s", "suspicion_mult": 4},
            "ports": {"http": port, "dns": -1, "grpc": -1},
            "connect": {"enabled": False},
            "disable_update_check": True,
        }
        Path(f"{name}.json").write_text(json.dumps(config))
        start(Path.cwd(), "consul", "agent", "-dev", "-log-level=warn", f"-config-file={name}.json")
        wait_until(f"{name} is federated", lambda: http(f"http://127.0.0.1:8500/v1/catalog/nodes?dc={name}"))

    def set_color(self, color: str) -> None:
        http(f"{self.api}/kv/web/active-color", color)

    def cut_off(self) -> None:
        """Drops all packets that enter or leave the subnet."""
        net = f"{self.subnet}0/24"
        rules = f"ip saddr {net} ip daddr != {net} drop; ip saddr != {net} ip daddr {net} drop;"
        run("nft", f"table ip {self.name} {{ chain cut {{ type filter hook input priority 0; {rules} }}; }}")

    def reconnect(self) -> None:
        run("nft", f"delete table ip {self.name}")
        # Consul would retry by itself, but only every 30 seconds.
        http(f"{self.api}/agent/join/127.0.1.254?wan=1", "")


class Hello(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello")


class WebServer(ThreadingHTTPServer):
    def handle_error(self, *_: object) -> None:
        """Stays silent, because HAProxy ends each health check with a connection reset."""


class Instance:
    """A running web server that is registered in Consul."""

    def __init__(self, datacenter: Datacenter, number: int, color: str = "blue") -> None:
        host = f"{datacenter.subnet}{number}"
        self.id, self.address, self.api = f"web-{datacenter.name}-{number}", f"{host}:8080", datacenter.api
        self.server = WebServer((host, 8080), Hello)
        threading.Thread(target=self.server.serve_forever, args=[0.1], daemon=True).start()
        service = {"Name": "web", "ID": self.id, "Address": host, "Port": 8080, "Tags": [color]}
        http(f"{self.api}/agent/service/register", json.dumps(service))

    def deregister(self) -> None:
        http(f"{self.api}/agent/service/deregister/{self.id}", "")

    def stop(self) -> None:
        self.server.shutdown()
        self.server.server_close()


class Nomad:
    """A Nomad agent that is both server and client."""

    def __init__(self) -> None:
        Path("nomad.hcl").write_text(nomad.NOMAD + 'plugin "raw_exec" {\n  config { enabled = true }\n}\n')
        flags = ["-dev", "-log-level=warn", f"-data-dir={Path.cwd()}/nomad", "-config=nomad.hcl"]
        start(Path.cwd(), "nomad", "agent", *flags)

    def deploy(self, release: int) -> str:
        """Runs the job, and returns the address of its new allocation once that is healthy."""
        wait_until("Nomad is ready", lambda: any(it["Status"] == "ready" for it in nomad.api("nodes")))
        run("nomad", "job", "run", "-detach", f"-var=release={release}", "web.nomad.hcl")

        def healthy() -> list[str]:
            new = [it for it in nomad.api("allocations") if it["JobVersion"] == release - 1]
            return [it["ID"] for it in new if (it["DeploymentStatus"] or {}).get("Healthy")]

        wait_until(f"release {release} is healthy in Nomad", healthy)
        [service] = nomad.api(f"allocation/{healthy()[0]}/services")
        return f"{service['Address']}:{service['Port']}"


class Cluster:
    """Three Quorate agents."""

    def __init__(self) -> None:
        self.agents: dict[int, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        seeds = ",".join(f"127.0.0.1:795{n}" for n in AGENTS)
        for n in AGENTS:
            flags = [f"-id=agent-{n}", f"-http-addr=127.0.0.1:855{n}", f"-data-dir=data-{n}", f"-working-dir=work-{n}"]
            flags += [f"-gossip-addr=127.0.0.1:795{n}", f"-join={seeds}"]
            self.agents[n] = start(Path.cwd(), "quorate", "start", "-config-file=quorate.hcl", *flags)
        wait_until("the agents have a leader", self.leader)

    def stop(self) -> None:
        for agent in self.agents.values():
            agent.terminate()
        while self.agents:
            self.agents.popitem()[1].wait()

    def leader(self) -> int | None:
        if any(agent.poll() is not None for agent in self.agents.values()):
            fail("an agent exited")
        members = http(f"http://127.0.0.1:855{max(self.agents)}/v1/status/cluster")["members"]
        leaders = {it["id"] for it in members if it["leader"]}
        return next((n for n in self.agents if f"agent-{n}" in leaders), None)

    def kill_leader(self) -> None:
        while not (leader := self.leader()):
            wait_until("the agents have a leader", self.leader)
        self.agents.pop(leader).kill()
        wait_until("another agent is the leader", self.leader)

    def cli(self, command: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        words = ["quorate", *command.split(), f"-http-addr=http://127.0.0.1:855{max(self.agents)}", *arguments]
        return subprocess.run(words, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
