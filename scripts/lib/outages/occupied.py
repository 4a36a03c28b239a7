"""Device faults in which other runs are in the way, because they hang or never stop coming."""

import itertools
import threading
import time

from ..balanced_site import HAPROXY_PORT, HUB, Site, poll
from ..harness import Block
from .gateway import PORT, Gateway
from .key_store import KeyStoreSite
from .recovery import Result, Trial, correct_drift

# The default of `max_parallel`.
SLOTS = 8
FIREWALL_APPLY = f"""#!/bin/bash
exec 3<>/dev/tcp/{HUB}/{PORT} && echo "show version" >&3 && cat <&3
"""
FIREWALL_MODULE = """
variable "services" { type = any }
resource "terraform_data" "rules" {
  triggers_replace = timestamp()
  provisioner "local-exec" { command = "PROGRAM" }
}
"""


def firewall_task(trial: Trial) -> Block:
    """The settings of a task that differs from HAProxy's in its provider alias, or in its program."""
    program, module = trial.work / "apply-firewall", trial.work / "firewall"
    program.write_text(FIREWALL_APPLY)
    program.chmod(0o755)
    module.mkdir()
    (module / "main.tf").write_text(FIREWALL_MODULE.replace("PROGRAM", str(program)))
    as_module = {"module": str(module), "providers": ["terraform.firewall"]}
    return dict(as_module) if trial.kind == "module" else {"command": [str(program)]}


def hung_neighbor(trial: Trial, tasks: int) -> Result:
    """HAProxy needs a change as soon as the tasks of a hung firewall hold all slots."""
    site, firewall = trial.site(1), Gateway(HAPROXY_PORT)
    task = firewall_task(trial) | {"condition": {"services": {"names": ["web"]}}}
    more = {
        "task": [task | {"name": f"firewall-{number}"} for number in range(tasks)],
        "terraform_provider": [{"terraform": {"alias": alias}} for alias in ("firewall", "haproxy")],
    }
    trial.start(site, {"providers": ["terraform.haproxy"]} if trial.kind == "module" else {}, more)
    agent = site.machines["a1"].agent
    poll("all tasks are in sync", lambda: all(it["sync"]["state"] == "in-sync" for it in agent.tasks().values()))
    firewall.hang_count = tasks
    for number in range(tasks):
        agent.cli("task run", f"firewall-{number}")
    poll("the firewall's tasks hold all slots", lambda: len(firewall.hung) >= SLOTS)
    site.deregister("web-1")
    return trial.await_device(site)


def hung_repeat(trial: Trial, interval: int, has_change: bool) -> Result:
    """One request of a repeat or drift check gets no response. Then an instance is deregistered, or the device resets."""
    trial.start(site := KeyStoreSite(trial.work), correct_drift(interval), {})
    site.gateway.hang_count = 1
    poll("a repeat or drift check hangs", lambda: site.gateway.hung)
    if has_change:
        site.deregister("web-1")
    else:
        site.restart_device()
    return trial.await_device(site)


def replace_instances(site: Site) -> None:
    for number in itertools.count():
        site.register(f"job-{number}")
        if number:
            site.deregister(f"job-{number - 1}")
        time.sleep(1)


def busy(trial: Trial, interval: int) -> Result:
    """The device resets while an instance is replaced every second. A run takes longer, so the task is never idle."""
    incremental = {"refresh": False} if trial.kind == "module" else {"changes": True}
    trial.start(site := KeyStoreSite(trial.work), incremental | correct_drift(interval), {})
    site.gateway.delay = 0.7
    site.restart_device()
    threading.Thread(target=replace_instances, args=[site], daemon=True).start()
    return trial.await_device(site)
