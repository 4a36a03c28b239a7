"""The cgroup of one simulated machine, which contains its processes."""

import os
from pathlib import Path

from .harness import until

ROOT = Path("/sys/fs/cgroup")


def parents() -> list[Path]:
    """Where new cgroups go: in the v2 hierarchy, and in the v1 hierarchy of `pids` if there is one."""
    rows = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    own = {controller: Path(path.lstrip("/")) for _, controller, path in rows}
    if (ROOT / "cgroup.controllers").exists():
        # A v2 cgroup that contains processes cannot pass controllers on to its children.
        return [ROOT / own[""].parent]
    return [ROOT / folder / own[name] for folder, name in [("unified", ""), ("pids", "pids")] if name in own]


class Cgroup:
    """Also contains the cgroups of the guardian, whose names would collide between PID namespaces."""

    def __init__(self, work: Path, machine: str) -> None:
        self.folders = [parent / f"{work.name}-{machine}" for parent in parents()]

    def create(self) -> None:
        for folder in self.folders:
            folder.mkdir()

    def remove(self) -> None:
        """Waits for killed processes to exit."""

        def is_removed() -> bool:
            for folder in self.folders:
                for path, _, _ in os.walk(folder, topdown=False):
                    Path(path).rmdir()
            return True

        until(f"{self.folders} are empty", is_removed, limit=60)

    def wrapper(self) -> list[str]:
        """A command that runs its arguments in this cgroup."""
        enter = ["sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"']
        return [word for folder in self.folders for word in [*enter, str(folder)]]
