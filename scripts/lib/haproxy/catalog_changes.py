"""Times each kind of change on the two balancers of docs/haproxy-catalog.md, and counts its calls and reloads."""

import itertools
import time
from collections.abc import Iterator
from contextlib import contextmanager

from ..harness import until
from ..isolated import check
from .catalog_site import APPS, CatalogSite, LocalBalancer, address_of
from .master import ALL_BACKENDS, LIMIT


class Changes:
    """Each change must take one call of the program on each machine. `seconds` has the durations of each kind."""

    def __init__(self, site: CatalogSite) -> None:
        self.site = site
        self.machines = itertools.count(110)
        self.seconds: dict[str, list[float]] = {}
        for balancer in site.balancers:
            balancer.count_calls()

    @contextmanager
    def timed(self, what: str) -> Iterator[None]:
        begun = time.monotonic()
        yield
        self.seconds.setdefault(what, []).append(time.monotonic() - begun)

    @contextmanager
    def change(self, what: str, reloads: int = 0, only_on: LocalBalancer | None = None) -> Iterator[None]:
        balancers = [only_on] if only_on else self.site.balancers
        # A run postpones the task's repeat, whose call would count too.
        self.site.run_tasks()
        self.site.task_wait()
        with self.site.traffic(f"while {what}", reloads):
            # Waits share their reads of Consul, two a second, so the previous one would delay this change.
            time.sleep(1)
            before = [(lb, len(lb.calls()), lb.master.reloads()) for lb in balancers]
            with self.timed(what):
                yield
            balancers[0].run(f"quorate task wait -timeout={LIMIT}s {only_on.task if only_on else ''}")
            # A second run would start after the buffer period.
            time.sleep(1.5)
            seen = [(lb.calls()[calls:], lb.master.reloads() - count) for lb, calls, count in before]
        # A new service's name triggers a call of its own, if the firewall has not admitted its instance yet.
        holds = all(len(calls) == 1 or calls[:-1] == ["catalog-services"] for calls, _ in seen)
        holds &= all(count == reloads for _, count in seen)
        check(holds, f"each machine applies it with 1 call and {reloads} reloads when {what}", seen)

    def replace_instance(self) -> None:
        site, machine = self.site, next(self.machines)
        with self.change("an instance is added"):
            site.task_wait("-added", site.register("web", machine))
            check(all(machine in pool for pool in site.pools("web")), "both have it when `task wait` returns")
        with self.change("an instance is removed"):
            site.task_wait("-removed", site.deregister(machine, "web"))
            site.stop_instance("web", machine)

    def add_service(self) -> None:
        site, machine = self.site, next(self.machines)
        with self.change("a service is added", reloads=1):
            site.task_wait("-added", site.register("shop", machine))
            served = [set(site.responders(balancer, "shop", 1)) for balancer in site.balancers]
        check(served == [{address_of("shop", machine)}] * 2, "both serve it when `task wait` returns", served)
        site.deregister(machine, "shop")
        site.task_wait()
        for balancer in site.balancers:
            balancer.run("flock /etc/haproxy/backends rm /etc/haproxy/backends/svc.shop.cfg")
            balancer.reload()

    def remove_host(self) -> None:
        site, machine = self.site, next(self.machines)
        services = list(APPS)[-16:]
        for service in services:
            site.register(service, machine)
        site.task_wait()
        check(all(machine in pool for pool in site.pools(services[-1])), "a host with 16 services is in the pools")
        with self.change("a host with 16 services leaves"):
            site.deregister(machine)
            site.task_wait()
        left = [server for lb in site.balancers for server in lb.master.pool(ALL_BACKENDS) if f".{machine}:" in server]
        check(not left, "it has left all pools", left)

    def edit_template(self) -> None:
        self.site.first.run(f"echo '    description {next(self.machines)}' >>haproxy/templates/default.cfg")
        with self.change("a template is edited", reloads=1):
            self.site.first.run("quorate task deploy -task-dir tasks -auto-approve")

    def kill_leader(self) -> None:
        """The leader's HAProxy keeps serving."""
        leader, other = self.site.balancers
        # After an earlier failover, leadership returns to the lowest ID.
        until("the first machine leads", lambda: self.site.leader() is leader, limit=LIMIT)
        self.site.await_redundancy()
        with self.change("the leader is killed", only_on=other):
            calls = other.calls()
            leader.run("kill -KILL $(cat /agent.pid)")
            until("the new leader runs its task", lambda: other.calls() != calls, limit=LIMIT)
            other.run(f"quorate task wait -timeout={LIMIT}s {other.task}")
        leader.run(f"systemctl start quorate && quorate ready -wait {LIMIT}s")
        self.site.task_wait()

    def refill(self) -> None:
        """Deletes the backends of the second machine, so this change has no traffic."""
        first, second = self.site.balancers
        self.site.run_tasks()
        second.run("rm /etc/haproxy/backends/*.cfg")
        second.reload()
        expected = len(second.calls()) + 1, second.master.reloads() + 1
        with self.timed("an empty machine is filled"):
            first.run("quorate task run -wait lb2")
        seen = len(second.calls()), second.master.reloads()
        check(seen == expected, "an empty machine takes 1 call and 1 reload", (seen, expected))
        self.site.check_routes()

    def run(self, rounds: int) -> None:
        steps = self.replace_instance, self.add_service, self.remove_host, self.edit_template, self.refill
        for step, _ in itertools.product([*steps, self.kill_leader], range(rounds)):
            step()
        self.site.firewall.check_order()
