"""The section "SSH from separate agents" of docs/haproxy-catalog.md. One agent stands in for the cluster."""

import os
import shutil
from pathlib import Path

from ..harness import hcl
from ..hosts import Host
from ..isolated import attempt, check
from ..isolated import run as run_command
from ..production.services import ConsulAcls
from ..readme import execute, follow, sections
from ..workstation import join_consul
from .catalog_site import APT, WRITE, CatalogSite, address_of, install, responder, unplug
from .master import LIMIT
from .site import SYSTEMCTL, Balancer

HEADING = "SSH from separate agents"
SET_UP = "sh -e edge/set-up-haproxy 10.0.0.5"


def start_agent(site: CatalogSite) -> Host:
    """Also creates the workstation's directory, with the files that the page's other sections have added."""
    agent = Host(3, ["consul", "unit-sandbox"])
    join_consul(agent, ConsulAcls.FLAG)
    run_command("scp", site.package, f"root@{agent.address}:quorate.deb")
    agent.run("rm -rf /etc/quorate; dpkg -i quorate.deb")
    agent.path("/etc/quorate/api.hcl").write_text(hcl({"http_addr": f"{agent.address}:8558", "insecure": True}))
    os.environ["QUORATE_HTTP_ADDR"] = f"http://{agent.address}:8558"
    Path("edge/admin").mkdir(parents=True)
    execute("".join(sections("docs/production.md", "sh")["Keep the configuration in one directory"]))
    Path("edge/hosts").write_text(agent.address)
    for path in ("consul.hcl", "secrets/consul.token"):
        shutil.copy(site.first.path(f"/etc/quorate/{path}"), f"edge/shared/{path}")
    follow(site.page[WRITE][0])
    for name in ("tls.cfg", "tcp.cfg"):
        shutil.copy(site.first.path(f"/etc/haproxy/templates/{name}"), "haproxy/templates")
    shutil.copy("unpacked/usr/bin/quorate-haproxy", ".")
    return agent


def boot_balancer() -> Balancer:
    balancer = Balancer(5)
    balancer.run("umount /usr/local/bin/systemctl")
    install(balancer, "systemctl", SYSTEMCTL)
    install(balancer, "apt-get", APT)
    shutil.copy("api.crt", balancer.path("/etc/haproxy/services-ca.pem"))
    return balancer


def copy_foreign_program(balancer: Balancer) -> None:
    installed = [balancer.path(path) for path in ("/usr/local/bin/quorate-haproxy", "/etc/haproxy/haproxy.cfg")]

    def state() -> object:
        return balancer.master.worker(), [path.stat().st_ctime_ns for path in installed]

    before, program = state(), Path("quorate-haproxy").read_bytes()
    # These two bytes of an ELF file are its architecture. No machine has the architecture 0.
    Path("quorate-haproxy").write_bytes(program[:18] + bytes(2) + program[20:])
    has_succeeded, output = attempt("sh", "-c", SET_UP)
    check(not has_succeeded and state() == before, "a program for another architecture replaces nothing", output)
    Path("quorate-haproxy").write_bytes(program)


def run(site: CatalogSite) -> None:
    """Stops the other balancers, and opens their firewall. The first one's Consul agent has instances, so it stays."""
    agent = start_agent(site)
    first, second = site.balancers
    unplug(second)
    first.run("kill -KILL $(cat /agent.pid) && kill $(cat /run/haproxy.pid)")
    run_command("nft", "delete table ip site")
    balancer = boot_balancer()
    follow(site.take(HEADING))
    site.check_routes([balancer])
    counts = balancer.logins(), balancer.master.reloads()
    check(counts == (1, 1), "the first run takes 1 login and 1 reload", counts)

    wait = ["quorate", "task", "wait", f"-timeout={LIMIT}s"]
    with site.traffic("in a rollout and an edit over SSH", reloads=1, balancers=[balancer]):
        run_command(*wait, "-added", site.register("app5", 103))
        run_command(*wait, "-removed", site.deregister(101, "app5"))
        site.stop_instance("app5", 101)
        copy_foreign_program(balancer)
        Path("haproxy/templates/hosts.map").write_text("www.example.com blog\n")
        follow(site.take(HEADING))
        check(responder(balancer, "www.example.com") == address_of("blog", 1), "the copied map is in effect")

    unplug(balancer)
    balancer = boot_balancer()
    agent.run("ip neighbour flush all")
    follow(f"{SET_UP}\nedge/push\nquorate task run -wait lb3")
    site.check_routes([balancer])
