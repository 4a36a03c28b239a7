"""What docs/secure-cluster.md expects its reader to have: a workstation with the package, and Consul on every machine."""

import os
import shlex
import tempfile
from pathlib import Path

from .harness import Api, default_binary
from .hosts import WORKSTATION, Host, create_network
from .isolated import REPO, WORK, isolate, run, start, wait_until

CONSUL_AGENT = "consul agent -log-level=err -hcl=disable_update_check=true"


def consul(path: str) -> str:
    return Api("127.0.0.1:8500", os.environ.get("CONSUL_HTTP_TOKEN", "")).expect("GET", f"/v1/{path}").body.decode()


def set_up_workstation(work: Path, package: Path, *consul_flags: str) -> None:
    os.chdir(work)
    for name in [name for name in os.environ if name.startswith(("QUORATE_", "CONSUL_", "CTS_"))]:
        del os.environ[name]
    create_network()
    Path("dist").mkdir()
    Path("dist", package.name).symlink_to(package)
    run("dpkg-deb", "-x", package, "unpacked")
    Path("found/quorate").symlink_to(work / "unpacked/usr/bin/quorate")
    start(work, *CONSUL_AGENT.split(), "-dev", "-node=workstation", f"-bind={WORKSTATION}", *consul_flags)
    wait_until("Consul has a leader", lambda: WORKSTATION in consul("status/leader"))


def isolate_with_package(conda_packages: list[str], *consul_flags: str) -> tuple[Path, Path]:
    """Builds the package, and starts this script again as a workstation. Returns the current directory and the package."""
    with tempfile.TemporaryDirectory() as out:
        if WORK not in os.environ:
            os.environ["PACKAGES"] = out
            run(REPO / "scripts/package", "--programs", Path(default_binary()).parent, "--out", out, "--only-deb")
        work = isolate(conda_packages, {"consul": REPO / "scripts/fetch-consul"})
    package = next(Path(os.environ["PACKAGES"]).glob("*.deb"))
    set_up_workstation(work, package, *consul_flags)
    return work, package


def join_consul(host: Host, *flags: str) -> None:
    node = host.name.removesuffix(".test")
    own = f"-data-dir=/consul -node={node} -bind={host.address} -retry-join={WORKSTATION}"
    host.start(f"{CONSUL_AGENT} {own} {shlex.join(flags)}")
    wait_until("its Consul agent has joined", lambda: node in consul("catalog/nodes"))
