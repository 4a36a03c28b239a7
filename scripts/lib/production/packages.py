"""Builds the Debian packages, and checks upgrades from the released ones."""

import re
import shutil
import tempfile
from pathlib import Path

from ..isolated import REPO, attempt, check, run
from ..systemd_hosts import SystemdHost

# The releases in which quorate.hcl was a conffile.
RELEASES = {"0.4.0": "90317ab3", "0.5.0": "d63a36bd"}


def build_current(binary: Path, out: Path) -> None:
    """Packages the binary in `current`, and with a higher version as `next.deb`."""
    run(REPO / "scripts/package", "--programs", binary.parent, "--out", out / "current", "--only-deb")
    run("dpkg-deb", "--raw-extract", *out.glob("current/*.deb"), out / "next")
    control = out / "next/DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*", r"\g<0>+next", control.read_text()))
    run("dpkg-deb", "-Znone", "--build", out / "next", out / "next.deb")


def build_release(commit: str) -> Path:
    """Packages a release with its own scripts, and caches the package beside its binaries."""
    programs = Path(run(REPO / "scripts/release/build", commit).strip()).parent
    package = programs / "quorate.deb"
    if not package.exists():
        with tempfile.TemporaryDirectory() as source:
            run("git", "-C", REPO, "archive", "-o", f"{source}/source.tar", commit)
            run("tar", "-C", source, "-xf", f"{source}/source.tar")
            # Without Docker, the script builds no image.
            run("env", f"DOCKER_HOST=unix://{source}/none", f"{source}/scripts/package", "--programs", programs)
            shutil.move(next(Path(source).glob("dist/*.deb")), package)
    return package


def check_upgrades(host: SystemdHost, packages: Path) -> None:
    """The host's commands have no input, so a prompt fails."""
    run("scp", *packages.glob("*.deb"), f"{host.address}:")
    config = host.path("/etc/quorate/quorate.hcl")
    changes = {
        "untouched": "true",
        "edited": "echo 'id = \"edited\"' >> /etc/quorate/quorate.hcl",
        "generated": f"quorate config init -out one a1={host.address}\ncp -r one/a1/* /etc/quorate\n"
        "chgrp -R quorate /etc/quorate\nchmod -R g+rX /etc/quorate",
    }
    host.follow(f"dpkg -i 0.4.0.deb\n{changes['edited']}")
    is_installed, said = attempt("ssh", host.address, "apt install -y ./0.5.0.deb")
    check(not is_installed and "conffile prompt" in said, "the known prompt of 0.5.0 is detected", said)
    host.follow("dpkg -P quorate")
    for version in RELEASES:
        for kind, change in changes.items():
            host.follow(f"dpkg -i {version}.deb\n{change}\nsystemctl enable --now quorate")
            before = config.read_text()
            host.follow("apt install -y ./next.deb\nsystemctl restart quorate\nquorate ready -wait 2m")
            check(config.read_text() == before, f"an upgrade from {version} keeps the {kind} quorate.hcl")
            host.follow(f"dpkg -i {version}.deb\ndpkg -r quorate\ndpkg -i next.deb")
            check(config.read_text() == before, "so do a downgrade, a removal and a reinstallation")
            host.follow("dpkg -P quorate")
            check(not config.exists(), "a purge deletes it")
            host.run("rm -rf one /etc/quorate /var/lib/quorate")
