"""The machines of docs/haproxy-catalog.md, set up with the page's commands and the Debian package."""

import json
import re
import shlex
import shutil
import threading
from collections import Counter
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from ..harness import Api, Block, Server, hcl, until
from ..hosts import SYSTEMCTL as AGENT_SYSTEMCTL
from ..hosts import WORKSTATION, Host
from ..isolated import REPO, attempt, check, run, wait_until
from ..production.services import ConsulAcls
from ..readme import COMMAND, blocks, sections
from ..workstation import isolate_with_package, join_consul
from .master import ALL_BACKENDS, LIMIT, Master
from .site import SYSTEMCTL as HAPROXY_SYSTEMCTL
from .site import HaproxyHost
from .traffic import Client, no_failed_request

PAGE = REPO / "docs/haproxy-catalog.md"
INSTALL, WRITE, START, DEPLOY = STEPS = [
    "1. Install the packages",
    "2. Write the files",
    "3. Start HAProxy and the agent",
    "4. Deploy the task",
]
ACLS = "Let the agent read all services"
APPS = {f"app{number}": 8080 + number for number in range(1, 98)}
# Each service has its own port, so a response shows whether the request reached the right one.
PORTS = {"web": 8080, "blog": 8000, "api": 8443, "shop": 8200, "db": 5432} | APPS
# Passes each unit to its own mock. The agent starts only if it is enabled, as after a reboot.
SYSTEMCTL = """#!/bin/bash -e
for unit in "${@:2}"; do
    case "$1 $unit" in
    "enable quorate") touch /run/enabled ;;
    *" quorate") [ -e /run/enabled ]; systemctl-quorate "$1" quorate ;;
    *) systemctl-haproxy "$1" "$unit" ;;
    esac
done
"""
# Mocks apt and apt-get. A host has this machine's packages, and no network.
APT = """#!/bin/sh -e
for word; do case $word in *.deb) dpkg -i "$word" ;; esac; done
"""
# Precedes the package's program on the agent's PATH.
COUNT_CALLS = """#!/bin/sh
grep -o '"trigger": *"[a-z-]*' "$QUORATE_INPUT" >>/var/log/quorate/calls
exec /usr/bin/quorate-haproxy "$@"
"""
# One HAProxy stands in for all instances. A stopped one responds with 500, which no retry hides.
INSTANCES = """defaults
    mode http
    timeout client 10s
frontend instances
    bind :8000-8200
    bind :5432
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


def install(host: Host, name: str, script: str) -> None:
    path = host.path(f"/usr/local/bin/{name}")
    path.write_text(script)
    path.chmod(0o755)


class LocalBalancer(HaproxyHost):
    """The page's machine lbNUMBER: it has a Consul agent, and the package's file. Its agent's task has the same name."""

    def __init__(self, number: int, package: Path) -> None:
        super().__init__(number, ["consul", "unit-sandbox"])
        self.task = f"lb{number}"
        self.set_hostname(self.task)
        shutil.copy(package, self.path("/root"))
        self.run("umount /usr/local/bin/systemctl; rm -rf /etc/quorate")
        programs = {"systemctl": SYSTEMCTL, "systemctl-quorate": f"#!/bin/bash\n{AGENT_SYSTEMCTL}", "apt": APT}
        programs |= {"systemctl-haproxy": HAPROXY_SYSTEMCTL, "update-firewall": UPDATE_FIREWALL}
        for name, script in programs.items():
            install(self, name, script)
        # A replacement keeps the node's ID, or Consul would reject its name.
        join_consul(self, ConsulAcls.FLAG, f"-node-id=00000000-0000-0000-0000-{number:012}")

    def follow(self, block: str) -> str:
        """Also answers each command's question with yes."""
        output = ""
        for command in COMMAND.findall(block):
            print(f"{self.task}$", command.splitlines()[0], flush=True)
            token = f"CONSUL_HTTP_TOKEN={ConsulAcls.MANAGEMENT_TOKEN}"
            output += self.run(f"echo yes | {token} bash -eo pipefail -c {shlex.quote(command)}")
        return output

    def quorate(self, *words: str) -> tuple[bool, str]:
        """Whether the command succeeded, and its output on one line."""
        has_succeeded, output = attempt("ssh", self.address, shlex.join(["quorate", *words]))
        return has_succeeded, " ".join(output.split())

    def count_calls(self) -> None:
        self.run("install -o quorate /dev/null /var/log/quorate/calls")
        install(self, "quorate-haproxy", COUNT_CALLS)

    def calls(self) -> list[str]:
        """The trigger of each call of the program since `count_calls`."""
        return [line.rpartition('"')[2] for line in self.path("/var/log/quorate/calls").read_text().splitlines()]


class Firewall:
    """Admits only the instances of its task's last run. It is open until the first run.

    HAProxy's retries would hide a wrong order, so `blocked` collects the enabled servers that it did not admit.
    """

    def __init__(self, balancers: list[LocalBalancer]) -> None:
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

    def check_order(self) -> None:
        check(not self.blocked, "HAProxy never had a server that the firewall blocked", self.blocked)


def unplug(host: Host) -> None:
    """Powers a host off, and frees its address and its port for a replacement."""
    run("ip", "link", "delete", host.port)
    host.boot.kill()
    host.boot.wait()
    run("ip", "neighbour", "flush", "all")


def address_of(service: str, machine: int) -> str:
    return f"10.0.1.{machine}:{PORTS[service]}"


