"""Landlock restrictions on file access and signals."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from relevo.host import libc
from relevo.host.processes import landlock
from tests.forked import errno_of, in_child

pytestmark = pytest.mark.skipif(not landlock.version(), reason="the kernel has no Landlock")

READER = """
import sys
from pathlib import Path
from relevo.host import libc
from relevo.host.processes import landlock

rule, file = map(Path, sys.argv[1:])
ruleset = landlock.prepare([(rule, landlock.READ)])
libc.no_new_privileges()
landlock.restrict(ruleset)
print("restricted", flush=True)
input()
file.read_bytes()
"""


def test_each_path_has_only_the_rights_of_its_rule(tmp_path: Path) -> None:
    rules = {
        "read": landlock.READ,
        "write": landlock.WRITE,
        "own": landlock.OWN,
        "one/file": landlock.OWN,
        "missing": landlock.OWN,
    }
    directories = [tmp_path / name for name in ("read", "write", "own", "one", "other")]
    for directory in directories:
        directory.mkdir()
        (directory / "file").touch()

    def possible(directory: Path) -> str:
        file = directory / "file"
        attempts = {
            "list": lambda: os.listdir(directory),
            "read": file.read_bytes,
            "write": lambda: file.write_bytes(b""),
            "make": (directory / "new").touch,
            "link": lambda: (directory / "link").symlink_to(file),
            "remove": file.unlink,
        }
        return " ".join(name for name, attempt in attempts.items() if not errno_of(attempt))

    def restricted() -> tuple[list[str], int | None]:
        ruleset = landlock.prepare((tmp_path / name, access) for name, access in rules.items())
        assert ruleset is not None
        libc.no_new_privileges()
        landlock.restrict(ruleset)
        return [*map(possible, directories)], errno_of(os.kill, os.getppid(), 0)

    files, signalling = in_child(restricted)
    assert files == ["list read", "list read write", "list read write make remove", "read write", ""]
    assert signalling == (errno.EPERM if landlock.version() >= 6 else 0)


@pytest.mark.namespaces
@pytest.mark.usefixtures("namespaces")
@pytest.mark.parametrize(
    ("rule", "file"),
    [
        ("/proc/sys/net", "/proc/sys/net/ipv4/conf/lo/forwarding"),
        ("/proc/sys/net/ipv4/ip_local_port_range", "/proc/sys/net/ipv4/ip_local_port_range"),
        ("/proc/self", "/proc/net/dev"),
    ],
)
def test_rule_in_procfs_applies_after_the_kernel_has_evicted_unused_dentries(rule: str, file: str) -> None:
    """A remount evicts the dentries of one file system, as memory pressure and ``vm.drop_caches`` do for all of them."""
    command = ["unshare", "--mount-proc", "--net", sys.executable, "-c", READER, rule, file]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as reader:
        assert reader.stdout.readline() == "restricted\n"
        subprocess.run(["nsenter", f"--target={reader.pid}", "--mount", "mount", "-o", "remount", "/proc"], check=True)
        output, _ = reader.communicate("\n", timeout=60)
    assert (reader.returncode, output) == (0, "")
