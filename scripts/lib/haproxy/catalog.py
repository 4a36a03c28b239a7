"""Follows docs/haproxy-catalog.md under traffic, with 100 services."""

import itertools
import re
import shutil
from contextlib import closing
from pathlib import Path

from ..harness import Block, until
from ..isolated import check, wait_until
from ..isolated import run as run_command
from ..readme import COMMAND
from . import catalog_ssh
from .catalog_changes import Changes
from .catalog_site import APPS, STEPS, CatalogSite, address_of, responder, unplug
from .master import ALL_BACKENDS, LIMIT
from .traffic import TOTALS, connect, send

EDIT = "Edit the files"
HOSTS_MAP = "/etc/haproxy/templates/hosts.map"
# Services, and the values of their meta key `host`, that must add no line to the map.
IGNORED_HOSTS = {
    "two-lines": "a.example.com blog\nweb.example.com",
    "last-newline": "web.example.com\n",
    "carriage": "web.example.com\r",
    "space": "web.example.com blog",
    "tab": "web.example.com\tblog",
    "comment": "#web.example.com",
    "port": "web.example.com:80",
    "long": "y" * 254,
    "kelvin": "\N{KELVIN SIGN}.example.com",
    "braces": "{{service}}",
    "empty": "",
    "dotted.name": "dotted.example.org",
    "a;b": "web.example.com",
    "a b": "web.example.com",
    "Z" * 129: "web.example.com",
}
# `blog` already has the first of these hosts, and precedes `copy`.
VALID_HOSTS = {"copy": "WWW.example.com", "Upper": "Shop.Example.ORG", "X" * 128: "y" * 253}
# Drops what HAProxy sends to one machine.
UNREACHABLE = "table ip outage { chain input { type filter hook input priority filter; ip daddr 10.0.1.106 drop; }; }"


def start(site: CatalogSite) -> None:
    first = site.first
    count = sum(len(COMMAND.findall(block)) for step in STEPS for block in site.page[step])
    check(count <= 15, f"the first balanced request takes {count} commands, and at most 15")
    original = first.path("/etc/haproxy/haproxy.cfg").read_text()
    site.set_up()
    served = site.responders(first, "web", 10)
    check(served == {address_of("web", 1): 5, address_of("web", 2): 5}, "HAProxy balances the requests", served)
    check(first.path("/etc/haproxy/haproxy.cfg.~1~").read_text() == original, "the old haproxy.cfg is saved")
    said = first.run("haproxy -c -f /etc/haproxy/haproxy.cfg -f /etc/haproxy/backends 2>&1")
    warnings = [line for line in said.splitlines() if "[WARNING]" in line and "Can't get version" not in line]
    check(not warnings, "HAProxy warns at most about the empty state file", warnings)
    owners = first.run("cd /etc/haproxy && stat -c %U haproxy.cfg templates/default.cfg backends/svc.web.cfg").split()
    check(owners == ["root", "quorate", "quorate"], "the unit's user wrote all files but haproxy.cfg", owners)
    said = first.run("! nsenter --target $(cat /agent.pid) --mount --root touch /run/a /etc/haproxy/haproxy.cfg 2>&1")
    check(said.count("Read-only") == 2, "HAProxy's other files are read-only for the agent", said)
    hops = {count: {"X-Forwarded-For": ", ".join(["10.0.0.1"] * count)} for count in (2, 11)}
    twice, looping = (responder(first, "web.example.com", 80, **headers) for headers in hops.values())
    check(twice in served and looping == "502", "a request may pass HAProxy again, but not loop", (twice, looping))


def edit_files(site: CatalogSite) -> None:
    first = site.first
    with site.traffic("while a template and haproxy.cfg are edited", reloads=2):
        first.run("echo '    default-server maxconn 99' >>haproxy/templates/default.cfg")
        first.follow(site.take(EDIT))
        limits = {row["slim"] for row in first.master.statistics("svc.web").values()}
        check(limits == {"99"}, "the template is in effect when the deployment has ended", limits)
        first.run("echo '    http-response set-header Edited yes' >>haproxy/haproxy.cfg")
        first.follow(site.take(EDIT))
        with closing(connect(first.address)) as connection:
            headers = send(connection, Host="web.example.com").headers
        check("Edited" in headers, "haproxy.cfg is in effect when the run has ended", headers)


def add_second_balancer(site: CatalogSite) -> None:
    with site.traffic("while a second machine joins"):
        second = site.prepare_second()
        site.configure_cluster(site.first)
        for command in site.take("Two balancers").splitlines():
            {"lb1": site.first, "lb2": second}[command.partition("# on ")[2]].follow(command)
        site.follow("Two balancers")
    site.balancers.append(second)
    site.check_routes()
    check(responder(second, "www.example.com") == address_of("blog", 1), "the second machine has the host name")


