"""The BPF file system: a program, map or link that is pinned there persists after its process exits.

Each instance has a directory that contains ``maps``, ``links`` and ``programs-FINGERPRINT``.
"""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path
from typing import Final

from relevo.errors import PlaneError
from relevo.host import libc
from relevo.planes.registry import BPF_FILE_SYSTEM

BPF_FS_MAGIC: Final = 0xCAFE4A11
"""The file system type that statfs(2) returns for a BPF file system."""


def ensure_bpf_fs(root: Path = BPF_FILE_SYSTEM) -> None:
    """Mount a BPF file system at ``root`` unless one is mounted; ``PlaneError`` on failure."""
    try:
        if libc.file_system_type(str(root)) == BPF_FS_MAGIC:
            return
        root.mkdir(exist_ok=True)
        libc.mount("bpf", str(root), "bpf")
    except OSError as error:
        hint = "run 'mount -t bpf bpf /sys/fs/bpf' as root"
        raise PlaneError(f"cannot mount a BPF file system at {root}: {error.strerror}", hint=hint) from error


def chown_pins(path: Path, uid: int, gid: int) -> None:
    """Change the owner of an instance's directory tree and of its parent directory; ``OSError`` on failure.

    The balancer process switches to that user after loading the programs, and must still pin links for new interfaces.
    """
    # systemd mounts the file system with mode 0700. The search permission allows neither listing it nor creating pins in it.
    if (
        path.is_relative_to(BPF_FILE_SYSTEM)
        and uid != os.geteuid()
        and not (mode := BPF_FILE_SYSTEM.stat().st_mode) & stat.S_IXOTH
    ):
        BPF_FILE_SYSTEM.chmod(mode | stat.S_IXOTH)
    os.lchown(path.parent, uid, gid)
    os.lchown(path, uid, gid)
    # The tree may already belong to that user, so no symbolic link in it is followed.
    for _, directories, files, descriptor in os.fwalk(path):
        for name in (*directories, *files):
            os.chown(name, uid, gid, dir_fd=descriptor, follow_symlinks=False)


def remove_pins(path: Path) -> None:
    """Remove a directory of pins recursively, ignoring errors."""
    for directory, _, files in os.walk(path, topdown=False):
        with contextlib.suppress(OSError):
            for name in files:
                os.unlink(os.path.join(directory, name))
            os.rmdir(directory)


class PinDirectory:
    """Removes an eBPF instance whose pins are no longer at their path, because another BPF file system was mounted over them.

    Its links keep its programs attached. Without CAP_SYS_ADMIN, only a descriptor from before the mount still reaches them.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor: int | None = None

    def follow(self) -> None:
        """Hold the directory that is at the path now. Call this when its programs are attached."""
        self.release()
        with contextlib.suppress(OSError):  # the balancer reports and repairs missing pins
            self._descriptor = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)

    def release(self) -> None:
        """Close the held directory, and empty it if it is hidden."""
        if self._descriptor is None:
            return
        if self._is_hidden(self._descriptor):
            remove_pins(Path(f"/proc/self/fd/{self._descriptor}"))
        os.close(self._descriptor)
        self._descriptor = None

    def _is_hidden(self, descriptor: int) -> bool:
        try:
            return not os.path.samestat(os.fstat(descriptor), self._path.stat())
        except OSError:
            return True
