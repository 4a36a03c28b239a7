"""The section "Many services": twenty generated services on two HAProxy machines, behind a firewall task."""

import fcntl
import itertools
import json
import os
import re
import shutil
import threading
from contextlib import AbstractContextManager, ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from ..harness import until
from ..hosts import WORKSTATION
from ..isolated import attempt, check, wait_until
from ..isolated import run as run_command
from ..readme import execute, sections
from .master import ALL_BACKENDS, LIMIT
from .site import CONSUL, Balancer, Instance, Site
from .traffic import Client, WebServer, connect, no_failed_request, send

# Each service has its own port.
PORTS = {"web": 8080} | {f"app{number}": 8080 + number for number in range(1, 20)} | {"api": 8100}
# The instances and Consul's checks are on the workstation, so its input chain is the firewall.
RULES = """table ip fleet {
  set servers { type ipv4_addr . inet_service; }
  chain input {
    type filter hook input priority filter
    iif lo accept
    ct state established accept
    ip daddr . tcp dport @servers accept
    tcp dport 8080-8100 reject with tcp reset
  }
}
flush set ip fleet servers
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
        elements = (f"add element ip fleet servers {{ {server.replace(':', ' . ')} }}\n" for server in servers)
        Path("firewall.nft").write_text(RULES + "".join(elements))
        run_command("nft", "-f", "firewall.nft")
        self.admitted = servers


def task_wait(*arguments: str) -> None:
    run_command("quorate", "task", "wait", f"-timeout={LIMIT}s", *arguments)


def start_instance(service: str, machine: int) -> WebServer:
    """Starts a server at 10.0.1.MACHINE, and registers it on the Consul node `machine-MACHINE`."""
    server = WebServer(f"10.0.1.{machine}", PORTS[service])
    entry = {"Service": service, "ID": f"{service}-{machine}", "Port": PORTS[service]}
    CONSUL.expect(
        "PUT", "/v1/catalog/register", {"Node": f"machine-{machine}", "Address": server.host, "Service": entry}
    )
    return server


class Fleet:
    """Follows the page until only `web` is left, on two machines behind the firewall."""

    def __init__(self, site: Site, page: str, script: Path, example: Path) -> None:
        self.site = site
        self.commands = {heading: "".join(blocks) for heading, blocks in sections(page, "sh").items()}
        self.services = ["web"]
        self.unused_numbers = itertools.count(11)
        self.balancers = [site.balancer, Balancer(6)]
        self.firewall = Firewall(self.balancers)
        [routing] = sections(page, "haproxy")["Many services"]
        site.follow(page, script, routing)
        execute(self.commands["Set up HAProxy's machine"].replace("10.0.0.5", "10.0.0.6"))
        shutil.copytree(example, "examples/fleet")
        start_instance("api", 101)
        self.services.append("api")
        execute(self.commands["Many services"])
        execute("quorate task delete lb\nrm tasks/lb.hcl")
        execute(self.commands["Add a service"])
        self.check_routes()
        with self.traffic("while the firewall is added"):
            self.add_firewall(*sections(page, "hcl")["Add a firewall"])
        self.services.remove("api")
        with self.traffic("while a service is removed", reloads=1):
            execute(self.commands["Remove a service"])

    def add_firewall(self, task: str, order: str) -> None:
        for host in self.site.agents:
            Path(f"/proc/{host.pid}/root/usr/local/bin/update-firewall").write_text(UPDATE_FIREWALL)
            host.run("chmod 755 /usr/local/bin/update-firewall")
        Path("fleet/templates/firewall.hcl").write_text(task)
        template = Path("fleet/templates/task.hcl")
        template.write_text(template.read_text().removesuffix("}\n") + order + "}\n")
        execute("fleet/generate\nquorate task deploy -task-dir tasks -auto-approve")

    def grow(self) -> None:
        """Adds nineteen services, each with two instances."""
        added = [service for service in PORTS if service.startswith("app")]
        for service, machine in itertools.product(added, (101, 102)):
            start_instance(service, machine)
        with Path("services").open("a") as file:
            file.writelines(f"{service} 2\n" for service in added)
        with self.traffic("while nineteen services are added", reloads=1):
            execute(self.commands["Add a service"])
        self.services += added
        task_wait()
        self.check_routes()

    def traffic(self, when: str, reloads: int = 0) -> AbstractContextManager[None]:
        clients = [
            Client(method, "/api", keeps_alive, balancer.address, tuple(self.services))
            for balancer in self.balancers
            for method, keeps_alive in (("GET", True), ("POST", False))
        ]
        return no_failed_request(when, clients, reloads)

    def check_routes(self) -> None:
        wrong = {}
        for balancer, service in itertools.product(self.balancers, self.services):
            connection = connect(balancer.address)
            server = send(connection, Host=f"{service}.example.com").headers["Instance"]
            connection.close()
            if not server.endswith(f":{PORTS[service]}"):
                wrong[balancer.address, service] = server
        check(not wrong, f"both machines send each of {len(self.services)} services its own requests", wrong)

    def logins(self) -> int:
        return sum(balancer.logins() for balancer in self.balancers)

    def replace_instance(self, *tasks: str) -> Instance:
        """Replaces an instance of `web`, and waits for these tasks, or else for all. The old one keeps running."""
        new = Instance(next(self.unused_numbers))
        self.site.instances.append(new)
        task_wait("-added", new.id, *tasks)
        old = self.site.instances.pop(0)
        old.deregister()
        task_wait("-removed", old.id, *tasks)
        return old


def check_removal(fleet: Fleet) -> None:
    def tasks() -> set[str]:
        return {task["name"] for task in fleet.site.api.get("/v1/cluster/tasks")["tasks"]}

    wait_until("the removed service has no task", lambda: tasks() == {"firewall", "lb1-web", "lb2-web"}, LIMIT)
    task_wait()
    devices = [fleet.firewall.admitted, *(set(balancer.master.pool(ALL_BACKENDS)) for balancer in fleet.balancers)]
    check(devices == [fleet.site.addresses()] * 3, "neither the firewall nor HAProxy has its instance", devices)


def add_conflicting_backend(fleet: Fleet) -> None:
    """A second backend with the same name would keep HAProxy from starting."""
    for balancer in fleet.balancers:
        balancer.run("echo backend legacy >>/etc/haproxy/haproxy.cfg")
    services = Path("services").read_text()
    Path("services").write_text(f"{services}legacy 1\n")
    has_succeeded, output = attempt("bash", "-ec", fleet.commands["Add a service"])
    is_installed = any(lb.path("/etc/haproxy/backends/legacy.cfg").exists() for lb in fleet.balancers)
    is_refused = not has_succeeded and "same name" in output
    check(is_refused and not is_installed, "a backend that HAProxy already has is not installed", output)
    Path("services").write_text(services)
    Path("backends/legacy.cfg").unlink()


def count_logins(fleet: Fleet) -> None:
    with fleet.traffic("while an instance is replaced"):
        before = fleet.logins()
        fleet.replace_instance().die()
        task_wait()
        logins = fleet.logins() - before
    check(logins == 4, "replacing an instance causes four logins", logins)


def hang_first_machine(fleet: Fleet) -> None:
    """Locks its backend files, so that its runs last until the test releases them."""
    hung, healthy = fleet.balancers
    with fleet.traffic("while the runs on one machine hang"):
        with ExitStack() as locks:
            inodes = []
            for path in hung.path("/etc/haproxy/backends").glob("*.cfg"):
                file = locks.enter_context(path.open())
                fcntl.flock(file, fcntl.LOCK_EX)
                inodes.append(str(os.fstat(file.fileno()).st_ino))

            def waiters() -> set[str]:
                waiter = rf"-> FLOCK +ADVISORY +WRITE +(\d+) \S+:(?:{'|'.join(inodes)}) "
                return set(re.findall(waiter, Path("/proc/locks").read_text()))

            run_command("quorate", "task", "retry", "-auto-approve", "lb1-*")
            until("its runs hang", lambda: len(waiters()) >= 4, limit=LIMIT)
            first = waiters()
            old = fleet.replace_instance("lb2-web")
            pool = healthy.master.pool()
            check(set(pool) == fleet.site.addresses(), "the other machine replaces an instance", pool)
            check(waiters() == first and len(first) == 4, "meanwhile, the same four runs hang", (first, waiters()))
        task_wait("-removed", old.id)
        old.die()
    check(set(hung.master.pool()) == fleet.site.addresses(), "the first machine catches up", hung.master.pool())


def run(fleet: Fleet) -> None:
    check_removal(fleet)
    add_conflicting_backend(fleet)
    fleet.grow()
    count_logins(fleet)
    hang_first_machine(fleet)
    check(not fleet.firewall.blocked, "HAProxy never had a server that the firewall blocked", fleet.firewall.blocked)