def follow_page(site: CatalogSite) -> None:
    """Ends with two machines behind a firewall, and the services `web`, `blog` and `api`."""
    first = site.first
    start(site)
    with site.traffic("while a service with a host name is added", reloads=1):
        site.follow("Add a service with a host name")
    served = {responder(first, host) for host in ("www.example.com", "WWW.Example.com:80", "blog.example.org")}
    check(served == {address_of("blog", 1)}, "the service has its host name and its first label", served)
    edit_files(site)
    with site.traffic("while a TLS service is added", reloads=1):
        shutil.copy("api.crt", first.path("/etc/haproxy/services-ca.pem"))
        site.follow("TLS backends")
    # A check's TLS handshake must end within `inter` and `timeout connect`. On a busy machine, it can exceed 1 s.
    with first.path("/root/haproxy/templates/tls.cfg").open("a") as template:
        template.write("    timeout connect 10s\n    default-server inter 10s downinter 1s fastinter 1s\n")
    first.follow(site.page[EDIT][0])
    site.services += ["blog", "api"]
    site.check_routes()
    with site.traffic("while a canary is added"):
        site.follow("A canary")
    share = site.responders(first, "web", 210)[address_of("web", 3)]
    check(9 <= share <= 11, "the canary gets one request in 21", share)
    add_second_balancer(site)
    with site.traffic("while a firewall is added"):
        site.follow("A firewall")
        site.task_wait()


def register_unusual_hosts(site: CatalogSite) -> None:
    hosts = IGNORED_HOSTS | VALID_HOSTS
    ports = {name: port for port, name in enumerate(hosts, 8001)}
    node = {"Node": "unusual", "Address": "10.0.1.109"}
    expected = ["www.example.com blog", *(f"{host} {name}".lower() for name, host in VALID_HOSTS.items())]
    routes = {"www.example.com": address_of("blog", 1), "dotted.example.org": "503"}
    routes |= {host: f"10.0.1.109:{ports[name]}" for name, host in VALID_HOSTS.items() if name != "copy"}
    routes |= {"two-lines.example.com": f"10.0.1.109:{ports['two-lines']}"}
    with site.traffic("beside unusual host names", reloads=len(hosts)):
        for name, host in hosts.items():
            entry: Block = {"Service": name, "ID": f"unusual-{ports[name]}", "Port": ports[name], "Tags": ["haproxy"]}
            site.consul.expect("PUT", "/v1/catalog/register", node | {"Service": entry | {"Meta": {"host": host}}})
        site.task_wait("-added", f"unusual-{max(ports.values())}")
        for balancer in site.balancers:
            lines = balancer.path(HOSTS_MAP).read_text().splitlines()
            check(sorted(lines) == sorted(expected), "the map has only the valid host names", lines)
            seen = {host: responder(balancer, host) for host in routes}
            check(seen == routes, "each goes to its service, and one that is claimed twice to the first", seen)
            balancer.run("haproxy -c -f /etc/haproxy/haproxy.cfg -f /etc/haproxy/backends")
        site.check_routes()
        site.consul.expect("PUT", "/v1/catalog/deregister", node)
        site.task_wait()
    check(site.first.path(HOSTS_MAP).read_text() == f"{expected[0]}\n", "a host name goes with its last instance")


def add_tcp_service(site: CatalogSite) -> None:
    first, second = site.balancers
    with site.traffic("while a TCP service is added", reloads=2):
        site.follow("TCP")
        shutil.copy(first.path("/root/haproxy/haproxy.cfg"), second.path("/root/haproxy"))
        for balancer in site.balancers:
            balancer.follow(site.page[EDIT][1].replace("lb1", balancer.task))
    for balancer in site.balancers:
        check(responder(balancer, "any", 5432) == address_of("db", 1), "its frontend reaches it")
        check(responder(balancer, "db.example.com") != address_of("db", 1), "the HTTP frontend does not")


def delete_backend(site: CatalogSite) -> None:
    with site.traffic("while a service comes and goes, and its backend is deleted", reloads=2):
        site.task_wait("-added", site.register("shop", 101))
        site.task_wait("-removed", site.deregister(101, "shop"))
        check(site.pools("shop") == [set(), set()], "a service that is gone keeps an empty backend")
        commands = site.take("Delete unused backends")
        for balancer in site.balancers:
            worker = balancer.master.worker()
            listed = balancer.follow(commands)
            check(listed.split() == ["/etc/haproxy/backends/svc.shop.cfg"], "only that backend is listed", listed)
            balancer.master.await_new_worker(worker)
            check("svc.shop" not in balancer.master.send("@1 show backend"), "it is deleted")