def responder(balancer: Host, host: str, port: int = 80, **headers: str) -> str:
    """The instance that responds for a host, or else HAProxy's status or the error."""
    with closing(HTTPConnection(balancer.address, port, timeout=LIMIT)) as connection:
        try:
            connection.request("GET", "/api", headers={"Host": host, **headers})
            response = connection.getresponse()
        except ConnectionError as error:
            return repr(error)
        return response.getheader("Instance", str(response.status))


class CatalogSite:
    """What the page assumes: an empty machine, a Consul with ACLs, and web servers at 10.0.1.0/24.

    Creating it starts this script again in its namespaces. `commands` has the shell blocks that have not run yet.
    """

    def __init__(self, page: Path) -> None:
        self.work, self.package = isolate_with_package(["openssh"], ConsulAcls.FLAG)
        self.page = sections(str(page), "sh")
        self.commands = {heading: code.copy() for heading, code in self.page.items()}
        ConsulAcls().deny_anonymous_reads()
        self.consul = Api("127.0.0.1:8500", ConsulAcls.MANAGEMENT_TOKEN)
        self.first = LocalBalancer(1, self.package)
        # The machines that get traffic.
        self.balancers = [self.first]
        self.firewall = Firewall(self.balancers)
        self.services: list[str] = []
        self.gossip_key = run("quorate", "keygen")
        self.start_instances(self.work)

    def start_instances(self, work: Path) -> None:
        run("ip", "address", "add", "10.0.1.0/24", "dev", "lo")
        request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api.example.com -keyout api.key -out api.crt"
        run("sh", "-ec", f"{request}; cat api.crt api.key >api.pem")
        Path("instances.cfg").write_text(INSTANCES)
        words = ["haproxy", "-W", "-db", "-n", "1500", "-S", f"{work}/master", "-f", f"{work}/instances.cfg"]
        Server(work / "instances", words, "")
        self.instances = Master(work / "master")
        until("the instances respond", self.instances.worker, limit=LIMIT)

    def take(self, heading: str) -> str:
        """The section's next block that has not run."""
        block = self.commands[heading].pop(0)
        if not self.commands[heading]:
            del self.commands[heading]
        return block

    def follow(self, heading: str) -> None:
        """Runs the section's remaining blocks on the first machine."""
        self.first.follow("".join(self.commands.pop(heading)))

    def set_up(self) -> None:
        for heading in (INSTALL, ACLS, WRITE, START, DEPLOY):
            self.follow(heading)
        self.services.append("web")

    def prepare_second(self) -> LocalBalancer:
        """Does what "Two balancers" asks for before it starts the cluster, on an empty machine."""
        second = LocalBalancer(2, self.package)
        second.follow(*self.page[INSTALL])
        copied = ["root/haproxy", "root/tasks", "etc/haproxy/services-ca.pem"]
        for path in [*copied, "etc/quorate/consul.hcl", "etc/quorate/secrets/consul.token"]:
            run("cp", "-r", self.first.path(f"/{path}"), second.path(f"/{path}"))
        second.follow("\n".join(COMMAND.findall("".join(self.page[START]))[:-1]))
        self.configure_cluster(second)
        return second

    def configure_cluster(self, balancer: LocalBalancer) -> None:
        # A failover on a busy machine would add calls.
        calm = hcl({"high_availability": {"cluster": {"gossip": {"profile": "calm", "settle": "6s"}}}})
        cluster = blocks("docs/nginx.md", "hcl")["Join two balancers"]
        for name, text in {"secrets/gossip.key": self.gossip_key, "cluster.hcl": cluster, "calm.hcl": calm}.items():
            balancer.path(f"/etc/quorate/{name}").write_text(text)
        balancer.run("chgrp quorate /etc/quorate/secrets/* && chmod 640 /etc/quorate/secrets/*")

    def status(self) -> str:
        return self.first.quorate("status")[1]

    def await_redundancy(self) -> None:
        wait_until("the cluster survives a failure", lambda: "survives 1 failure" in self.status(), LIMIT)

    def leader(self) -> LocalBalancer:
        def name() -> object:
            return json.loads(self.first.run("curl -s localhost:8558/v1/status/cluster")).get("leader")

        leader = until("the cluster has a leader", name, limit=LIMIT)
        return next(balancer for balancer in self.balancers if leader == f"cts-{balancer.task}")

    def task_wait(self, *arguments: str) -> None:
        self.first.run(shlex.join(["quorate", "task", "wait", f"-timeout={LIMIT}s", *arguments]))

    def run_tasks(self) -> None:
        for balancer in self.balancers:
            self.first.run(f"quorate task run -wait {balancer.task}")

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

    def responders(self, balancer: Host, service: str, requests: int) -> Counter[str]:
        return Counter(responder(balancer, f"{service}.example.com:80") for _ in range(requests))

    def check_routes(self, balancers: Sequence[Host] = ()) -> None:
        wrong = [
            (balancer.address, service, server)
            for balancer in balancers or self.balancers
            for service in self.services
            for server in self.responders(balancer, service, 1)
            if not server.endswith(f":{PORTS[service]}")
        ]
        check(not wrong, f"each machine sends each of {len(self.services)} services its own requests", wrong)

    def traffic(self, when: str, reloads: int = 0, balancers: Sequence[Host] = ()) -> AbstractContextManager[None]:
        """On each machine, two clients send requests to all services in turn, and two only to `web`."""
        clients = [
            Client(method, "/api", keeps_alive, balancer.address, services)
            for balancer in balancers or self.balancers
            for services in (tuple(self.services), ("web",))
            for method, keeps_alive in (("GET", True), ("POST", False))
        ]
        return no_failed_request(when, clients, reloads)
