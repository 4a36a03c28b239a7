"""An operator copies the page's task for the service `shop`, and then corrects its backend name and adds weights."""

import re
from pathlib import Path

from ..harness import Block, until
from ..isolated import attempt, check, wait_until
from ..isolated import run as run_command
from .master import LIMIT
from .site import BACKEND_FILE, CONSUL, Site

SHOP_FILE = "/etc/haproxy/backends/shop.cfg"
INSTANCES: dict[str, Block] = {
    "stable": {"Address": "10.0.1.91", "Port": 8080, "Weights": {"Passing": 19, "Warning": 1}},
    "canary": {"Address": "fd00::1", "Port": 8080},
    "on-node": {"Port": 8081},
    "host-name": {"Address": "app.example.com", "Port": 8080},
    "no-port": {"Address": "10.0.1.99"},
}


def deploy(task: str) -> tuple[bool, str]:
    Path("shop.hcl").write_text(task)
    return attempt("quorate", "task", "deploy", "-auto-approve", "-task-file", "shop.hcl")


def run(site: Site) -> None:
    site.balancer.run(f"sed 's/backend web/backend shop/' {BACKEND_FILE} >{SHOP_FILE}")
    site.reload()
    for name, fields in INSTANCES.items():
        CONSUL.expect("PUT", "/v1/agent/service/register", {"Name": "shop", "ID": name} | fields)
    until("Consul lists shop", lambda: len(CONSUL.get("/v1/health/service/shop")) == len(INSTANCES), limit=LIMIT)

    task = Path("tasks/lb.hcl").read_text().replace('name = "lb"', 'name = "shop"').replace('["web"]', '["shop"]')
    before = site.path(BACKEND_FILE).read_text()
    succeeded, output = deploy(task)
    is_unchanged = site.path(BACKEND_FILE).read_text() == before
    check(not succeeded and is_unchanged, "a copy that keeps the backend name fails, and changes nothing", output)
    logs = ["quorate", "task", "logs", "shop"]
    wait_until("its log names the owner", lambda: "belongs to task 'lb'" in attempt(*logs)[1], LIMIT)
    site.check_serves("after that")

    task = task.replace('"web",', '"shop",')
    succeeded, output = deploy(task.replace('["shop"]', '["shop"]\nweights = true'))
    weights = dict(re.findall(r"server (\S+) .* weight (\d+)", site.path(SHOP_FILE).read_text()))
    expected = {"10.0.1.91:8080": "19", "fd00::1:8080": "1", "127.0.0.1:8081": "1"}
    check(succeeded and weights == expected, "the corrected copy sets Consul's weights", (output, weights))
    for name in ("host-name", "no-port"):
        _, shown = attempt("quorate", "instance", "show", name)
        check("filter" in shown, f"`instance show` reports that the page's filter excludes {name}", shown)

    run_command("quorate", "task", "delete", "-auto-approve", "shop")
    until("the copy is deleted", lambda: len(site.api.get("/v1/cluster/tasks")["tasks"]) == 1, limit=LIMIT)
