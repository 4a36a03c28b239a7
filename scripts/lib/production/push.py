"""Checks that a failed `edge/push` leaves the hosts as they were."""

import os
import shutil
import tempfile
from pathlib import Path

from ..isolated import attempt, check
from ..systemd_hosts import SystemdHost

# The name, type, owner, mode and contents of each file, and the agent's process ID.
DESCRIBE = """find /etc/quorate -printf '%p %y %u:%g %m\\n' -type f -exec sha256sum {} \\;
systemctl show --property MainPID quorate"""
# Copies the files, and then loses the connection in the middle of the last one.
INTERRUPTED_SCP = """#!/bin/bash
SCP "$@"
to=${*: -1}
ssh "${to%%:*}" truncate --size 20 "${to#*:}/providers.hcl"
exit 1
"""


def describe(hosts: list[SystemdHost]) -> set[tuple[str, str]]:
    return {(host.address, line) for host in hosts for line in host.run(DESCRIBE).splitlines()}


def check_failures(hosts: list[SystemdHost]) -> None:
    """The next push of the guide must succeed after these failures."""
    # A push changes the group and the mode of such a file.
    hosts[0].run("install -m 600 /dev/null /etc/quorate/secrets/private")
    before = describe(hosts)

    def push_fails(what: str, *variables: str) -> str:
        has_succeeded, output = attempt("env", *variables, "edge/push")
        check(not has_succeeded, f"{what} stops the push", output)
        differences = describe(hosts) ^ before
        check(not differences, "the hosts are unchanged", sorted(differences))
        return output

    changed, added = Path("edge/shared/mirror.hcl"), Path("edge/shared/typo.hcl")
    original = changed.read_text()
    changed.write_text(f"# changed\n{original}")
    added.write_text('log_levl = "info"\n')
    output = push_fails("an invalid file")
    check("log_levl" in output, "the output has the error", output)
    with tempfile.TemporaryDirectory() as directory:
        scp = Path(directory, "scp")
        scp.write_text(INTERRUPTED_SCP.replace("SCP", str(shutil.which("scp"))))
        scp.chmod(0o755)
        push_fails("an interrupted copy", f"PATH={directory}:{os.environ['PATH']}")
    changed.write_text(original)
    added.unlink()
