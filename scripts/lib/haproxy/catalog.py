"""Follows docs/haproxy-catalog.md under traffic, and counts the logins and reloads of each change with 100 services."""

import itertools
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..harness import until
from ..isolated import attempt, check, wait_until
from ..isolated import run as run_command
from ..readme import execute
from .catalog_site import PORTS, CatalogSite, address_of, isolate_catalog, task_wait
from .master import ALL_BACKENDS, LIMIT
from .traffic import TOTALS

APPS = [service for service in PORTS if service.startswith("app")]


def status() -> str:
    return " ".join(attempt("quorate", "status")[1].split())


def follow_page(site: CatalogSite) -> None:
    """Ends with two machines behind a firewall, and the services `web` and `api`."""
    site.set_up()
    [first] = site.balancers
    served = site.responders(first, "web", 10)
    check(served == {address_of("web", 1): 5, address_of("web", 2): 5}, "HAProxy balances the requests", served)
    deploy_templates = site.commands["Edit a template"]
    with site.traffic("while a template is edited, and a TLS service is added", reloads=2):
        with Path("haproxy/templates/default.cfg").open("a") as template:
            template.write("    default-server maxconn 99\n")
        site.follow("Edit a template")
        limits = {row["slim"] for row in first.master.statistics("svc.web").values()}
        check(limits == {"99"}, "the edit is in effect when the run has ended", limits)
        shutil.copy("api.crt", "haproxy/services-ca.pem")
        site.follow("TLS backends")
    # A check's TLS handshake must end within `inter` and `timeout connect`. On a busy machine, it can exceed 1 s.
    with Path("haproxy/templates/tls.cfg").open("a") as template:
        template.write("    timeout connect 10s\n    default-server inter 10s downinter 1s fastinter 1s\n")
    execute(deploy_templates)
    site.services.append("api")
    site.check_routes()
    with site.traffic("while a canary is added"):
        site.follow("A canary")
    share = site.responders(first, "web", 210)[address_of("web", 3)]
    check(9 <= share <= 11, "the canary gets one request in 21", share)
    with site.traffic("while a second machine is added"):
        site.boot_balancer(6)
        site.follow("A second HAProxy machine")
    site.check_routes()
    with site.traffic("while a firewall is added"):
        site.follow("A firewall")
        task_wait()


def delete_backend(site: CatalogSite) -> None:
    with site.traffic("while a service comes and goes, and its backend is deleted", reloads=2):
        task_wait("-added", site.register("shop", 101))
        task_wait("-removed", site.deregister(101, "shop"))
        check(site.pools("shop") == [set(), set()], "a service that is gone keeps an empty backend")
        first, second = site.balancers
        commands = site.commands.pop("Delete unused backends")
        for balancer in (first, second):
            worker = balancer.master.worker()
            listed = execute(commands.replace(first.address, balancer.address))
            check(listed.split() == ["/etc/haproxy/backends/svc.shop.cfg"], "only that backend is listed", listed)
            balancer.master.await_new_worker(worker)
            check("svc.shop" not in balancer.master.send("@1 show backend"), "it is deleted")


def grow(site: CatalogSite) -> None:
    with site.traffic(f"while {len(APPS)} services are registered", reloads=len(APPS)):
        for service, machine in itertools.product(APPS, (101, 102)):
            site.register(service, machine)
        task_wait()
    site.services += APPS
    site.check_routes()


def break_check(site: CatalogSite) -> None:
    """The instances keep serving, but fail their checks in Consul one by one."""
    with site.traffic("while a service's health check is broken"):
        for machine in (103, 104):
            task_wait("-added", site.register("app1", machine))
        for machine in (101, 102, 103, 104):
            site.register("app1", machine, "critical")
            task_wait()
        task_wait("-added", site.register("app2", 103))
        check(site.pools("app1") == [{103, 104}] * 2, "half of its pool stays on both machines", site.pools("app1"))
        wait_until("`status` names the service", lambda: "app1" in status(), LIMIT)
        for machine in (101, 102, 103, 104):
            site.register("app1", machine)
        task_wait()


def mistype_template(site: CatalogSite) -> None:
    with site.traffic("while a service names a missing template"):
        name = site.register("shop", 102, template="tsl")
        wait_until("`status` has the reason", lambda: "there is no template 'tsl'" in status(), LIMIT)
        is_added, output = attempt("quorate", "task", "wait", "-timeout=2s", "-added", name)
        check(not is_added, "the wait for that service fails", output)
        task_wait("-added", site.register("app3", 103))
        task_wait("-removed", site.deregister(101, "app3"))
        site.stop_instance("app3", 101)
        check(site.pools("app3") == [{102, 103}] * 2, "another service's rollout succeeds", site.pools("app3"))
        site.deregister(102, "shop")
        task_wait()


