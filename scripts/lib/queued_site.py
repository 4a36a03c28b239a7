"""Three agents with one firewall task, and a command for each service on each of two balancers.

Every service has an instance on each of ten hosts. Each command logs its task and the hosts that it received.
"""

import statistics
import time

from .bench import Site
from .harness import Agent, hcl, until

HOSTS = [f"host{number}" for number in range(10)]
COMMAND = """#!/bin/sh
hosts=$(grep -o '"node":"[^"]*' | sort -u | tr -d '\\n')
[ ! -e {home}/slow ] || sleep 1
echo "$QUORATE_TASK $hosts" >> {home}/calls
"""


class QueuedSite:
    """`is_chained`: the balancers' tasks have `after` and `order_only`. `has_regexp`: the firewall lists no names."""

    def __init__(self, site: Site, task_count: int, *, is_chained: bool, has_regexp: bool = False) -> None:
        self.home = site.home
        self.services = [f"svc-{number}" for number in range(task_count // 2)]
        self.consul = site.consul(log_level="warn")
        self.register()
        (self.home / "calls").touch()
        command = self.home / "command"
        command.write_text(COMMAND.format(home=self.home))
        command.chmod(0o755)

        def task(name: str, selector: dict[str, object], **more: object) -> str:
            settings = hcl({"name": name, "command": [str(command)]} | more)
            return f'task {{\n{settings}condition "services" {{\n{hcl(selector)}}}\n}}\n'

        text = hcl({"consul": {"address": self.consul.address}, "buffer_period": {"min": "250ms"}})
        text += task("firewall", {"regexp": "^svc-"} if has_regexp else {"names": self.services})
        order = {"after": ["firewall"], "order_only": True} if is_chained else {}
        self.task_count = 1 + 2 * len(self.services)
        for balancer in ("lb1", "lb2"):
            text += f'target "{balancer}" {{ max_parallel = 4 }}\n'
            for name in self.services:
                text += task(f"{balancer}-{name}", {"names": [name]}, targets=[balancer], **order)
        self.agents = site.unencrypted_cluster(text)

    @property
    def leader(self) -> Agent:
        return self.agents[0]

    def transact(self, operations: list[dict[str, object]]) -> None:
        # Consul limits the size of a transaction.
        for first in range(0, len(operations), 60):
            self.consul.expect("PUT", "/v1/txn", operations[first : first + 60])

    def register(self) -> None:
        for number, host in enumerate(HOSTS):
            self.consul.expect("PUT", "/v1/catalog/register", {"Node": host, "Address": f"10.0.0.{number + 1}"})
            services = [{"ID": name, "Service": name, "Port": 8000 + port} for port, name in enumerate(self.services)]
            self.transact([{"Service": {"Verb": "set", "Node": host, "Service": service}} for service in services])
        self.set_outputs(self.services, "up")

    def set_outputs(self, services: list[str], output: str) -> None:
        """Sets the output of one health check of each service."""
        check = {"Node": HOSTS[0], "Name": "uptime", "Status": "passing", "Output": output}
        checks = [check | {"CheckID": name, "ServiceID": name} for name in services]
        self.transact([{"Check": {"Verb": "set", "Check": check}} for check in checks])

    def calls(self) -> list[str]:
        return (self.home / "calls").read_text().splitlines()

    def await_all(self, since: int, without: str = "no host") -> None:
        """Waits until every task has run without a host. It sends no request, which would cost the leader CPU time."""

        def is_done() -> bool:
            self.leader.check_running()
            return len({call.split()[0] for call in self.calls()[since:] if without not in call}) == self.task_count

        until("every task has run", is_done, 0.25, 900)

    def kill_leader(self) -> None:
        self.agents.pop(0).kill()

    def cpu_times(self) -> list[float]:
        """Returns the leader's CPU seconds for the first runs, a failover, and a host that leaves."""
        self.await_all(0)
        times = [self.leader.cpu()]
        self.leader.cli("task wait")
        since, cpu = len(self.calls()), self.agents[1].cpu()
        self.kill_leader()
        self.await_all(since)
        times.append(self.leader.cpu() - cpu)
        self.leader.cli("task wait")
        since, cpu = len(self.calls()), self.leader.cpu()
        self.consul.expect("PUT", "/v1/catalog/deregister", {"Node": HOSTS[-1]})
        self.await_all(since, without=HOSTS[-1])
        return [*times, self.leader.cpu() - cpu]

    def removal_delay(self, service: str, host: str) -> float:
        """Returns the seconds from a deregistration until both balancers have applied it."""
        since, begun = len(self.calls()), time.monotonic()
        self.consul.expect("PUT", "/v1/catalog/deregister", {"Node": host, "ServiceID": service})

        def is_applied() -> bool:
            done = {call.split()[0] for call in self.calls()[since:] if host not in call}
            return {f"lb1-{service}", f"lb2-{service}"} <= done

        until("the removal is applied", is_applied, 0.02, 900)
        return time.monotonic() - begun

    def queue_times(self) -> tuple[int, list[float]]:
        """Returns how many commands 1,000 new check outputs start, and the median delay of a removal with commands of
        one second: on a quiet site, amid check output, and just after a failover."""
        self.await_all(0)
        self.leader.cli("task wait")
        since = len(self.calls())
        for minutes in range(1000 // len(self.services)):
            self.set_outputs(self.services, f"up {minutes} minutes")
            time.sleep(0.5)
        time.sleep(10)
        started = len(self.calls()) - since

        (self.home / "slow").touch()
        # Without a priority, the last tasks in the configuration wait longest.
        services = self.services[:-4:-1]
        quiet = [self.removal_delay(service, HOSTS[1]) for service in services]
        noisy = []
        for service in services:
            self.set_outputs(self.services, f"before {service} shrinks")
            noisy.append(self.removal_delay(service, HOSTS[2]))
        self.leader.cli("task wait")
        self.kill_leader()
        until("the next agent leads", self.leader.is_leader, 0.01)
        after_failover = [self.removal_delay(service, HOSTS[3]) for service in services]
        return started, [statistics.median(quiet), statistics.median(noisy), max(after_failover)]
