"""Rollouts, reloads and unusual instances, under traffic."""

import fcntl
import os
import re
import shlex
import subprocess
from pathlib import Path

from ..harness import Block, until
from ..hosts import Host
from ..isolated import attempt, check, run, wait_until
from ..readme import execute, sections
from .master import LIMIT
from .site import BACKEND_FILE, CONSUL, Instance, Site, agent_id, task_wait
from .traffic import Stream, connect, no_failed_request, sample, send


def reload_haproxy(site: Site) -> None:
    stream = Stream()
    with no_failed_request("in a reload, and in another one while the cluster is paused", reloads=2):
        site.reload()
        site.check_serves("right after a reload")
        run("quorate", "pause")
        site.reload()
        site.check_serves("after a reload while the cluster is paused")
        run("quorate", "resume")
        site.add(Instance(4))
    check(stream.continues(), "a stream continues in the old worker, which does not disturb a change")
    stream.close()


def register_unusual_instances(site: Site) -> None:
    unusable: dict[str, Block] = {
        "named": {"Address": "app.example.com", "Port": 8080},
        "portless": {"Address": "10.0.1.99"},
    }
    with no_failed_request("with a host name, a missing port and unusual IDs"):
        for name, fields in unusable.items():
            CONSUL.expect("PUT", "/v1/agent/service/register", {"Name": "web", "ID": name} | fields)
        site.add(Instance(5, "web"))
        site.add(Instance(6, "team/web-6"))
        for instance in site.instances[:3]:
            site.retire(instance)
    for name in unusable:
        is_added, output = attempt("quorate", "task", "wait", "-timeout=2s", "-added", name, "lb")
        check(not is_added, f"`task wait -added` fails for {name}, which the filter excludes", output)
    site.reload()
    site.check_serves("after the next reload")
    for name in unusable:
        CONSUL.expect("PUT", f"/v1/agent/service/deregister/{name}")
    task_wait()


def register_invalid_address(site: Site) -> None:
    """This address passes the page's filter."""
    wait = ["quorate", "task", "wait", "-timeout=2s"]
    with no_failed_request("with an invalid address"):
        typo = {"Name": "web", "ID": "typo", "Address": "10.0.1.300", "Port": 8080}
        CONSUL.expect("PUT", "/v1/agent/service/register", typo)
        wait_until("the log lists it", lambda: "instance 'typo" in attempt("quorate", "task", "logs", "lb")[1], LIMIT)
        is_added, output = attempt(*wait, "-added", "typo", "lb")
        check(not is_added, "`task wait -added` fails for it", output)
        CONSUL.expect("PUT", "/v1/agent/service/deregister/typo")
        wait_until("the task recovers without it", lambda: attempt(*wait, "lb")[0], LIMIT)
    site.await_pool()


def set_up_on_old_haproxy(site: Site, page: str) -> None:
    """Mocks HAProxy 2.5, whose version test fails, and 2.4, which has none. Both accept the files."""
    [commands] = sections(page, "sh")["Set up HAProxy's machine"]
    mock = site.path("/usr/local/bin/haproxy")
    installed = [site.path(path) for path in ("/usr/local/bin/quorate-haproxy", "/etc/haproxy/haproxy.cfg")]
    installed.append(site.path("/etc/default/haproxy"))

    def state() -> object:
        return site.master.worker(), [path.stat().st_ctime_ns for path in installed]

    before = state()
    for version, response in {"2.5": "exit 1", "2.4": "echo Usage >&2; exit 1"}.items():
        mock.write_text(f'#!/bin/sh\nif [ "$1" = -cc ]; then {response}; fi\n')
        mock.chmod(0o755)
        done = subprocess.run(["bash", "-ec", commands], capture_output=True, text=True, check=False)
        holds = done.returncode != 0 and done.stderr == "Install HAProxy 2.6 or later first.\n" and state() == before
        check(holds, f"the commands stop on HAProxy {version}, and replace nothing", done)
    mock.unlink()


def set_up_again(site: Site, page: str) -> None:
    """An operator repeats the page's commands, first with a configuration that already has the backend."""
    [commands] = sections(page, "sh")["Set up HAProxy's machine"]
    config, worker = Path("haproxy.cfg").read_text(), site.master.worker()
    Path("haproxy.cfg").write_text(f"{config}backend web\n")
    status = subprocess.run(["bash", "-ec", commands], capture_output=True, check=False).returncode
    is_unchanged = site.master.worker() == worker and site.path("/etc/haproxy/haproxy.cfg").read_text() == config
    check(status != 0 and is_unchanged, "the commands change nothing if the configuration is invalid", status)
    Path("haproxy.cfg").write_text(config)
    execute(commands)
    until("HAProxy has restarted", lambda: site.master.worker() != worker, limit=LIMIT)
    site.check_serves("after the commands were repeated")


