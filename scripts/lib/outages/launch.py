"""Runs each trial in its own process: the benchmark starts itself again, with the same options and `--trial`."""

import argparse
import importlib
import json
import sys
import threading
import time
from collections.abc import Sequence

from ..harness import fail, run
from ..supervisor import find_programs, run_trial
from ..trials import Sample, Trial

# The seconds between the starts of two supervised trials. Their setup takes the most CPU time.
STAGGER = 3
STARTING = threading.Lock()


def in_process(module: str, *arguments: object) -> Trial:
    """A trial that calls the module's `measure`, which finds the binary in QUORATE and cleans up after itself."""

    def trial(binary: str) -> Sample:
        words = [sys.executable, *sys.argv, "--trial", json.dumps([module, *arguments])]
        return dict(json.loads(run("env", f"QUORATE={binary}", *words).splitlines()[-1]))

    return trial


def supervised(
    options: argparse.Namespace, module: str, *arguments: object, needs: Sequence[str], disks: Sequence[str] = ()
) -> Trial:
    """A trial whose `measure` starts a `balanced_site`. `needs` lists the programs that it runs, besides HAProxy."""

    def trial(binary: str) -> Sample:
        programs = find_programs(binary, ["haproxy", *needs, *(["terraform"] if options.task != "command" else [])])
        with STARTING:
            time.sleep(STAGGER)
            words = [*arguments, "baseline" if binary == options.baseline else "candidate", time.strftime("%H%M%S")]
        name = "-".join(map(str, words))
        sample = run_trial([module, *arguments], programs, disks, options.logs and options.logs / name)
        return dict(sample or fail(f"the trial {name} failed; --logs keeps the agents' logs"))

    return trial


def run_requested_trial(options: argparse.Namespace) -> None:
    module, *arguments = options.trial
    print(json.dumps(importlib.import_module(module).measure(options, *arguments)))
