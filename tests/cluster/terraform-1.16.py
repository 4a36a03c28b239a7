#!/usr/bin/env python3
"""Makes Terraform 1.15 report actions as 1.16 does for an action that uses `caller`. `real-terraform` is 1.15.

`-invoke` plans such an action for each instance of its resource in the state, or for those that `-target` selects
(internal/terraform/node_action_invoke.go). An apply of that plan appends the callers to the file `callers`. While the
file `destroys` exists, a plan reports its triggers as `after_destroy`.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

SITE = Path(__file__).resolve().parents[1]
TARGETS, PLANNED = SITE / "targets", SITE / "planned-callers"
real, words = str(SITE / "real-terraform"), sys.argv[1:]


def output(*arguments: str) -> str:
    return subprocess.run([real, *arguments], check=True, text=True, stdout=subprocess.PIPE).stdout


if words[0] == "version":
    print(output(*words).replace("1.15.", "1.16.", 1))
elif words[0] == "show":
    plan, callers = json.loads(output(*words)), []
    for action in plan.pop("action_invocations", []):
        if "lifecycle_action_trigger" not in action:
            targets = TARGETS.read_text().split()
            callers = [it for it in output("state", "list").split() if it in targets or not targets]
            copies = [action | {"invoke_action_trigger": {"calling_resource_address": it}} for it in callers]
        else:
            if (SITE / "destroys").exists():
                action["lifecycle_action_trigger"]["action_trigger_event"] = "AfterDestroy"
            copies = [action]
        plan.setdefault("action_invocations", []).extend(copies)
    PLANNED.write_text("".join(f"{it}\n" for it in callers))
    print(json.dumps(plan))
else:
    if words[0] == "plan":
        TARGETS.write_text(" ".join(it.removeprefix("-target=") for it in words if it.startswith("-target=")))
    if words[0] == "apply":
        with (SITE / "callers").open("a") as log:
            log.write(PLANNED.read_text())
    os.execv(real, [real, *(it for it in words if not it.startswith("-target="))])
