"""Agents that cannot log in to the device, and the section "Rehearse a failover" of docs/maintenance.md."""

import shlex
from typing import Any

from ..harness import until
from ..hosts import Host
from ..isolated import attempt, check, wait_until
from ..isolated import run as run_command
from ..readme import execute, sections
from .master import LIMIT
from .site import Instance, Site, agent_id
from .traffic import no_failed_request

KEY = "/etc/quorate/haproxy.key"
HOST_KEY = "/etc/quorate/haproxy.hosts"


def epoch(site: Site) -> int:
    return int(site.api.get("/v1/cluster")["epoch"])


def await_leader(site: Site, host: Host) -> None:
    """Also waits for the task's first run there, and until every agent could take over."""
    wait_until(f"{agent_id(host)} is the leader", lambda: site.leader() is host, LIMIT)
    for agent in site.agents:
        agent.run(f"quorate ready -wait {LIMIT}s")
    until("the task has run there", lambda: runs(site)[0].get("agent") == agent_id(host), limit=LIMIT)
    site.await_pool()


def runs(site: Site) -> list[Any]:
    """The finished runs, latest first, without the skipped ones, which no agent executed."""
    listed = site.api.get("/v1/runs?task=lb&limit=100")["runs"]
    return [run for run in listed if run.get("outcome") and not run.get("skipped")]


def install_image(host: Host, has_key: bool) -> None:
    """Starts the agent of a new machine with the same ID."""
    host.run(f"""set -e; kill $(cat /run/quorate.pid); tail -s 0.1 --pid $(cat /run/quorate.pid) -f /dev/null
        rm -rf /run/quorate.pid /var/lib/quorate {KEY}; install -d -o quorate /var/lib/quorate""")
    if has_key:
        restore(host, KEY)
    host.run("systemctl restart quorate")


def restore(host: Host, path: str) -> None:
    run_command("scp", path.replace("/etc/quorate", "edge/shared"), f"root@{host.address}:{path}")
    host.run(f"chgrp quorate {path}; chmod 640 {path}")


def replace_machines(site: Site, has_key: bool) -> list[Host]:
    """Replaces one machine at a time, until one does not become ready. Returns the replaced machines."""
    replaced = []
    for host in site.agents:
        install_image(host, has_key)
        replaced.append(host)
        # With the key, an agent is ready after about twenty seconds.
        if not attempt("ssh", host.address, f"quorate ready -wait {LIMIT if has_key else 40}s")[0]:
            break
    return replaced


def roll_out_image_without_key(site: Site) -> None:
    first, second, _ = site.agents
    check(replace_machines(site, has_key=False) == [first], "an image without the key stops at the first machine")
    check(site.leader() is second, "that machine is not the leader")
    _, status = attempt("quorate", "status")
    check(KEY in status, "status names the file", status)
    site.add(Instance(4))
    check(replace_machines(site, has_key=True) == site.agents, "an image with the key reaches every machine")
    await_leader(site, first)


def make_key_unreadable(site: Site) -> None:
    first, second, _ = site.agents
    first.run(f"chmod 600 {KEY}")
    wait_until("a leader that cannot read the key transfers leadership", lambda: site.leader() is second, LIMIT)
    site.add(Instance(5))
    restore(first, KEY)
    await_leader(site, first)
    check("authenticating user" not in site.balancer.log.read_text(), "no login has failed")


def rehearse(site: Site) -> None:
    first, _, third = site.agents
    [drill] = sections("docs/maintenance.md", "sh")["Rehearse a failover"]
    there, retry, back = drill.splitlines()
    third.run(f": >{HOST_KEY}")
    before = epoch(site)
    execute(there)
    check(site.leader() is third, "the chosen agent is the leader when the command returns")
    has_succeeded, output = attempt(*shlex.split(retry, comments=True))
    check(not has_succeeded and "Host key verification failed" in output, "the drill finds no host key", output)
    advice = back.partition("#")[0].strip()
    wait_until("status advises the way back", lambda: advice in attempt("quorate", "status")[1], LIMIT)
    execute(back)
    check(site.leader() is first and epoch(site) == before + 2, "leadership returns, with one transfer each way")
    site.add(Instance(6))
    restore(third, HOST_KEY)
    execute(drill)
    await_leader(site, first)


def lose_device(site: Site) -> None:
    first, second, _ = site.agents
    site.balancer.stop(site.balancer.sshd)
    site.instances.append(Instance(7))
    first.run("systemctl kill quorate; rm /run/quorate.pid")
    site.use_agent(second)
    wait_until("the next agent takes over", lambda: site.leader() is second, LIMIT)
    for host in site.agents:
        host.run(f"systemctl restart quorate; quorate ready -wait {LIMIT}s")
    wait_until("the lowest ID leads after a rolling restart", lambda: site.leader() is first, LIMIT)
    before = epoch(site)

    def failures() -> int:
        return sum(run["epoch"] >= before and run["outcome"] == "failure" for run in runs(site))

    wait_until("the task keeps failing there", lambda: failures() >= 3, 2 * LIMIT)
    step = site.task()["next"]
    check("step-down" not in step.get("command", ""), "no transfer is advised for a device that is down", step)
    site.balancer.start_sshd()
    site.await_pool()
    check(epoch(site) == before, "the failed runs caused no transfer")


def run(site: Site) -> None:
    await_leader(site, site.agents[0])
    site.use_agent(site.agents[1])
    with no_failed_request("while agents cannot log in"):
        roll_out_image_without_key(site)
        make_key_unreadable(site)
        rehearse(site)
        lose_device(site)
