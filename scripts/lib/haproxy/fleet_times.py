"""Times the changes of fleet.py's site, for scripts/bench/site. A failed request ends the measurement."""

import os
import time
from statistics import median

from ..harness import until
from ..isolated import REPO, check
from ..isolated import run as run_command
from .fleet import Fleet, start_instance, task_wait
from .master import ALL_BACKENDS, LIMIT
from .site import CONSUL, Site, isolate_site

ROUNDS = 5
# The seconds and the logins of one change.
Trial = tuple[float, int]


def replace(fleet: Fleet, *tasks: str) -> Trial:
    # Waits share their reads of Consul, two a second, so the previous trial would delay this one.
    time.sleep(1)
    logins = fleet.logins()
    begun = time.monotonic()
    fleet.replace_instance(*tasks)
    return time.monotonic() - begun, fleet.logins() - logins


def drain(fleet: Fleet, machine: int) -> Trial:
    """Removes a Consul node that has sixteen services."""
    servers = {start_instance(service, machine) for service in fleet.services[-16:]}
    addresses = {server.address for server in servers}

    def count_enabled() -> int:
        return sum(len(addresses & balancer.master.pool(ALL_BACKENDS).keys()) for balancer in fleet.balancers)

    until("the host is in all pools", lambda: count_enabled() == 32, limit=LIMIT)
    task_wait()
    logins = fleet.logins()
    begun = time.monotonic()
    CONSUL.expect("PUT", "/v1/catalog/deregister", {"Node": f"machine-{machine}"})
    until("the host has left all pools", lambda: not count_enabled(), limit=LIMIT)
    seconds = time.monotonic() - begun
    task_wait()
    for server in servers:
        server.die()
    return seconds, fleet.logins() - logins


def measure() -> None:
    site = Site(isolate_site())
    script = REPO / "deploy/haproxy/quorate-haproxy"
    fleet = Fleet(site, str(REPO / "docs/haproxy.md"), script, REPO / "examples/fleet")
    rows = []

    def report(name: str, trials: list[Trial], baseline: float | None = None) -> float:
        times, logins = zip(*trials, strict=True)
        seconds: float = median(times)
        ratio = f"{seconds / baseline:.2f}" if baseline else ""
        cells = [name, f"{seconds:.1f} s", f"{max(times):.1f} s", ratio, median(logins), f"{os.getloadavg()[0]:.1f}"]
        rows.append(f"| {' | '.join(map(str, cells))} |")
        return seconds

    with fleet.traffic("with one service"):
        one = report("replace an instance, 1 service", [replace(fleet) for _ in range(ROUNDS)])
    fleet.grow()
    with fleet.traffic("with twenty services"):
        report("replace an instance, 20 services", [replace(fleet) for _ in range(ROUNDS)], one)
        alone = report("replace it on lb2", [replace(fleet, "lb2-web") for _ in range(ROUNDS)])
        task_wait()
        report("a host with 16 services leaves", [drain(fleet, 110 + number) for number in range(ROUNDS)])
        site.balancer.run(f"kill -STOP {site.balancer.sshd}")
        run_command("quorate", "task", "retry", "-auto-approve", "lb1-*")
        report("replace it on lb2 while lb1 hangs", [replace(fleet, "lb2-web") for _ in range(ROUNDS)], alone)
    check(not fleet.firewall.blocked, "HAProxy never had a server that the firewall blocked", fleet.firewall.blocked)
    print("| change | median | worst | ratio | logins | load average |", "|---" * 6 + "|", *rows, sep="\n")
