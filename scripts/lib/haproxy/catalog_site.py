"""The machines of docs/haproxy-catalog.md, set up with the page's commands and the Debian package."""

import json
import os
import re
import ssl
import tempfile
import threading
from collections import Counter
from contextlib import AbstractContextManager, closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from ..harness import Api, Block, Server, default_binary, hcl, until
from ..hosts import WORKSTATION, Host
from ..isolated import REPO, WORK, check, isolate, run
from ..production.services import ConsulAcls
from ..readme import follow, sections
from ..workstation import join_consul, set_up_workstation
from .master import ALL_BACKENDS, LIMIT, Master
from .site import SYSTEMCTL, Balancer
from .traffic import Client, connect, no_failed_request, send

PAGE = REPO / "docs/haproxy-catalog.md"
# Each service has its own port, so a response shows whether the request reached the right one.
PORTS = {"web": 8080, "api": 8443, "shop": 8200} | {f"app{number}": 8080 + number for number in range(1, 99)}
# One HAProxy stands in for all instances. A stopped one responds with 500, which no retry hides.
INSTANCES = """defaults
    mode http
    timeout client 10s
frontend instances
    bind :8080-8200
    bind :8443 ssl crt ../api.pem
    http-request set-var-fmt(txn.instance) %[dst]:%[dst_port]
    http-request return status 500 if { var(txn.instance) -m str -f /dev/null }
    http-request return status 200 hdr Instance %[var(txn.instance)]
"""
# The instances are on the workstation, so its input chain is the firewall.
RULES = """table ip site {
  set servers { type ipv4_addr . inet_service; }
  chain input {
    type filter hook input priority filter
    iif lo accept
    ct state established accept
    ip daddr . tcp dport @servers accept
    ip daddr 10.0.1.0/24 ip protocol tcp reject with tcp reset
  }
}
flush set ip site servers
"""
UPDATE_FIREWALL = f"""#!/usr/bin/python3
import http.client, sys
connection = http.client.HTTPConnection("{WORKSTATION}:9000")
connection.request("PUT", "/", sys.stdin.buffer.read())
sys.exit(connection.getresponse().status != 204)
"""


class Firewall:
    """Admits only the instances of its task's last run. It is open until the first run.

    HAProxy's retries would hide a wrong order, so `blocked` collects the enabled servers that it did not admit.
    """

    def __init__(self, balancers: list[Balancer]) -> None:
        self.balancers = balancers
        self.admitted: set[str] | None = None
        self.blocked: set[str] = set()
        update = self.update

        class Handler(BaseHTTPRequestHandler):
            def do_PUT(self) -> None:
                instances = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["services"].values()
                update({f"{instance['address']}:{instance['port']}" for instance in instances})
                self.send_response_only(204)
                self.end_headers()

        threading.Thread(target=HTTPServer((WORKSTATION, 9000), Handler).serve_forever, daemon=True).start()

    def update(self, servers: set[str]) -> None:
        pools = until("HAProxy responds", lambda: [lb.master.pool(ALL_BACKENDS) for lb in self.balancers], limit=LIMIT)
        self.blocked |= set().union(*pools) - (servers if self.admitted is None else servers & self.admitted)
        elements = (f"add element ip site servers {{ {server.replace(':', ' . ')} }}\n" for server in servers)
        Path("firewall.nft").write_text(RULES + "".join(elements))
        run("nft", "-f", "firewall.nft")
        self.admitted = servers


def task_wait(*arguments: str) -> None:
    run("quorate", "task", "wait", f"-timeout={LIMIT}s", *arguments)


def address_of(service: str, machine: int) -> str:
    return f"10.0.1.{machine}:{PORTS[service]}"


def isolate_catalog() -> Path:
    """Builds the package, and starts this script again in its namespaces. Returns the current directory."""
    with tempfile.TemporaryDirectory() as out:
        if WORK not in os.environ:
            os.environ["PACKAGES"] = out
            run(REPO / "scripts/package", "--programs", Path(default_binary()).parent, "--out", out, "--only-deb")
        work = isolate(["openssh"], {"consul": REPO / "scripts/fetch-consul"})
    set_up_workstation(work, next(Path(os.environ["PACKAGES"]).glob("*.deb")), ConsulAcls.FLAG)
    return work


