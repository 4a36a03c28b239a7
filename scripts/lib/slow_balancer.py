"""An agent whose task `balancer` is slow to write its pool to a file, for testing the recipes of docs/waiting.md."""

import json
import urllib.request
from pathlib import Path

from lib.harness import Agent
from lib.isolated import REPO, run, wait_until

# A run takes two seconds. The file `delay` sets another duration for the next run only.
AGENT = """
data_dir = "WORK/data"
working_dir = "WORK/tasks"
access {}
buffer_period { enabled = false }
inventory "site" {
  SOURCE
}
task {
  name    = "balancer"
  command = ["sh", "-c", "cd WORK && cat > next && sleep $(cat delay && rm delay || echo 2) && mv next pool"]
  condition "services" {
    inventory = "site"
    names     = ["web"]
  }
}
"""


def recipes(language: str) -> list[str]:
    blocks = (REPO / "docs/waiting.md").read_text().split(f"```{language}\n")[1:]
    return [block.split("```")[0] for block in blocks]


def start_agent(work: Path, source: str) -> str:
    """Starts the agent with this inventory source. Returns a token that may only read the task."""
    Agent("quorate", work / "agent", AGENT.replace("WORK", str(work)).replace("SOURCE", source), "127.0.0.1:8558")
    wait_until("the balancer's task has run", (work / "pool").exists)
    admin = f"-http-addr=unix://{work}/data/admin.sock"
    return run("quorate", "token", "create", admin, "-role", "read", "-tasks", "balancer").strip()


def pool(work: Path) -> set[str]:
    services = json.loads((work / "pool").read_text())["services"]
    return {f"{it['address']}:{it['port']}" for it in services.values()}


def answers(server: str) -> bool:
    try:
        with urllib.request.urlopen(f"http://{server}/", timeout=30):
            return True
    except OSError:
        return False


def failed_requests(work: Path) -> int:
    """Sends a request to each server in the pool. An empty pool counts as one failure."""
    servers = pool(work)
    # A request that was under way when its server left the pool is for that server to finish.
    return sum(not answers(it) and it in pool(work) for it in servers) if servers else 1
