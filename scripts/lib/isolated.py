"""Runs real programs in loopback-only namespaces that are removed when the test exits."""

import os
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable
from pathlib import Path

from .harness import REPO, attempt, fail, print_logs, run, until

__all__ = ["REPO", "WORK", "attempt", "check", "fail", "isolate", "run", "start", "wait_until"]

# The variable that holds the test's directory, once it is in its namespaces.
WORK = "QUORATE_TEST_WORK"


def isolate(packages: list[str], finders: dict[str, Path] | None = None) -> Path:
    """Fetches the packages, and starts this script again in its namespaces. Returns a directory for its files.

    `finders`: for each additional binary, the script that prints its path. All binaries are then on the PATH.
    """
    if WORK in os.environ:
        run("ip", "link", "set", "lo", "up")
        urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))
        return Path(os.environ[WORK])
    if os.geteuid() != 0:
        fail("this test needs root")
    programs = [run(REPO / "scripts/fetch/conda", package).strip() + "/bin" for package in packages]
    env = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    with tempfile.TemporaryDirectory(prefix="quorate-test-") as work:
        Path(work).chmod(0o755)
        Path(work, "found").mkdir()
        for name, finder in (finders or {}).items():
            Path(work, "found", name).symlink_to(REPO / run(finder).strip())
        env["PATH"] = ":".join([f"{work}/found", *programs, env["PATH"]])
        unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        env |= {WORK: work, "HOME": work}
        status = subprocess.run([*unshare, sys.executable, "-B", *sys.argv], env=env, check=False).returncode
        if status:
            print_logs(Path(work))
    sys.exit(status)


def beside_quorate(work: Path, name: str) -> Path:
    """Another binary of the build whose `quorate` was found by `isolate`."""
    return (work / "found/quorate").resolve().with_name(name)


def start(work: Path, *words: str) -> subprocess.Popen[bytes]:
    """Starts a server, with its output in a file."""
    with (work / f"{words[0]}.log").open("ab") as log:
        return subprocess.Popen(words, stdout=log, stderr=log)


def check(holds: bool, what: str, seen: object = "") -> None:
    if not holds:
        fail(f"not true: {what}\n{seen}")
    print(f"ok: {what}", flush=True)


def wait_until(what: str, condition: Callable[[], object], limit: float = 300) -> None:
    """Waits for a condition. A server that does not respond yet counts as false."""
    until(what, condition, 0.5, limit)
    check(True, what)