class Changes:
    """Each change must take one login on each machine. `seconds` has the durations of each kind."""

    def __init__(self, site: CatalogSite) -> None:
        self.site = site
        self.machines = itertools.count(110)
        self.seconds: dict[str, list[float]] = {}

    @contextmanager
    def change(self, what: str, reloads: int = 0) -> Iterator[None]:
        def counts() -> list[tuple[int, int]]:
            return [(balancer.logins(), balancer.master.reloads()) for balancer in self.site.balancers]

        # A run postpones the task's repeat, whose login would count too.
        self.run_tasks()
        task_wait()
        with self.site.traffic(f"while {what}", reloads):
            # Waits share their reads of Consul, two a second, so the previous one would delay this change.
            time.sleep(1)
            expected = [(logins + 1, count + reloads) for logins, count in counts()]
            begun = time.monotonic()
            yield
            self.seconds.setdefault(what, []).append(time.monotonic() - begun)
            task_wait()
            # A second run would start after the buffer period.
            time.sleep(1.5)
            seen = counts()
        check(seen == expected, f"each machine has 1 login and {reloads} reloads when {what}", (seen, expected))

    def run_tasks(self) -> None:
        for task in ("lb1", "lb2"):
            run_command("quorate", "task", "run", "-wait", task)

    def replace_instance(self) -> None:
        machine = next(self.machines)
        with self.change("an instance is added"):
            task_wait("-added", self.site.register("web", machine))
            check(all(machine in pool for pool in self.site.pools("web")), "both have it when `task wait` returns")
        with self.change("an instance is removed"):
            task_wait("-removed", self.site.deregister(machine, "web"))
            self.site.stop_instance("web", machine)

    def add_service(self) -> None:
        machine = next(self.machines)
        with self.change("a service is added", reloads=1):
            task_wait("-added", self.site.register("shop", machine))
            served = [set(self.site.responders(balancer, "shop", 1)) for balancer in self.site.balancers]
        check(served == [{address_of("shop", machine)}] * 2, "both serve it when `task wait` returns", served)
        task_wait("-removed", self.site.deregister(machine, "shop"))
        for balancer in self.site.balancers:
            balancer.run("rm /etc/haproxy/backends/svc.shop.cfg")
            balancer.reload()

    def remove_host(self) -> None:
        machine = next(self.machines)
        for service in APPS[-16:]:
            self.site.register(service, machine)
        task_wait()
        check(all(machine in pool for pool in self.site.pools(APPS[-1])), "a host with 16 services is in the pools")
        with self.change("a host with 16 services leaves"):
            self.site.deregister(machine)
            task_wait()
        left = [
            server for lb in self.site.balancers for server in lb.master.pool(ALL_BACKENDS) if f".{machine}:" in server
        ]
        check(not left, "it has left all pools", left)

    def edit_template(self) -> None:
        with self.change("a template is edited", reloads=1):
            for balancer in self.site.balancers:
                balancer.run(f"echo '    description {next(self.machines)}' >>/etc/haproxy/templates/default.cfg")
            self.run_tasks()

    def kill_leader(self) -> None:
        leader = self.site.leader()
        with self.change("the leader is killed"):
            logins = [balancer.logins() for balancer in self.site.balancers]
            leader.run("kill -KILL $(cat /agent.pid)")
            pairs = list(zip(self.site.balancers, logins, strict=True))
            until("the new leader logs in", lambda: all(lb.logins() > count for lb, count in pairs), limit=LIMIT)
            task_wait()
        leader.run(f"systemctl start quorate && quorate ready -wait {LIMIT}s")

    def refill(self) -> None:
        """Deletes the backends of the second machine, so this change has no traffic."""
        second = self.site.balancers[1]
        self.run_tasks()
        second.run("rm /etc/haproxy/backends/*.cfg")
        second.reload()
        expected = second.logins() + 1, second.master.reloads() + 1
        begun = time.monotonic()
        run_command("quorate", "task", "run", "-wait", "lb2")
        self.seconds.setdefault("an empty machine is filled", []).append(time.monotonic() - begun)
        seen = second.logins(), second.master.reloads()
        check(seen == expected, "an empty machine takes 1 login and 1 reload", (seen, expected))
        self.site.check_routes()

    def run(self, rounds: int) -> None:
        steps = self.replace_instance, self.add_service, self.remove_host, self.edit_template, self.refill
        for step, _ in itertools.product([*steps, self.kill_leader], range(rounds)):
            step()
        blocked = self.site.firewall.blocked
        check(not blocked, "HAProxy never had a server that the firewall blocked", blocked)


def lose_machine(site: CatalogSite) -> None:
    second = site.balancers[1]
    with site.traffic("on the first machine while the second hangs and is replaced", machines=1):
        second.run(f"kill -STOP {second.sshd}")
        task_wait("-added", site.register("web", 105), "lb1")
        task_wait("-removed", site.deregister(102, "app4"), "lb1")
        site.stop_instance("app4", 102)
        check(105 not in site.pools("web")[1], "the first machine changes alone")
        site.replace_balancer()
        site.follow("Replace an HAProxy machine")
    site.check_routes()
    pools = [set(balancer.master.pool(ALL_BACKENDS)) for balancer in site.balancers]
    check(pools[0] == pools[1], "the new machine has the same servers", pools[0] ^ pools[1])


def report_requests() -> None:
    print(f"{TOTALS['ok']} requests succeeded, and {TOTALS['closed']} failed because a reload closed their connection")


def run(page: Path) -> None:
    site = CatalogSite(isolate_catalog(), page)
    follow_page(site)
    delete_backend(site)
    grow(site)
    break_check(site)
    mistype_template(site)
    lose_machine(site)
    Changes(site).run(rounds=1)
    check(not site.commands, "every shell block of the page has a test", list(site.commands))
    report_requests()
