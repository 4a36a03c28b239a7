"""Measures failover in Quorate, a Consul session lock, `etcdctl lock` and keepalived, with default and tuned timers.

The time runs from the fault until the successor starts a command. `killed` sends SIGKILL to the leader's main process.
`silent` cuts the power to its machine, so nobody is notified. Each trial starts three new machines as network
namespaces, and injects the fault at a random moment of the renewal period. A fourth machine runs the Consul or etcd
server, and never fails.

Needs root, cgroups and iproute2. Fetches Consul, etcd and keepalived. Ten rounds take about six minutes.
"""

import argparse
import json
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import NamedTuple

from ..balanced_site import MACHINES, Machine, create_switch, poll
from ..bench import release_binary
from ..harness import REPO, attempt, fail, run
from ..isolated import isolate
from ..supervisor import exit_on_interrupt, find_programs, run_trial
from .systems import SYSTEMS, Stage

FAULTS = ("killed", "silent")
# It reads the clock without starting another process.
COMMAND = '#!/bin/bash\necho "${EPOCHREALTIME/,/.} ${HOME##*/}" >>"$HOME/../starts"\n'
SETTLE_SECONDS = 1
# How often a trial may be started, if leadership keeps moving before the fault.
ATTEMPTS = 3
# The trials of slow systems that run at the same time. They mostly wait.
JOBS = 8


class Trial(NamedTuple):
    # An index of SYSTEMS.
    system: int
    fault: str
    # The fraction of the renewal period to wait before the fault.
    phase: float


class CommandStart(NamedTuple):
    time: float
    machine: str


def read_starts(work: Path) -> list[CommandStart]:
    lines = (work / "starts").read_text().split("\n")[:-1]
    return [CommandStart(float(seconds), machine) for seconds, machine in map(str.split, lines)]


def measure(trial: Trial, work: Path) -> float | None:
    """Returns the failover time in seconds, or None if leadership moved before the fault."""
    system = SYSTEMS[trial.system]
    command = work / "command"
    command.write_text(COMMAND)
    command.chmod(0o755)
    (work / "starts").touch()
    create_switch()
    machines = {name: Machine(work, name) for name in MACHINES}
    candidates = system.start(Stage(work, list(machines.values()), command))
    before = poll("the first leader runs the command", lambda: read_starts(work))
    time.sleep(SETTLE_SECONDS + trial.phase * system.period)
    for candidate in candidates.values():
        candidate.check_running()
    if read_starts(work) != before:
        return None
    leader = before[-1].machine
    inject = candidates[leader].process.kill if trial.fault == "killed" else machines[leader].power_off
    injected_at = time.time()
    inject()

    def successor() -> CommandStart | None:
        return next((start for start in read_starts(work)[len(before) :] if start.machine != leader), None)

    seconds = poll("the successor runs the command", successor).time - injected_at
    return seconds if seconds > 0 else None


def isolated_trial(trial: Trial, programs: dict[str, str]) -> float | None:
    """Returns the failover time in seconds, or None if it could not be measured."""
    system = SYSTEMS[trial.system]
    name = f"{system.name}, {system.timers}, {trial.fault}"
    for _ in range(ATTEMPTS):
        if not (result := run_trial(trial, programs)):
            break
        seconds: float | None = result["seconds"]
        if seconds is not None:
            print(f"{name}: {seconds:.3f} s", file=sys.stderr)
            return seconds
        print(f"{name}: leadership moved without a fault", file=sys.stderr)
    print(f"{name}: not measured", file=sys.stderr)
    return None


def plan(systems: list[int], rounds: int) -> list[Trial]:
    """The systems take turns. Each round has its own part of the renewal period, so that few rounds cover all of it."""
    return [
        Trial(system, fault, (number + random.random()) / rounds)
        for number in range(rounds)
        for system in systems
        for fault in FAULTS
    ]


def fetch_programs() -> dict[str, str]:
    programs = find_programs(release_binary(), ["ip", "nsenter", "unshare"])
    etcd = REPO / run(REPO / "scripts/fetch/conda", "etcd").strip() / "bin"
    programs |= {name: str(etcd / name) for name in ("etcd", "etcdctl")}
    return programs | {"keepalived": run(REPO / "scripts/fetch/unpacked", "keepalived").strip()}


def print_versions(programs: dict[str, str]) -> None:
    for name in ("quorate", "consul", "etcd", "keepalived"):
        has_run, output = attempt(programs[name], "--version")
        if not has_run:
            fail(f"{programs[name]} does not run:\n{output}")
        print(output.splitlines()[0], flush=True)


def print_table(results: dict[Trial, float | None], systems: list[int]) -> None:
    def times(system: int, fault: str) -> list[float]:
        return [seconds for trial, seconds in results.items() if trial[:2] == (system, fault) and seconds is not None]

    def cells(system: int, fault: str) -> list[str]:
        baseline = [(other.name, other.timers) for other in SYSTEMS].index(("Quorate", SYSTEMS[system].timers))
        own = times(system, fault)
        ours = times(baseline, fault)
        if not own:
            return ["not measured", "", ""]
        ratio = f"{median(own) / median(ours):,.1f}" if ours else ""
        return [f"{median(own):.3f} s", f"{max(own):.3f} s", ratio]

    print("| system | timers | setting |", *(f"{fault}: median | worst | ratio |" for fault in FAULTS))
    print("|---" * (3 + 3 * len(FAULTS)) + "|")
    for number in systems:
        system = SYSTEMS[number]
        row = [system.name, system.timers, system.setting, *(cell for fault in FAULTS for cell in cells(number, fault))]
        print(f"| {' | '.join(row)} |")


def main() -> None:
    names = list(dict.fromkeys(system.name.lower() for system in SYSTEMS))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", action="store_true", help="selects this comparison")
    parser.add_argument("--rounds", type=int, default=10, help="trials for each system, setting and fault")
    parser.add_argument("--only", nargs="+", choices=names, default=names, help="the systems to measure")
    parser.add_argument("--trial", type=json.loads, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.trial:
        print(json.dumps({"seconds": measure(Trial(*options.trial), isolate([]))}))
        return
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    programs = fetch_programs()
    print_versions(programs)
    exit_on_interrupt()
    load = os.getloadavg()[0]
    systems = [number for number, system in enumerate(SYSTEMS) if system.name.lower() in options.only]
    trials = plan(systems, options.rounds)
    results = {trial: isolated_trial(trial, programs) for trial in trials if SYSTEMS[trial.system].is_fast}
    with ThreadPoolExecutor(JOBS) as pool:
        futures = {trial: pool.submit(isolated_trial, trial, programs) for trial in trials if trial not in results}
    results |= {trial: future.result() for trial, future in futures.items()}
    print(f"\nFrom the fault until the successor starts a command. Trials per cell: {options.rounds}.")
    print(f"A ratio divides the median by Quorate's with the same kind of timers. Load at the start: {load:.1f}.\n")
    print_table(results, systems)
    if None in results.values():
        fail("some trials could not be measured")
