"""The machines of docs/haproxy.md: three agents, and HAProxy with sshd. Consul and the instances are on the workstation."""

import os
import shutil
from pathlib import Path
from typing import Any

from ..harness import Api, Server, hcl, membership, until
from ..hosts import WORKSTATION, Host, create_network
from ..isolated import REPO, beside_quorate, check, isolate, run, wait_until
from ..readme import execute, sections
from .master import LIMIT, Master
from .traffic import WebServer, sample

CONSUL = Api("127.0.0.1:8500")
BACKEND_FILE = "/etc/haproxy/backends/web.cfg"
# The sections with commands.
SETUP = ["Set up HAProxy's machine", "Check the configuration", "Start the task"]
# Mocks systemctl. It runs HAProxy with the commands and variables of the unit that Debian installed.
SYSTEMCTL = r"""#!/bin/bash -e
touch "/run/$2.pid"
MAINPID=$(cat "/run/$2.pid")
setting() { sed -n "s/^$1=//p" /lib/systemd/system/haproxy.service; }
stop() { [ -z "$MAINPID" ] || ! kill "$MAINPID" || tail -s 0.1 --pid "$MAINPID" -f /dev/null; }
start() { (exec "$@") >>/agent.log 2>&1 & echo $! >"/run/$unit.pid"; }
unit=$2
if [ "$unit" = haproxy ]; then eval "export $(setting Environment)"; . /etc/default/haproxy; fi
case "$1 $unit" in
"restart quorate") stop; cd /var/lib/quorate
    start setpriv --reuid quorate --regid quorate --init-groups env HOME="$PWD" quorate start -config-dir /etc/quorate ;;
"reload quorate") kill -HUP "$MAINPID" ;;
"kill quorate") kill -KILL "$MAINPID" ;;
# HAProxy sizes itself for the limit on open files, which can be huge.
"restart haproxy") stop; ulimit -n 2048; eval "start $(setting ExecStart)" ;;
"reload haproxy") eval "$(setting ExecReload)" ;;
*) echo "the mock of systemctl does not support: $*" >&2; exit 1 ;;
esac
"""


class Instance(WebServer):
    """A running web server at 10.0.1.NUMBER that is registered in Consul, with a health check."""

    def __init__(self, number: int, service_id: str = "", interval: str = "1s") -> None:
        super().__init__(f"10.0.1.{number}")
        self.id = service_id or f"web-{number}"
        self.interval = interval
        self.register()

    def register(self) -> None:
        health = {"HTTP": f"http://{self.address}/health", "Interval": self.interval, "Status": "passing"}
        service = {"Name": "web", "ID": self.id, "Address": self.host, "Port": 8080, "Check": health}
        CONSUL.expect("PUT", "/v1/agent/service/register", service)

    def deregister(self) -> None:
        CONSUL.expect("PUT", f"/v1/agent/service/deregister/{self.id}")


def passing() -> set[str]:
    """The IDs of the healthy instances."""
    return {entry["Service"]["ID"] for entry in CONSUL.get("/v1/health/service/web?passing")}


def task_wait(*flags: str) -> None:
    run("quorate", "task", "wait", f"-timeout={LIMIT}s", *flags, "lb")


def agent_id(host: Host) -> str:
    """The ID that the manual uses for the agent on this host."""
    return f"edge-{host.address.rpartition('.')[2]}"


class HaproxyHost(Host):
    """A machine with the HAProxy of the PATH, and a route to the instances."""

    def __init__(self, number: int, programs: list[str]) -> None:
        super().__init__(number, programs)
        self.master = Master(self.path("/run/haproxy-master.sock"))
        self.bind(Path(str(shutil.which("haproxy"))), "/usr/sbin/haproxy")
        self.run(f"ip route add 10.0.1.0/24 via {WORKSTATION}")

    def bind(self, source: Path, target: str) -> None:
        """Mounts a file or directory of the workstation."""
        mount = ["nsenter", "--target", self.pid, "--mount", "--pid", "mount", "--bind", "-o", "X-mount.mkdir"]
        run(*mount, source, f"{Path.home()}/hosts/disk/root{target}")

    def reload(self) -> None:
        self.master.reload(lambda: self.run("systemctl reload haproxy"))


