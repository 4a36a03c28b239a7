"""One HAProxy pool from two Consul datacenters and Nomad: rollouts continue while a datacenter is cut off.

    examples/pools/run               fails if a request to a healthy site fails, or if Nomad's canary gets one
    examples/pools/run --no-filter   the same without the canary filter, to see it fail
    examples/pools/run --no-wait     stops instances before the balancer has dropped them, to see it fail

Needs root, nft and haproxy, and fetches Consul and Nomad. Everything runs in its own network namespace.
"""

import re
import sys
from collections import Counter
from pathlib import Path

from lib.example_balancer import enabled_servers as servers
from lib.isolated import check, wait_until
from lib.pools.sites import Cluster, Datacenter, Instance, Nomad, enter
from lib.pools.traffic import Traffic, clients

TIMED_OUT = 11


def task_wait(cluster: Cluster, *flags: str) -> None:
    done = cluster.cli("task wait", "-timeout=3m", *flags, "balancer")
    check(done.returncode == 0, f"`{' '.join(['task wait', *flags])}` succeeds", done.stdout)


def replace(cluster: Cluster, old: Instance, new: Instance) -> Instance:
    """One step of a rollout."""
    task_wait(cluster, "-added", new.id)
    check(new.address in servers(), f"the pool has {new.id}", servers())
    if "--no-wait" in sys.argv:
        old.stop()
    old.deregister()
    task_wait(cluster, "-removed", old.id)
    check(old.address not in servers(), f"the pool no longer has {old.id}", servers())
    old.stop()
    return new


def check_outage_is_reported(cluster: Cluster) -> None:
    def report() -> list[str]:
        return [it for it in cluster.cli("status").stdout.splitlines() if "stale" in it and re.search(r"\bams\b", it)]

    wait_until("`quorate status` reports ams as stale", report)
    print(*report(), sep="\n")
    done = cluster.cli("task wait", "-timeout=2s", "balancer")
    check(done.returncode == TIMED_OUT, "a plain `task wait` does not succeed", done.stdout)


def check_pool(traffic: Traffic, canary: str, *expected: str) -> None:
    before = len(traffic.served)
    wait_until(f"{', '.join(expected)} serve requests", lambda: set(expected) <= set(traffic.served[before:]))
    check(canary not in traffic.served + traffic.failed, "the canary has not received a request")
    check(servers() == set(expected), "the pool has no other server", servers())


def main() -> None:
    if sys.argv[1:] not in ([], ["--no-filter"], ["--no-wait"]):
        sys.exit(__doc__)
    enter()
    if "--no-filter" in sys.argv:
        Path("quorate.hcl").write_text(re.sub(r"\n *filter .*", "", Path("quorate.hcl").read_text()))

    print("1. Three agents fill one pool from fra, ams and Nomad, where a canary is running")
    nomad, cluster = Nomad(), Cluster()
    fra, ams = Datacenter("fra", 1, 8500), Datacenter("ams", 2, 8501)
    fra.set_color("blue")
    local, remote = Instance(fra, 1), Instance(ams, 1)
    green = [Instance(datacenter, 9, "green").address for datacenter in (fra, ams)]
    job, canary = nomad.deploy(1), nomad.deploy(2)
    cluster.start()
    task_wait(cluster)

    with clients() as traffic:
        check_pool(traffic, canary, local.address, remote.address, job)

        print("2. ams is cut off, and fra replaces instances before and after the leader is killed")
        ams.cut_off()
        unseen = Instance(ams, 2)
        local = replace(cluster, local, Instance(fra, 2))
        cluster.kill_leader()
        local = replace(cluster, local, Instance(fra, 3))
        check_outage_is_reported(cluster)

        print("3. All agents restart, and fra replaces instances again")
        cluster.stop()
        cluster.start()
        local = replace(cluster, local, Instance(fra, 4))
        check_outage_is_reported(cluster)

        print("4. ams comes back with an instance that was registered during the outage")
        ams.reconnect()
        task_wait(cluster)
        check_pool(traffic, canary, local.address, remote.address, unseen.address, job)
        check(all({remote.address, job} <= it for it in traffic.pools), "ams and Nomad never left the pool")
        wait_until("nothing is stale", lambda: "stale" not in cluster.cli("status").stdout)

        print("5. A mistyped color changes nothing, and then the key switches all sites to green")
        fra.set_color("gren")
        error = "no instance has the tag 'gren'"
        wait_until("the run fails", lambda: error in cluster.cli("task logs", "balancer").stdout)
        check_pool(traffic, canary, local.address, remote.address, unseen.address, job)
        fra.set_color("green")
        task_wait(cluster)
        check_pool(traffic, canary, *green)

    failed = Counter(traffic.failed)
    lost = failed.pop(remote.address, 0)
    print(f"{len(traffic.served)} requests succeeded. {lost} went to ams before HAProxy's health check failed.")
    check(not failed, "no request to a healthy site failed", dict(failed))


if __name__ == "__main__":
    main()
