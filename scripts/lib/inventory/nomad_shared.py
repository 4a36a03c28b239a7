"""A real Nomad runs identical checks once, and the result counts for each of their services."""

import os
from pathlib import Path

from lib.inventory.agents import Agents, Block, agents, sample
from lib.isolated import start, wait_until
from lib.nomad import api, run_idle_job

PORT = 8111


def passing(site: Agents) -> list[str]:
    return sorted(it["name"] for it in site.poll() if it["status"] == "passing")


def test(work: Path) -> None:
    (work / "ready").touch()
    server = start(work, "python3", "-m", "http.server", "--bind=127.0.0.1", f"--directory={work}", str(PORT))
    shared: Block = {"Name": "ready", "Type": "http", "Path": "/ready", "Interval": 10**9, "Timeout": 10**10}
    checks = {
        "admin": [shared],
        "web": [shared],
        "${NOMAD_JOB_NAME}-api": [shared, shared | {"Name": "own", "Path": "/"}],
        "similar": [shared | {"Path": "/"}],
        "unchecked": [],
    }
    run_idle_job("shared", "east", {PORT: [{"Name": name, "Checks": it} for name, it in checks.items()]})
    env = {name: os.environ[name] for name in ("NOMAD_ADDR", "NOMAD_TOKEN")}
    with (
        # The default guard would keep the only instance when its check fails.
        agents({"nomad": {}, "every": "1h"}, 1, env, {"min_instances": 0}) as site,
        agents(sample("nomad", "default", **env)) as program,
    ):
        wait_until("all services pass", lambda: len(passing(site)) == len(passing(program)) == len(checks))
        site.task_gets("the task has the second service", [f"127.0.0.1:{PORT}"])
        (work / "ready").unlink()
        wait_until("the shared check fails", lambda: passing(site) == passing(program) == ["similar", "unchecked"])
        site.task_gets("the task drops the second service", [])
    server.kill()
    api("job/shared", method="DELETE")
    wait_until("the job has stopped", lambda: not api("service/web"))
