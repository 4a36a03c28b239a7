"""Device faults in which HAProxy is unavailable or loses its servers."""

import contextlib
import time
from collections.abc import Iterator

from ..balanced_site import HAPROXY_PORT, Site
from ..harness import run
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
    site = trial.start({})
    before = len(site.applies())
    with refused_connections(site):
        site.deregister("web-1")
        time.sleep(seconds)
    attempts = len(site.applies()) - before
    return trial.await_device(site)._replace(attempts=attempts)


def reset(trial: Trial, interval: int) -> Result:
    """The device restarts too quickly for a check to notice."""
    site = trial.start(correct_drift(interval))
    site.restart_device()
    return trial.await_device(site)


def reboot(trial: Trial, seconds: int) -> Result:
    """No instance changes, so no run fails."""
    site = trial.start(correct_drift(3600))
    with refused_connections(site):
        time.sleep(seconds)
        site.restart_device()
    return trial.await_device(site)
