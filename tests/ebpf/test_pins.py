"""The permissions of the BPF file system."""

import errno
import os

import pytest

from relevo.host import libc
from relevo.planes.ebpf.loader.pins import chown_pins
from relevo.planes.registry import BPF_FILE_SYSTEM
from tests.forked import errno_of, in_child

NOBODY = 65534


@pytest.mark.usefixtures("ebpf")
def test_worker_reaches_only_its_pins_in_a_file_system_with_the_mode_of_systemd() -> None:
    def access_as_worker() -> list[int | None]:
        libc.unshare(libc.CLONE_NEWNS)
        libc.make_mounts_private()
        libc.mount("bpf", str(BPF_FILE_SYSTEM), "bpf")
        BPF_FILE_SYSTEM.chmod(0o700)
        (instance := BPF_FILE_SYSTEM / "relevo" / "instance").mkdir(parents=True)
        chown_pins(instance, NOBODY, NOBODY)
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
        return [
            errno_of(os.mkdir, instance / "links"),
            errno_of(os.mkdir, BPF_FILE_SYSTEM / "other"),
            errno_of(os.listdir, BPF_FILE_SYSTEM),
        ]

    assert in_child(access_as_worker) == [0, errno.EACCES, errno.EACCES]
