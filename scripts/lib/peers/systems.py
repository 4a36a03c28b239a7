"""The compared systems. Each elects one of three machines, which then runs the same command."""

import os
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ..balanced_site import HUB, Machine, poll
from ..harness import Api, Block, Server, attempt, hcl, membership, run
from ..isolated import start

# The process that competes for leadership on each machine, by the machine's name.
Candidates = dict[str, Server]


class Stage(NamedTuple):
    work: Path
    machines: list[Machine]
    # The command that a new leader runs.
    command: Path

    def start(self, machine: Machine, *words: str | Path) -> Server:
        home = self.work / machine.name
        return Server(home, [*machine.enter, *words], "", env=os.environ | {"HOME": str(home)})


def quorate(stage: Stage, timing: Block) -> Candidates:
    seeds = [f"{machine.address}:8559" for machine in stage.machines]
    key = run("quorate", "keygen").strip()
    # A task without a condition runs once under each leader.
    config = {"insecure": True, "task": [{"name": "mark", "command": [str(stage.command)]}]}
    for machine, seed in zip(stage.machines, seeds, strict=True):
        machine.start_agent(stage.work, config | membership(seed, seeds, encrypt=key, timing=timing))

    def tolerates_a_failure(machine: Machine) -> bool:
        machine.agent.check_running()
        return bool(machine.agent.get("/status/cluster")["health"]["failure_tolerance"])

    poll("the cluster tolerates a failure", lambda: all(map(tolerates_a_failure, stage.machines)))
    return {machine.name: machine.agent for machine in stage.machines}


def consul(stage: Stage, ttl: int, *, has_local_agents: bool) -> Candidates:
    """A session also ends when the agent that created it fails its node check."""

    def agent(name: str, address: str, **settings: object) -> list[str]:
        settings |= {"node_name": name, "bind_addr": address, "client_addr": address, "disable_update_check": True}
        return ["consul", "agent", f"-data-dir={stage.work}/consul-{name}", "-hcl", hcl(settings)]

    # Unlike `-dev`, this keeps the default gossip timers. The multiplier only shortens the server's own startup.
    start(stage.work, *agent("server", HUB, server=True, bootstrap=True, performance={"raft_multiplier": 1}))
    server = Api(f"{HUB}:8500")
    poll("Consul has a leader", lambda: server.get("/v1/status/leader"))
    candidates = {}
    for machine in stage.machines:
        if has_local_agents:
            stage.start(machine, *agent(machine.name, machine.address, retry_join=[HUB]))
        address = f"{machine.address}:8500" if has_local_agents else server.address
        client = [sys.executable, "-B", "-m", f"{__package__}.consul_lock"]
        candidates[machine.name] = stage.start(machine, *client, address, str(ttl), stage.command)
    poll("each machine has a session", lambda: len(server.get("/v1/session/list")) == len(candidates))
    return candidates


def etcd(stage: Stage, ttl: int) -> Candidates:
    url = f"http://{HUB}:2379"
    start(
        stage.work,
        "etcd",
        f"--data-dir={stage.work}/etcd",
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
    )
    etcdctl = ["etcdctl", f"--endpoints={url}"]
    poll("etcd is healthy", lambda: attempt(*etcdctl, "endpoint", "health")[0])
    # etcdctl releases the lock when its command exits.
    lock = [*etcdctl, "lock", f"--ttl={ttl}", "leader", "--", "sh", "-c", '"$0"; exec sleep infinity']
    candidates = {machine.name: stage.start(machine, *lock, stage.command) for machine in stage.machines}
    list_waiters = [*etcdctl, "get", "--prefix", "--keys-only", "leader"]
    poll("each machine has asked for the lock", lambda: len(run(*list_waiters).split()) == len(candidates))
    return candidates


KEEPALIVED = """global_defs {{
    script_user root
}}
vrrp_instance leader {{
    interface eth0
    virtual_router_id 1
    priority {priority}
    {settings}
    virtual_ipaddress {{
        10.0.0.100/24
    }}
    notify_master {command}
}}
"""
# A lower priority waits longer before it takes over. The successor has the default priority.
PRIORITIES = (150, 100, 50)


def keepalived(stage: Stage, settings: str) -> Candidates:
    candidates = {}
    for machine, priority in zip(stage.machines, PRIORITIES, strict=True):
        file = stage.work / f"{machine.name}.conf"
        file.write_text(KEEPALIVED.format(priority=priority, settings=settings, command=stage.command))
        files = [f"--use-file={file}", f"--pid={file}.pid", f"--vrrp_pid={file}.vrrp.pid"]
        options = ["--vrrp", "--dont-fork", "--log-console", "--no-syslog"]
        candidates[machine.name] = stage.start(machine, "keepalived", *options, *files)

    def has_started(candidate: Server) -> bool:
        candidate.check_running()
        return "Entering BACKUP STATE" in candidate.log.read_text()

    poll("each machine runs VRRP", lambda: all(map(has_started, candidates.values())))
    return candidates


class System(NamedTuple):
    name: str
    # "default" or "tuned". A system is compared with the Quorate that has the same value.
    timers: str
    setting: str
    # The seconds between two renewals of the lease, or two advertisements.
    period: float
    # Returns once a successor is standing by.
    start: Callable[[Stage], Candidates]
    # Whether it fails over within a second, so that other trials on the machine would distort its time.
    is_fast: bool = False


SYSTEMS = [
    System("Quorate", "default", "`lan` profile", 0.21, partial(quorate, timing={}), is_fast=True),
    System("Consul", "default", "session TTL 15 s", 7.5, partial(consul, ttl=15, has_local_agents=False)),
    # etcdctl renews after a third of the TTL, rounded up to half a second.
    System("etcd", "default", "`etcdctl lock`, TTL 10 s", 3.5, partial(etcd, ttl=10)),
    System("keepalived", "default", "`advert_int 1`", 1, partial(keepalived, settings="")),
    System("Quorate", "tuned", '`grant = "300ms"`', 0.075, partial(quorate, timing={"grant": "300ms"}), is_fast=True),
    System("Consul", "tuned", "session TTL 10 s, node check", 5, partial(consul, ttl=10, has_local_agents=True)),
    System("etcd", "tuned", "`etcdctl lock`, TTL 2 s", 1, partial(etcd, ttl=2)),
    System(
        "keepalived",
        "tuned",
        "`advert_int 0.1`",
        0.1,
        partial(keepalived, settings="version 3\n    advert_int 0.1"),
        is_fast=True,
    ),
]
