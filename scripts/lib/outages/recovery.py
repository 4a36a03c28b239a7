"""What the trials of device faults share: starting a site with default timers, and timing the device's recovery."""

import argparse
import time
from pathlib import Path
from typing import NamedTuple

from ..balanced_site import HAPROXY_PORT, HUB, MODULE, Site, poll
from ..harness import Block
from .transient import DeviceWatch


class Result(NamedTuple):
    # The seconds until the device stayed in sync. None: it was still wrong at the limit.
    delay: float | None
    # The seconds until the next apply started. None: it did not.
    start: float | None
    # The applies that failed during an outage.
    attempts: int | None = None


class Trial(NamedTuple):
    work: Path
    options: argparse.Namespace
    # "module" or "command".
    kind: str
    has_check: bool
    # The seconds to wait for the device.
    limit: float

    def start(self, settings: Block) -> Site:
        """Starts the agents, and waits for the first apply. `settings` are added to the task."""
        # A refused connection fails an apply at once, so slow applies must not stretch a run's attempts over the outage.
        site = Site(self.work, apply_seconds=0)
        # With `..`, the module might read files outside of itself, so a drift check would not count its `timestamp()`.
        (self.work / "module/main.tf").write_text(MODULE.replace("$HOME/..", str(self.work)))
        task = site.task(self.kind, self.options.grace) | settings
        more: Block = {}
        if self.has_check:
            task["targets"] = ["device"]
            more["target"] = {"device": {"check": f"{HUB}:{HAPROXY_PORT}"}}
        for machine in site.machines.values():
            # A site otherwise disables the buffer period.
            machine.settings["buffer_period"] = {}
        site.start_agents(task, self.options.profile, "leader", more)
        poll("the site is healthy", site.is_healthy)
        return site

    def await_device(self, site: Site) -> Result:
        """Measures from now until the device stays in sync."""
        began, applies, device, start = time.monotonic(), site.applies(), DeviceWatch(site), None
        while (now := time.monotonic()) < began + self.limit or device.right_since:
            if start is None and site.applies() != applies:
                start = now - began
            if device.right_since and now >= device.right_since + self.options.steady:
                return Result(device.right_since - began, start)
            device.until(now + 0.1)
        return Result(None, start)


def correct_drift(seconds: int) -> Block:
    return {"drift": {"every": f"{seconds}s", "action": "correct"}}
