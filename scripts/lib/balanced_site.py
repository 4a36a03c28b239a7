"""Agents on separate machines that keep a real HAProxy in sync with a real Consul.

A machine is a network namespace and a cgroup. A site runs under `supervisor`, which stops all its processes.
"""

import contextlib
import os
import signal
import socket
import subprocess
import time
from functools import partial
from pathlib import Path
from typing import Any

from .cgroup import Cgroup
from .harness import Agent, Api, Block, Response, membership, until
from .isolated import run, start

MACHINES = ("a1", "a2", "a3")
TASK = "balancer"
HUB = "10.0.0.254"
HAPROXY_PORT = 9999
# The seconds in which new agents prepare the task and finish their delayed writes, which take about 30 s.
WARM_UP = 45
HAPROXY = f"""
global
    maxconn 50
    nbthread 1
    stats socket ipv4@{HUB}:{HAPROXY_PORT} level admin
defaults
    timeout connect 1s
    timeout client 1s
    timeout server 1s
frontend web
    bind {HUB}:80
    default_backend web
backend web
    balance roundrobin
"""
# Works for STEPS x 0.2 s, then sets HAProxy's servers over the network. Like a provider, it finishes its step after SIGINT.
# It sleeps in small steps, so that a pause does not count as work.
APPLY = f"""#!/bin/bash
trap '' INT
wanted=$(cat)
basename "$HOME" >>"$HOME/../applies"
for _ in {{1..STEPS}}; do sleep 0.2; done
for n in 1 2 3; do
    if [[ $wanted = *web-$n* ]]; then
        commands+="add server web/web-$n 127.0.0.1:800$n; enable server web/web-$n; "
    else
        commands+="disable server web/web-$n; del server web/web-$n; "
    fi
done
exec 3<>/dev/tcp/{HUB}/{HAPROXY_PORT} && echo "$commands show version" >&3 && cat <&3
"""
# `timestamp()` stands in for a provider's refresh: every apply corrects the device, whatever the state says.
MODULE = """
variable "services" { type = any }
resource "terraform_data" "servers" {
  triggers_replace = timestamp()
  provisioner "local-exec" { command = "echo ${join(" ", values(var.services)[*].id)} | $HOME/../apply" }
}
"""


poll = partial(until, pause=0.2, limit=120)


def create_switch() -> None:
    """Creates the bridge that connects the machines to each other, and to this namespace at HUB."""
    run("ip", "link", "add", "site", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "addr", "add", f"{HUB}/24", "dev", "site")


class Machine:
    """The network namespace of one agent, its guardian and its runs."""

    def __init__(self, work: Path, name: str) -> None:
        self.name, self.address = name, f"10.0.0.{MACHINES.index(name) + 1}"
        self.cgroup, self.has_power = Cgroup(work, name), True
        # The configuration that only this machine's agent has.
        self.settings: Block = {}
        holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"]).pid
        self.network = Path(f"/proc/{holder}/ns/net")
        poll("a network namespace", lambda: not self.network.samefile("/proc/self/ns/net"), pause=0.01)
        self.enter = ["nsenter", f"--net={self.network}"]
        run("ip", "link", "add", self.name, "up", "type", "veth", "peer", "eth0", "netns", str(holder))
        setup = f"ip link set lo up && ip addr add {self.address}/24 dev eth0 && ip link set eth0 up"
        run(*self.enter, "sh", "-c", setup)
        self.paused: set[int] = set()
        self.heal()

    def start_agent(self, work: Path, config: dict[str, Any]) -> None:
        env = {"PATH": os.environ["PATH"], "HOME": str(work / self.name), "CHECKPOINT_DISABLE": "1"}
        config, wrapper = config | self.settings, self.cgroup.wrapper() + self.enter
        self.agent = Agent("quorate", work / self.name, config, f"{self.address}:8558", wrapper, env=env)
        self.agent.timeout = 10

    def processes(self) -> set[int]:
        found = set()
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if self.network.samefile(process / "ns/net"):
                    found.add(int(process.name))
        return found

    def disconnect(self) -> None:
        """The switch drops all its packets. Its link stays up."""
        run("ip", "link", "set", self.name, "nomaster")

    def pause(self) -> None:
        """Stops all its processes and its network, but not its clocks."""
        while running := self.processes() - self.paused:
            send(running, signal.SIGSTOP)
            self.paused |= running
        self.disconnect()

    def power_off(self) -> None:
        """The other machines are not notified."""
        self.pause()
        send(self.paused, signal.SIGKILL)
        self.has_power = False

    def is_running(self) -> bool:
        return self.has_power and self.agent.process.poll() is None

    def add_rule(self, hook: str, rule: str) -> None:
        """Adds an nftables rule for its `input` or `output`."""
        chain = f"add table site; add chain site {hook} {{ type filter hook {hook} priority 0; }}"
        run(*self.enter, "nft", f"{chain}; add rule site {hook} {rule}")

    def heal(self) -> None:
        run("ip", "link", "set", self.name, "master", "site")
        send(self.paused, signal.SIGCONT)
        self.paused = set()


