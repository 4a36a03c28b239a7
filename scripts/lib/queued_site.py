"""Three agents with one firewall task, and a command for each service on each of two balancers.

Every service has an instance on each of ten hosts. Each command logs its task and the hosts that it received.
"""

import statistics
import time

from .bench import Site, task_block, transact
from .harness import Agent, Block, hcl, until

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
        settings: Block = {"command": [str(command)]}
        text = hcl({"consul": {"address": self.consul.address}, "buffer_period": {"min": "250ms"}})
        text += task_block("firewall", {"regexp": "^svc-"} if has_regexp else {"names": self.services}, settings)
        if is_chained:
            settings |= {"after": ["firewall"], "order_only": True}
        self.task_count = 1 + 2 * len(self.services)
        for balancer in ("lb1", "lb2"):
            text += f'target "{balancer}" {{ max_parallel = 4 }}\n'
            for name in self.services:
                text += task_block(f"{balancer}-{name}", {"names": [name]}, settings | {"targets": [balancer]})
        self.agents = site.unencrypted_cluster(text)

    @property
    def leader(self) -> Agent:
        return self.agents[0]

    def register(self) -> None:
        for number, host in enumerate(HOSTS):
            self.consul.expect("PUT", "/v1/catalog/register", {"Node": host, "Address": f"10.0.0.{number + 1}"})
            services = [{"ID": name, "Service": name, "Port": 8000 + port} for port, name in enumerate(self.services)]
            transact(self.consul, [{"Service": {"Verb": "set", "Node": host, "Service": it}} for it in services])
        self.set_outputs(self.services, "up")

    def set_outputs(self, services: list[str], output: str) -> None:
        """Sets the output of one health check of each service."""
        check = {"Node": HOSTS[0], "Name": "uptime", "Status": "passing", "Output": output}
        checks = [check | {"CheckID": name, "ServiceID": name} for name in services]
        transact(self.consul, [{"Check": {"Verb": "set", "Check": check}} for check in checks])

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

    def cpu_times(self) -> dict[str, float]:
        """Returns the leader's CPU seconds for each event."""
        self.await_all(0)
        times = {"first runs": self.leader.cpu()}
        self.leader.cli("task wait")
        since, cpu = len(self.calls()), self.agents[1].cpu()
        self.kill_leader()
        self.await_all(since)
        times["a failover"] = self.leader.cpu() - cpu
        self.leader.cli("task wait")
        since, cpu = len(self.calls()), self.leader.cpu()
        self.consul.expect("PUT", "/v1/catalog/deregister", {"Node": HOSTS[-1]})
        self.await_all(since, without=HOSTS[-1])
        return times | {"a host leaves": self.leader.cpu() - cpu}

    def removal_delay(self, service: str, host: str) -> float:
        """Returns the seconds from a deregistration until both balancers have applied it."""
        since, begun = len(self.calls()), time.monotonic()
        self.consul.expect("PUT", "/v1/catalog/deregister", {"Node": host, "ServiceID": service})

        def is_applied() -> bool:
            done = {call.split()[0] for call in self.calls()[since:] if host not in call}
            return {f"lb1-{service}", f"lb2-{service}"} <= done

        until("the removal is applied", is_applied, 0.02, 900)
        return time.monotonic() - begun

    def queue_times(self) -> dict[str, float]:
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
        return {
            "commands for 1,000 check outputs": started,
            "a removal on a quiet site, median, s": statistics.median(quiet),
            "amid check output, median, s": statistics.median(noisy),
            "after a failover, worst, s": max(after_failover),
        }