def rebuild_agent_machine(site: Site) -> None:
    """Gives a new machine only `edge/shared`, and runs the task's command there."""
    host = Host(7, [])
    host.run("getent passwd quorate || useradd --system quorate; rm -rf /etc/quorate; mkdir /etc/quorate")
    execute(f"scp -r edge/shared/* root@{host.address}:/etc/quorate/")
    host.run("chgrp -R quorate /etc/quorate && chmod -R g+rX /etc/quorate")
    words = re.findall(r'"(.*?)"', Path("tasks/lb.hcl").read_text().partition("command =")[2].partition("]")[0])
    _, output = attempt(
        "ssh", host.address, f"setpriv --reuid quorate --regid quorate --init-groups {shlex.join(words)}"
    )
    check("quorate-haproxy: standard input" in output, "a machine that is built from edge/shared can log in", output)
    host.power_off()


def use_options_and_cookies(site: Site) -> None:
    """The operator appends lines, so they are below the servers."""
    source = "10.0.0.6"
    site.balancer.run(f"ip address add {source}/24 dev eth0")
    with site.path(BACKEND_FILE).open("a") as file:
        file.write(
            f"    default-server source {source}\n    cookie SERVER insert dynamic\n    dynamic-cookie-key test\n"
        )
    site.reload()
    added = Instance(7)
    site.add(added)
    responses = (send(connect()) for _ in range(30))
    headers = next(response.headers for response in responses if response.headers["Instance"] == added.address)
    cookie = headers.get("Set-Cookie", "").partition(";")[0]
    for when in ("at once", "after a reload"):
        check(sample(Cookie=cookie) == {added.address}, f"an added server has its cookie {when}", cookie)
        check(sample("Peer", Cookie=cookie) == {source}, f"it has the default-server options {when}")
        site.reload()


def remove_streaming_server(site: Site) -> None:
    stream = Stream()
    [streaming] = (instance for instance in site.instances if instance.address == stream.instance)
    with no_failed_request("while a client streams from a removed server"):
        site.remove(streaming)
        site.add(Instance(8))
        site.check_serves("beside the stream")
        streaming.register()
        site.add(streaming)
        site.check_serves("after the streaming instance returns")
        site.remove(streaming)
    check(stream.continues(), "the stream continues through these changes")
    stream.close()
    streaming.die()

    def is_deleted() -> bool:
        run("quorate", "task", "run", "-auto-approve", "lb")
        return streaming.address not in site.master.statistics()

    wait_until("a later run deletes the server", is_deleted, LIMIT)


def add_and_kill_leader(site: Site, number: int) -> Instance:
    """Holds the program's lock, so that the leader dies in the middle of the run that adds the instance."""
    with site.path(BACKEND_FILE).open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        waiter = rf"-> FLOCK .*:{os.fstat(file.fileno()).st_ino} "
        instance = Instance(number)
        until("the program waits for the lock", lambda: re.search(waiter, Path("/proc/locks").read_text()), limit=LIMIT)
        leader = site.leader()
        site.agents.remove(leader)
        site.use_agent(site.agents[0])
        leader.run("systemctl kill quorate")
    return instance


def roll_out_and_kill_leader(site: Site) -> None:
    worker = site.master.worker()
    with no_failed_request("in a rollout with a killed leader"):
        for number, old in enumerate(site.instances.copy(), 21):
            new = add_and_kill_leader(site, number) if number == 22 else Instance(number)
            site.add(new)
            site.retire(old)
    leader = site.api.get("/status/cluster")["leader"]
    check(leader in map(agent_id, site.agents), "another agent finished the rollout", leader)
    check(site.master.worker() == worker, "HAProxy was not reloaded")
    site.check_serves("after the rollout")


def lose_consul_and_agents(site: Site) -> None:
    with no_failed_request("in a reload while Consul is down", reloads=1):
        site.consul.kill()
        site.reload()
        site.check_serves("without Consul")
    for host in site.agents:
        host.run("systemctl kill quorate")
    site.restart()
    site.check_serves("after a restart with no agent running")
