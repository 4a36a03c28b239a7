"""Device faults in which HAProxy or Vault is unavailable, or HAProxy loses its servers."""

import contextlib
import re
import time
from collections.abc import Iterator

from ..balanced_site import HAPROXY_PORT, HUB, Site, poll
from ..harness import Api, run
from ..isolated import start
from .gateway import PORT, Gateway
from .recovery import Result, Trial, correct_drift


@contextlib.contextmanager
def refused_connections(site: Site) -> Iterator[None]:
    for machine in site.machines.values():
        machine.add_rule("output", f"tcp dport {HAPROXY_PORT} reject with tcp reset")
    yield
    for machine in site.machines.values():
        run(*machine.enter, "nft", "flush ruleset")


def down(trial: Trial, seconds: int) -> Result:
    """The device goes down just as an instance is deregistered. Counts the attempts until it returns."""
    trial.start(site := trial.site(3), {}, {})
    before = len(site.applies())
    with refused_connections(site):
        site.deregister("web-1")
        time.sleep(seconds)
    attempts = len(site.applies()) - before
    return trial.await_device(site)._replace(events=attempts)


def reset(trial: Trial, interval: int) -> Result:
    """The device restarts too quickly for a check to notice."""
    trial.start(site := trial.site(3), correct_drift(interval), {})
    site.restart_device()
    return trial.await_device(site)


def reboot(trial: Trial, seconds: int) -> Result:
    """No instance changes, so no run fails."""
    trial.start(site := trial.site(3), correct_drift(3600), {})
    with refused_connections(site):
        time.sleep(seconds)
        site.restart_device()
    return trial.await_device(site)


def sealed_vault(trial: Trial, seconds: int) -> Result:
    """The agent starts while the task's secret cannot be read."""
    site, vault = trial.site(1), Api(f"{HUB}:8200", token="root")
    start(trial.work, "vault", "server", "-dev", "-dev-root-token-id=root", f"-dev-listen-address={vault.address}")
    key = poll("Vault starts", lambda: re.search(r"Unseal Key: (\S+)", (trial.work / "vault.log").read_text()))[1]
    poll("Vault stores a secret", lambda: vault.expect("PUT", "/v1/secret/data/device", {"data": {"login": "unused"}}))
    vault.expect("PUT", "/v1/sys/seal")
    secret = {"DEVICE_LOGIN": '{{ with secret "secret/data/device" }}{{ .Data.data.login }}{{ end }}'}
    trial.launch(site, {"run_env": {"set": secret}}, {"vault": {"address": f"http://{vault.address}", "token": "root"}})
    time.sleep(seconds)
    site.machines["a1"].agent.check_running()
    vault.expect("PUT", "/v1/sys/unseal", {"key": key})
    return trial.await_device(site)


def limited_ssh(trial: Trial, seconds: int) -> Result:
    """An instance is deregistered after an idle period. Counts the connections that no apply made until then."""
    site, gateway, apply = trial.site(1), Gateway(HAPROXY_PORT, is_ssh=True), trial.work / "apply"
    apply.write_text(apply.read_text().replace(f"/{HAPROXY_PORT}", f"/{PORT}"))
    trial.start(site, {}, {}, check_port=PORT)
    time.sleep(seconds)
    checks = len(gateway.connections) - len(site.applies())
    site.deregister("web-1")
    return trial.await_device(site)._replace(events=checks)
