"""A small ext4 file system on a loop device, which can hang or fill up."""

import errno
import os
import subprocess
from pathlib import Path

from .harness import attempt, fail, run


class LoopDisk:
    """The file system at `path`, with its image beside it."""

    def __init__(self, path: Path) -> None:
        self.path, self.image = path, path.with_suffix(".img")

    def mount(self) -> None:
        self.path.mkdir()
        run("mkfs.ext4", "-q", "-m0", self.image, "128M")
        run("mount", "-o", "loop,errors=remount-ro", self.image, self.path)

    def unmount(self) -> None:
        """Also frees the loop device."""
        run("umount", self.verified_path())

    def verified_path(self) -> Path:
        """Fails unless the image is mounted, because a fault would otherwise hit this machine's own disk."""
        device = self.path.stat().st_dev
        backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
        if not backing.exists() or not self.image.samefile(backing.read_text().strip()):
            fail(f"{self.image} is not mounted at {self.path}")
        return self.path

    def freeze(self) -> None:
        # The command inherits the trial's standard output, so the supervisor waits for it before thawing.
        subprocess.run(["fsfreeze", "--freeze", self.verified_path()], check=True)

    def thaw(self) -> None:
        """Does nothing if it is not frozen."""
        attempt("fsfreeze", "--unfreeze", self.verified_path())

    def fill(self) -> None:
        with (self.verified_path() / "ballast").open("wb") as ballast:
            try:
                os.posix_fallocate(ballast.fileno(), 0, self.image.stat().st_size)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
        if os.statvfs(self.path).f_bavail > 16:
            fail(f"{self.path} is not full")