class Balancer(HaproxyHost):
    """A machine with HAProxy and the sshd of conda-forge. Debian's would start a service on the developer's machine."""

    def __init__(self, number: int) -> None:
        super().__init__(number, [])
        sshd = Path(str(shutil.which("sshd"))).resolve()
        # The host's overlay omits this machine's other file systems, and hides /root.
        self.bind(sshd.parents[1], str(sshd.parents[1]))
        key = "/etc/ssh/ssh_host_ed25519_key"
        self.run(f"""set -e; getent passwd sshd || useradd --system sshd; mkdir -p /var/empty
            rm -f {key} {key}.pub; ssh-keygen -q -t ed25519 -N '' -f {key}""")
        self.sshd_command = f"{sshd} -D -e -f /dev/null -h {key} -o PidFile=none"
        self.start_sshd()

    def start_sshd(self) -> None:
        logged = len(self.log.read_text())
        self.sshd = self.start(self.sshd_command)
        until("sshd listens", lambda: "Server listening" in self.log.read_text()[logged:], limit=LIMIT)

    def logins(self) -> int:
        return self.log.read_text().count("Accepted publickey")


def isolate_site() -> Path:
    """Starts this script again in its namespaces, with the programs that `Site` needs. Returns the current directory."""
    work = isolate(["openssh"], {"quorate": REPO / "scripts/binary", "consul": REPO / "scripts/fetch-consul"})
    os.chdir(work)
    for name in [name for name in os.environ if name.startswith("CONSUL_")]:
        del os.environ[name]
    return work