class CatalogSite:
    """What the page assumes: empty machines, a Consul with ACLs, and web servers at 10.0.1.0/24."""

    def __init__(self, work: Path, page: Path) -> None:
        self.commands = {heading: "".join(blocks) for heading, blocks in sections(str(page), "sh").items()}
        ConsulAcls().deny_anonymous_reads()
        self.consul = Api("127.0.0.1:8500", ConsulAcls.MANAGEMENT_TOKEN)
        self.agents = [Host(number, ["consul"]) for number in (1, 2, 3)]
        # A failover on a busy machine would add logins.
        calm = hcl({"high_availability": {"cluster": {"gossip": {"profile": "calm"}}}})
        for host in self.agents:
            join_consul(host, ConsulAcls.FLAG)
            host.run(f"rm -rf /etc/quorate; mkdir /etc/quorate; echo '{calm}' >/etc/quorate/calm.hcl")
            Path(f"/proc/{host.pid}/root/usr/local/bin/update-firewall").write_text(UPDATE_FIREWALL)
            host.run("chmod 755 /usr/local/bin/update-firewall")
        # The running hosts keep the previous file, which mocks the package's unit.
        (work / "hosts/systemctl").unlink()
        (work / "hosts/systemctl").write_text(SYSTEMCTL)
        (work / "hosts/systemctl").chmod(0o755)
        self.balancers: list[Balancer] = []
        self.boot_balancer(5)
        self.firewall = Firewall(self.balancers)
        self.services: list[str] = []
        self.start_instances(work)

    def start_instances(self, work: Path) -> None:
        run("ip", "address", "add", "10.0.1.0/24", "dev", "lo")
        request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api.example.com -keyout api.key -out api.crt"
        run("sh", "-ec", f"{request}; cat api.crt api.key >api.pem")
        Path("instances.cfg").write_text(INSTANCES)
        words = ["haproxy", "-W", "-db", "-n", "1500", "-S", f"{work}/master", "-f", f"{work}/instances.cfg"]
        Server(work / "instances", words, "")
        self.instances = Master(work / "master")
        until("the instances respond", self.instances.worker, limit=LIMIT)

    def boot_balancer(self, number: int) -> None:
        balancer = Balancer(number)
        # The host has this machine's packages, and no network.
        balancer.run("ln -s /bin/true /usr/local/bin/apt-get")
        self.balancers.append(balancer)

    def replace_balancer(self) -> None:
        """Puts an empty machine with another host key in the place of the second."""
        old = self.balancers.pop()
        run("ip", "link", "set", old.port, "down", "name", f"old{old.pid}")
        old.boot.kill()
        self.boot_balancer(6)
        for host in self.agents:
            host.run("ip neighbour flush all")
        run("ip", "neighbour", "flush", "all")

    def follow(self, heading: str) -> None:
        follow(self.commands.pop(heading))

    def set_up(self) -> None:
        """Follows the numbered steps."""
        for heading in [heading for heading in self.commands if heading[0].isdigit()]:
            self.follow(heading)
        self.services.append("web")

    def leader(self) -> Host:
        tls = ssl.create_default_context(cafile=os.environ["QUORATE_CACERT"])
        api = Api(f"{self.agents[-1].address}:8558", os.environ["QUORATE_TOKEN"], tls)
        name = until("the cluster has a leader", lambda: api.get("/status/cluster").get("leader"), limit=LIMIT)
        return self.agents[int(name.removeprefix("edge-")) - 1]

    def register(self, service: str, machine: int, status: str = "passing", template: str = "") -> str:
        """Registers an instance on the Consul node `machine-MACHINE`, and returns its ID."""
        name = f"{service}-{machine}"
        entry: Block = {"Service": service, "ID": name, "Port": PORTS[service], "Tags": ["haproxy"]}
        entry["Meta"] = {"haproxy-template": template} if template else {}
        health = {"CheckID": name, "Name": name, "ServiceID": name, "Status": status}
        node = {"Node": f"machine-{machine}", "Address": f"10.0.1.{machine}"}
        self.consul.expect("PUT", "/v1/catalog/register", node | {"Service": entry, "Check": health})
        return name

    def deregister(self, machine: int, service: str = "") -> str:
        """Deregisters an instance and returns its ID, or else deregisters the whole node."""
        name = service and f"{service}-{machine}"
        self.consul.expect("PUT", "/v1/catalog/deregister", {"Node": f"machine-{machine}", "ServiceID": name})
        return name

    def stop_instance(self, service: str, machine: int) -> None:
        response = self.instances.send(f"@1 add acl /dev/null {address_of(service, machine)}")
        check(not response.strip(), f"{service}-{machine} has stopped", response)

    def pools(self, service: str) -> list[set[int]]:
        """The machines in the service's backend, for each balancer."""
        pools = (balancer.master.pool(f"svc.{service}") for balancer in self.balancers)
        return [{int(re.split("[.:]", server)[3]) for server in pool} for pool in pools]

    def responders(self, balancer: Balancer, service: str, requests: int) -> Counter[str]:
        def responder() -> str:
            with closing(connect(balancer.address)) as connection:
                return send(connection, Host=f"{service}.example.com:80").headers["Instance"]

        return Counter(responder() for _ in range(requests))

    def check_routes(self) -> None:
        wrong = [
            (balancer.address, service, server)
            for balancer in self.balancers
            for service in self.services
            for server in self.responders(balancer, service, 1)
            if not server.endswith(f":{PORTS[service]}")
        ]
        check(not wrong, f"each machine sends each of {len(self.services)} services its own requests", wrong)

    def traffic(self, when: str, reloads: int = 0, machines: int = 2) -> AbstractContextManager[None]:
        """On each machine, two clients send requests to all services in turn, and two only to `web`."""
        clients = [
            Client(method, "/api", keeps_alive, balancer.address, services)
            for balancer in self.balancers[:machines]
            for services in (tuple(self.services), ("web",))
            for method, keeps_alive in (("GET", True), ("POST", False))
        ]
        return no_failed_request(when, clients, reloads)
