"""Instances and health checks that fail, and the guard that keeps their servers."""

import time
from statistics import median

from ..harness import until
from ..isolated import check, wait_until
from .master import LIMIT
from .site import BACKEND_FILE, Instance, Site, passing
from .traffic import GETS, no_failed_request, sample


def seconds_to_leave(site: Site, instance: Instance) -> tuple[float, float]:
    """Fails Consul's check. Returns the times until HAProxy disables the server: from then, and from Consul's verdict."""
    instance.health_status = 500
    failed_at = time.monotonic()
    until("Consul notices", lambda: instance.id not in passing(), 0.02, LIMIT)
    noticed_at = time.monotonic()
    until("HAProxy disables the server", lambda: instance.address not in site.master.pool(), 0.02, LIMIT)
    left_at = time.monotonic()
    return left_at - failed_at, left_at - noticed_at


def measure_removal(site: Site) -> str:
    """Fails ten instances, one at a time. Returns the report."""
    failing = [Instance(number) for number in range(31, 41)]
    site.instances += failing
    site.await_pool()
    times = []
    with no_failed_request("while ten instances fail their checks"):
        for instance in failing:
            time.sleep(1.5)  # So that each failure finds the task idle.
            times.append(seconds_to_leave(site, instance))
            site.retire(instance)
    total, after_consul = (
        f"median {median(column):.2f} s, worst {max(column):.2f} s" for column in zip(*times, strict=True)
    )
    return f"a failed instance leaves HAProxy: {total}; after Consul marks it critical: {after_consul}"


def break_one_of_two(site: Site) -> None:
    for instance in site.instances[2:]:
        site.retire(instance)
    broken, healthy = site.instances
    with no_failed_request("with GET while one of two instances responds with 503", GETS):
        broken.is_broken = True
        site.await_guard()
        kept = {broken.address: "DOWN", healthy.address: "UP"}
        wait_until("the guard keeps it, and HAProxy's check takes it out", lambda: site.master.pool() == kept, LIMIT)
    served = sample(method="POST")
    check(served == {healthy.address}, "no POST fails from then on", served)

    # Without the check, HAProxy keeps sending requests to the broken instance.
    site.master.send(f"@1 disable health web/{broken.address}; @1 set server web/{broken.address} health up")
    check("failed" not in sample(), "a GET that receives a 503 is retried on the other server")
    check("failed" in sample(method="POST"), "a POST is not retried")
    site.master.send(f"@1 enable health web/{broken.address}")
    broken.is_broken = False
    site.await_pool()


def break_health_check(site: Site) -> None:
    """Consul staggers the checks, so the instances leave one by one."""
    site.instances += [Instance(number, interval="8s") for number in range(41, 49)]
    site.await_pool()
    with no_failed_request("while the health check breaks and recovers"):
        # The first loss is applied alone, however slow this machine is.
        first = site.instances[0]
        first.health_status = 500
        wait_until("the pool shrinks", lambda: first.address not in site.master.pool(), LIMIT)
        for instance in site.instances:
            instance.health_status = 500
        wait_until("Consul has no healthy instance", lambda: not passing(), LIMIT)
        site.await_guard()
        pool = site.master.pool()
        check(len(pool) >= 2 and set(pool.values()) == {"UP"}, "at least two servers stay, and are up", pool)
        for instance in site.instances:
            instance.health_status = 200
        site.await_pool()


def replace_all(site: Site) -> None:
    with no_failed_request("with GET when one instance dies", [GETS[0]]):
        site.instances[0].die()
    check("failed" not in sample(method="POST"), "no POST fails right after that")
    for instance in site.instances[1:]:
        instance.die()
    wait_until("Consul has no healthy instance", lambda: not passing(), LIMIT)
    site.await_guard()
    wait_until("HAProxy has only dead servers", lambda: set(site.master.pool().values()) == {"DOWN"}, LIMIT)
    kept = site.master.pool()
    check(len(kept) >= 2 and sample() == {"failed"}, "the guard keeps them, and requests fail", kept)

    first = Instance(51)
    site.instances = [first]

    def check_traffic_returns(what: str) -> None:
        wait_until(what, lambda: site.master.pool() == kept | {first.address: "UP"}, LIMIT)
        site.check_serves("from then on")
        check(site.guard_trips(), "the guard still trips")

    check_traffic_returns("the first replacement joins the kept servers")
    site.await_guard()
    site.balancer.run(f"cp web.cfg {BACKEND_FILE}")
    site.restart()
    check_traffic_returns("a repeat refills an HAProxy whose file was reset")

    with no_failed_request("while the second replacement releases the guard"):
        site.instances.append(Instance(52))
        site.await_pool()
