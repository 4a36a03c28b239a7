"""Trials in which the device has the fault, and no operator acts: the time from its recovery until it stays in sync."""

import argparse
import itertools
import json
import statistics
import time
from pathlib import Path
from typing import NamedTuple

from ..balanced_site import HAPROXY_PORT, MODULE, TASK, Site, poll
from ..harness import Block, attempt, run
from .transient import DeviceWatch, obstacles


class Fault(NamedTuple):
    description: str
    # The seconds for which the device refuses connections. None: it restarts without its servers instead.
    down: float | None
    # The seconds that are added to --limit, for the longest timer that the task may be waiting for.
    timeout: float


FAULTS = {
    "down-10s": Fault("is down for 10 s", 10, 60),
    "down-10m": Fault("is down for 10 minutes", 600, 480),
    "reset": Fault("loses its configuration", None, 60),
}
CAP: Block = {"policy": {"retry_later_cap": "5m"}}
SETTINGS: dict[str, Block] = {"default": {}, "cap": CAP, "drift": CAP | {"drift": {"every": "1m", "action": "correct"}}}


class Cell(NamedTuple):
    fault: str
    task: str
    settings: str


class Result(NamedTuple):
    # The seconds from the recovery until the device stayed in sync. None: it was still wrong at the limit.
    delay: float | None
    # Whether the binary accepts the settings. If not, nothing was measured.
    is_supported: bool = True


def cells(options: argparse.Namespace) -> list[Cell]:
    faults = [name for name in FAULTS if name in options.faults]
    return list(map(Cell._make, itertools.product(faults, options.tasks, SETTINGS)))


def is_supported(task: Block, work: Path) -> bool:
    file = work / "task.json"
    file.write_text(json.dumps({"task": [task | {"name": TASK, "condition": {"services": {"names": ["web"]}}}]}))
    return attempt("env", "-C", work, "quorate", "config", "check", "-config-file", file)[0]


def measure(cell: Cell, options: argparse.Namespace, work: Path) -> Result:
    # A refused connection fails an apply at once, so slow applies must not stretch a run's attempts over the outage.
    site, fault = Site(work, apply_seconds=0), FAULTS[cell.fault]
    # With `..`, the module might read files outside of itself, so a drift check would not count its `timestamp()`.
    (work / "module/main.tf").write_text(MODULE.replace("$HOME/..", str(work)))
    task = site.task(cell.task, options.grace)
    if is_supported(task, work) and not is_supported(task | SETTINGS[cell.settings], work):
        return Result(None, is_supported=False)
    site.start_agents(task | SETTINGS[cell.settings], options.profile, "leader")
    poll("the site is healthy", site.is_healthy)
    if fault.down is None:
        site.restart_device()
    else:
        for machine in site.machines.values():
            machine.add_rule("output", f"tcp dport {HAPROXY_PORT} reject with tcp reset")
        site.deregister("web-1")
        time.sleep(fault.down)
        for machine in site.machines.values():
            run(*machine.enter, "nft", "flush ruleset")
    recovered, device = time.monotonic(), DeviceWatch(site)
    while (now := time.monotonic()) < recovered + options.limit + fault.timeout:
        if device.right_since and now >= device.right_since + options.steady and not obstacles(site.machines["a1"]):
            return Result(device.right_since - recovered)
        device.until(now + 0.5)
    return Result(None)


def summary(trials: list[Result | None]) -> str:
    results = [result for result in trials if result]
    if not all(result.is_supported for result in results):
        return "not supported"
    delays = [result.delay for result in results if result.delay is not None]
    parts = []
    if delays:
        parts.append(f"{statistics.median(delays):.0f} s" + (f" (max {max(delays):.0f})" if delays[1:] else ""))
    counts = {"stays wrong": len(results) - len(delays), "not measured": len(trials) - len(results)}
    return ", ".join(parts + [f"{what} ({count})" if trials[1:] else what for what, count in counts.items() if count])


def print_table(results: dict[Cell, list[Result | None]], _: argparse.Namespace) -> None:
    print("Median time from the device's recovery until HAProxy stays in sync, without an operator.\n")
    print('| the device | task | defaults | `retry_later_cap = "5m"` | also drift correction every minute |')
    print("|---" * (2 + len(SETTINGS)) + "|")
    for fault, task in dict.fromkeys(cell[:2] for cell in results):
        row = [summary(results[Cell(fault, task, settings)]) for settings in SETTINGS]
        print("|", " | ".join([FAULTS[fault].description, task, *row]), "|")
