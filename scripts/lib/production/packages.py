"""Builds the Debian packages, and checks that an upgrade keeps the configuration."""

import re
from pathlib import Path

from ..isolated import REPO, check, run
from ..systemd_hosts import SystemdHost


def build_current(binary: Path, out: Path) -> None:
    """Packages the binary in `current`, and with a higher version as `next.deb`."""
    run(REPO / "scripts/package", "--programs", binary.parent, "--out", out / "current", "--only-deb")
    run("dpkg-deb", "--raw-extract", *out.glob("current/*.deb"), out / "next")
    control = out / "next/DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*", r"\g<0>+next", control.read_text()))
    run("dpkg-deb", "-Znone", "--build", out / "next", out / "next.deb")


def check_upgrades(host: SystemdHost, packages: Path) -> None:
    """The host's commands have no input, so a prompt fails."""
    run("scp", packages / "next.deb", f"{host.address}:")
    run("scp", *packages.glob("current/*.deb"), f"{host.address}:current.deb")
    config = host.path("/etc/quorate/quorate.hcl")
    changes = {
        "untouched": "true",
        "edited": "echo 'id = \"edited\"' >> /etc/quorate/quorate.hcl",
        "generated": f"quorate config init -out one a1={host.address}\ncp -r one/a1/* /etc/quorate\n"
        "chgrp -R quorate /etc/quorate\nchmod -R g+rX /etc/quorate",
    }
    for kind, change in changes.items():
        host.follow(f"dpkg -i current.deb\n{change}\nsystemctl enable --now quorate")
        before = config.read_text()
        host.follow("apt install -y ./next.deb\nsystemctl restart quorate\nquorate ready -wait 2m")
        check(config.read_text() == before, f"an upgrade keeps the {kind} quorate.hcl")
        host.follow("dpkg -i current.deb\ndpkg -r quorate\ndpkg -i next.deb")
        check(config.read_text() == before, "so do a downgrade, a removal and a reinstallation")
        host.follow("dpkg -P quorate")
        check(not config.exists(), "a purge deletes it")
        host.run("rm -rf one /etc/quorate /var/lib/quorate")
