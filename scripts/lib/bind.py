"""A real BIND on the loopback, with one zone that accepts signed updates."""

import base64
import secrets
import shutil
from pathlib import Path

from .harness import Server, attempt, until

ZONE = "site.test."
PORT = 5300
NAMED = """
options {{
  directory "."; pid-file none; session-keyfile none;
  listen-on port {port} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};
  recursion no; notify no; dnssec-validation no;
}};
controls {{}};
key quorate {{ algorithm hmac-sha256; secret "{secret}"; }};
zone "{zone}" {{ type primary; file "zone"; allow-update {{ key quorate; }}; allow-transfer {{ 127.0.0.1; }}; }};
"""
EMPTY_ZONE = "$TTL 60\n@ SOA ns.test. admin.test. 1 60 60 600 60\n@ NS ns.test.\n"


class Bind:
    """The primary server of the zone. It accepts updates that are signed with `secret`."""

    def __init__(self, work: Path) -> None:
        self.secret = base64.b64encode(secrets.token_bytes(32)).decode()
        self.home = work / "bind"
        self.home.mkdir()
        (self.home / "named.conf").write_text(NAMED.format(port=PORT, secret=self.secret, zone=ZONE))
        self.erase()
        # AppArmor confines the installed path to the system's directories.
        program = shutil.copy(str(shutil.which("named")), self.home)
        self.server = Server(self.home, [program, "-g", "-4", "-n1", "-c", "named.conf"], f"127.0.0.1:{PORT}")
        until("BIND responds", self.transfer)

    def erase(self) -> None:
        (self.home / "zone").write_text(EMPTY_ZONE)
        (self.home / "zone.jnl").unlink(missing_ok=True)

    def start(self) -> None:
        self.server.start()
        until("BIND responds", self.transfer)

    @staticmethod
    def transfer() -> list[list[str]]:
        """The fields of each record. Empty if the transfer fails."""
        _, text = attempt("dig", "@127.0.0.1", f"-p{PORT}", "+noall", "+answer", "AXFR", ZONE)
        return [line.split() for line in text.splitlines() if line and not line.startswith(";")]

    def records(self) -> set[tuple[str, str]]:
        return {(name.removesuffix(f".{ZONE}"), data) for name, _, _, kind, data, *_ in self.transfer() if kind == "A"}

    def has_added(self, name: str) -> bool:
        return f"adding an RR at '{name}" in self.server.log.read_text()