def grow(site: CatalogSite) -> None:
    with site.traffic(f"while {len(APPS)} services are registered", reloads=len(APPS)):
        for service, machine in itertools.product(APPS, (101, 102)):
            site.register(service, machine)
        site.task_wait()
    site.services += APPS
    site.check_routes()


def break_check(site: CatalogSite) -> None:
    """The instances keep serving, but fail their checks in Consul one by one."""
    with site.traffic("while a service's health check is broken"):
        for machine in (103, 104):
            site.register("app1", machine)
        site.task_wait()
        for machine in (101, 102, 103, 104):
            site.register("app1", machine, "critical")
            site.task_wait()
        site.task_wait("-added", site.register("app2", 103))
        check(site.pools("app1") == [{103, 104}] * 2, "half of its pool stays on both machines", site.pools("app1"))
        wait_until("`status` names the service", lambda: "app1" in site.status(), LIMIT)
        for machine in (101, 102, 103, 104):
            site.register("app1", machine)
        site.task_wait()


def check_wait_fails(site: CatalogSite, instance: str, what: str) -> None:
    is_added, output = site.first.quorate("task", "wait", "-timeout=2s", "-added", instance)
    check(not is_added, what, output)


def mistype_template(site: CatalogSite) -> None:
    with site.traffic("while a service names a missing template"):
        name = site.register("shop", 102, template="tsl")
        wait_until("`status` has the reason", lambda: "there is no template 'tsl'" in site.status(), LIMIT)
        check_wait_fails(site, name, "the wait for that service fails")
        site.task_wait("-added", site.register("app3", 103))
        site.task_wait("-removed", site.deregister(101, "app3"))
        site.stop_instance("app3", 101)
        check(site.pools("app3") == [{102, 103}] * 2, "another service's rollout succeeds", site.pools("app3"))
        site.deregister(102, "shop")
        site.task_wait()


def roll_out_unreachable_instance(site: CatalogSite) -> None:
    with site.traffic("in a rollout to an instance that HAProxy cannot reach"):
        run_command("nft", UNREACHABLE)
        name = site.register("web", 106)
        wait_until("`status` names the instance", lambda: name in site.status(), LIMIT)
        site.task_wait("-added", site.register("web", 107))
        check_wait_fails(site, name, "its wait fails, even after another instance of the service was added")
        _, shown = site.first.quorate("instance", "show", name)
        check(bool(re.search(r"check of 10\.0\.1\.106:8080 fails: Layer4", shown)), "it has HAProxy's reason", shown)
        run_command("nft", "delete table ip outage")

        def is_up() -> bool:
            return all(lb.master.pool("svc.web")[address_of("web", 106)] == "UP" for lb in site.balancers)

        until("HAProxy's check passes", is_up, limit=LIMIT)
        # This saves the delay of the retry.
        site.run_tasks()
        site.task_wait("-added", name)


def lose_machine(site: CatalogSite) -> None:
    """The new machine's HAProxy cannot start at first, because the TCP frontend names a backend."""
    site.await_redundancy()
    old = site.balancers.pop()
    with site.traffic("on the first machine while the second is down and is replaced"):
        unplug(old)
        site.task_wait("-added", site.register("web", 105), "lb1")
        site.task_wait("-removed", site.deregister(102, "app4"), "lb1")
        site.stop_instance("app4", 102)
        check(105 in site.pools("web")[0], "the first machine changes alone")
        second = site.prepare_second()
        site.first.run("ip neighbour flush all")
        second.follow(site.page["Two balancers"][0].splitlines()[1])
        saved = second.path("/etc/haproxy/backends/svc.db.cfg")
        wait_until("the task saves the backend that HAProxy needs to start", saved.exists, LIMIT)
        check(not second.run("pgrep -x haproxy || true"), "HAProxy did not start without it")
        # The lock waits for the other backends.
        second.run("flock /etc/haproxy/backends true")
        second.follow("systemctl restart haproxy\nquorate task run -wait lb2")
    site.balancers.append(second)
    site.task_wait()
    site.check_routes()
    check(responder(second, "any", 5432) == address_of("db", 1), "the new machine has the TCP service")
    pools = [set(balancer.master.pool(ALL_BACKENDS)) for balancer in site.balancers]
    check(pools[0] == pools[1], "the new machine has the same servers", pools[0] ^ pools[1])


def run(page: Path) -> None:
    site = CatalogSite(page)
    follow_page(site)
    delete_backend(site)
    register_unusual_hosts(site)
    grow(site)
    break_check(site)
    mistype_template(site)
    roll_out_unreachable_instance(site)
    Changes(site).run(rounds=1)
    add_tcp_service(site)
    lose_machine(site)
    site.firewall.check_order()
    catalog_ssh.run(site)
    check(not site.commands, "every shell block of the page has a test", list(site.commands))
    print(f"{TOTALS['ok']} requests succeeded, and {TOTALS['closed']} failed because a reload closed their connection")