class Site:
    """What the page assumes: a cluster with `edge/push`, three instances, and a machine with HAProxy and sshd."""

    def __init__(self, work: Path) -> None:
        create_network()
        (work / "hosts/systemctl").write_text(SYSTEMCTL)
        run("ip", "address", "add", "10.0.1.0/24", "dev", "lo")
        words = ["consul", "agent", "-dev", "-log-level=warn", "-bind=127.0.0.1", f"-client=127.0.0.1 {WORKSTATION}"]
        self.consul = Server(work / "consul", words, CONSUL.address)
        # The agent looks for its guardian in its own directory.
        (work / "found/quorate-guardian").symlink_to(beside_quorate(work, "quorate-guardian"))
        self.agents = [Host(number, ["quorate", "quorate-guardian"]) for number in (2, 3, 4)]
        key = run("quorate", "keygen").strip()
        for host in self.agents:
            self.start_agent(host, key)
        self.use_agent(self.agents[0])
        self.balancer = Balancer(5)
        self.master = self.balancer.master
        until("Consul has started", lambda: CONSUL.get("/v1/catalog/nodes"), limit=LIMIT)
        self.instances = [Instance(number) for number in (1, 2, 3)]
        until("Consul lists the instances", lambda: len(passing()) == 3, limit=LIMIT)
        for host in self.agents:
            host.run(f"quorate ready -wait {LIMIT}s")
        for directory in ("edge/admin", "tasks"):
            Path(directory).mkdir(parents=True)
        execute("".join(sections("docs/production.md", "sh")["Keep the configuration in one directory"]))

    def use_agent(self, host: Host) -> None:
        self.api = Api(f"{host.address}:8558")
        os.environ["QUORATE_HTTP_ADDR"] = f"http://{self.api.address}"

    def leader(self) -> Host:
        name = until("the cluster has a leader", lambda: self.api.get("/status/cluster").get("leader"), limit=LIMIT)
        return next(host for host in self.agents if agent_id(host) == name)

    def start_agent(self, host: Host, key: str) -> None:
        seeds = [f"{agent.address}:8559" for agent in self.agents]
        config = membership(f"{host.address}:8559", seeds, profile="calm", encrypt=key)
        config |= {"id": agent_id(host), "http_addr": "0.0.0.0:8558", "insecure": True}
        config |= {"consul": {"address": f"{WORKSTATION}:8500", "service_registration": {"enabled": False}}}
        host.run("getent passwd quorate || useradd --system --home-dir /var/lib/quorate quorate")
        host.run("rm -rf /etc/quorate /var/lib/quorate; mkdir /etc/quorate; install -d -o quorate /var/lib/quorate")
        Path(f"/proc/{host.pid}/root/etc/quorate/quorate.hcl").write_text(hcl(config))
        host.run("systemctl restart quorate")

    def path(self, path: str) -> Path:
        """A file on HAProxy's machine."""
        return self.balancer.path(path)

    def follow(self, page: str, script: Path) -> None:
        shutil.copy(script, "quorate-haproxy")
        names = ["edge/shared/lb.hcl", "tasks/lb.hcl", "haproxy.cfg", "web.cfg"]
        for name, text in zip(names, sections(page, "hcl|haproxy")["Write the files"], strict=True):
            check(f"as `{name}`" in Path(page).read_text(), f"the page says to save {name}")
            Path(name).write_text(text)
        commands = sections(page, "sh")
        check(list(commands) == SETUP, "every shell block of the page has a test", list(commands))
        printed = "".join(execute(block) for heading in SETUP for block in commands[heading])
        [output] = sections(page, "text")["Start the task"]
        check(output in printed, "the commands print the page's output", printed)
        self.await_pool()

    def reload(self) -> None:
        self.balancer.reload()

    def restart(self) -> None:
        self.balancer.run("systemctl restart haproxy")
        until("HAProxy has started", self.master.worker, limit=LIMIT)

    def task(self) -> Any:
        return self.api.get("/v1/cluster/tasks")["tasks"][0]

    def guard_trips(self) -> bool:
        return any(obstacle["name"] == "guard" for obstacle in self.task().get("obstacles", []))

    def await_guard(self) -> None:
        wait_until("the guard trips", self.guard_trips, LIMIT)
        until("the last run has finished", lambda: self.task()["activity"]["state"] != "running", limit=LIMIT)

    def addresses(self) -> set[str]:
        return {instance.address for instance in self.instances}

    def await_pool(self) -> None:
        wanted = dict.fromkeys(self.addresses(), "UP")
        wait_until(
            f"HAProxy has exactly the {len(wanted)} healthy instances", lambda: self.master.pool() == wanted, LIMIT
        )
        task_wait()

    def check_serves(self, when: str) -> None:
        served = sample()
        # Other clients take turns in the round robin too, so one sample can miss an instance.
        for _ in range(10):
            if served < self.addresses():
                served |= sample()
        check(served == self.addresses(), f"exactly the current instances serve requests {when}", served)

    def add(self, instance: Instance) -> None:
        self.instances.append(instance)
        task_wait("-added", instance.id)
        pool = self.master.pool()
        check(instance.address in pool, f"{instance.id} is enabled when `task wait -added` returns", pool)

    def remove(self, instance: Instance) -> None:
        self.instances.remove(instance)
        instance.deregister()
        task_wait("-removed", instance.id)
        pool = self.master.pool()
        check(instance.address not in pool, f"{instance.id} is disabled when `task wait -removed` returns", pool)

    def retire(self, instance: Instance) -> None:
        """Removes the instance, and stops it once it has finished its requests."""
        self.remove(instance)

        def is_idle() -> bool:
            return self.master.statistics().get(instance.address, {"scur": "0"})["scur"] == "0"

        until(f"{instance.id} has finished its requests", is_idle, limit=LIMIT)
        instance.die()