def send(processes: set[int], number: int) -> None:
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process, number)


class Site:
    """The machines, Consul and HAProxy. The service `web` starts with the instances `web-1` and `web-2`."""

    def __init__(self, work: Path, machines: int = 3, apply_seconds: int = 2) -> None:
        self.work = work
        self.instances: set[str] = set()
        create_switch()
        self.machines = {name: Machine(work, name) for name in MACHINES[:machines]}
        apply = APPLY.replace("STEPS", str(apply_seconds * 5))
        (work / "module").mkdir()
        for name, text in {"haproxy.cfg": HAPROXY, "apply": apply, "module/main.tf": MODULE, "applies": ""}.items():
            (work / name).write_text(text)
        (work / "apply").chmod(0o755)
        self.haproxy = start(work, "haproxy", "-f", f"{work}/haproxy.cfg")
        start(work, "consul", "agent", "-dev", f"-client={HUB}", "-log-level=warn", "-hcl=disable_update_check=true")
        poll("Consul starts", lambda: self.register("web-1") and self.register("web-2"))

    def restart_device(self) -> None:
        """HAProxy forgets the servers that were added at run time."""
        self.haproxy.kill()
        self.haproxy.wait()
        self.haproxy = start(self.work, "haproxy", "-f", f"{self.work}/haproxy.cfg")
        poll("HAProxy is back without servers", lambda: not self.is_device_right())

    def task(self, kind: str, grace: str | None) -> Block:
        """The settings of a `module` or `command` task that updates HAProxy."""
        task: Block = {"module": f"{self.work}/module"} if kind == "module" else {"command": [f"{self.work}/apply"]}
        return task | ({"grace": grace} if grace else {})

    def start_agents(self, task: dict[str, Any], profile: str, executors: str, more: Block | None = None) -> None:
        """A single machine runs without a cluster. `more` has further blocks."""
        seeds = [f"{machine.address}:8559" for machine in self.machines.values()]
        key, more = run("quorate", "keygen").strip(), more or {}
        config = more | {
            "insecure": True,
            "buffer_period": {"enabled": False},
            "consul": {"address": f"{HUB}:8500", "service_registration": {"enabled": False}},
            "task": [task | {"name": TASK, "condition": {"services": {"names": ["web"]}}}],
        }
        for machine, seed in zip(self.machines.values(), seeds, strict=True):
            cluster = membership(seed, seeds, {"executors": executors}, profile=profile, encrypt=key)
            machine.start_agent(self.work, config | cluster if seeds[1:] else config)

    def settle(self) -> None:
        """Waits for the end of the startup work, which would reveal faults that an idle agent misses."""
        poll("the site is healthy", self.is_healthy)
        time.sleep(WARM_UP)
        poll("the site is still healthy", self.is_healthy)

    def is_healthy(self) -> bool:
        """Whether a1 is the leader, all agents report the full failure tolerance, and the task is idle and in sync."""
        for machine in self.machines.values():
            machine.agent.check_running()
            view = machine.agent.get("/v1/cluster")
            if view["leader"] != "a1" or view["health"]["failure_tolerance"] != len(self.machines) // 2:
                return False
        task = self.machines["a1"].agent.tasks().get(TASK, {})
        is_in_sync = task.get("sync", {}).get("state") == "in-sync"
        return is_in_sync and task["activity"]["state"] == "idle" and self.is_device_right()

    def register(self, instance: str) -> Response:
        self.instances.add(instance)
        service = {"Service": "web", "ID": instance}
        return consul("register", {"Node": instance, "Address": HUB, "Service": service})

    def deregister(self, instance: str) -> Response:
        self.instances.remove(instance)
        return consul("deregister", {"Node": instance})

    def applies(self) -> list[str]:
        """The machine of each apply that has started."""
        return (self.work / "applies").read_text().split()

    def is_device_right(self) -> bool:
        """Whether the enabled servers of the running HAProxy are exactly the instances in Consul."""
        with socket.create_connection((HUB, HAPROXY_PORT), timeout=10) as connection:
            connection.sendall(b"show servers state web\n")
            rows = [line.split() for line in connection.makefile()]
        return {row[3] for row in rows if row[1:2] == ["web"] and row[6] == "0"} == self.instances


def consul(action: str, body: object) -> Response:
    return Api(f"{HUB}:8500").expect("PUT", f"/v1/catalog/{action}", body)
