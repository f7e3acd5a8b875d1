"""Unpacks the Debian package of a commit, so that several builds run on one host as they do when installed."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import NamedTuple

from tests.releases.builds import ROOT, released_package

UNPACKED = Path("/var/tmp/relevo-builds")  # the workers run as other users, and must be able to read it
INIT_FILE = """
import sys
from relevo.cli.setup.configuration_text import KEY_FILE, configuration_text
from relevo.cli.setup.parameters import LocalCheck, Parameters, Scheme
key, vip, router_id, *nodes = sys.argv[1:]
parameters = Parameters(vip, 24, int(router_id), tuple(nodes), LocalCheck(Scheme.HTTP, 80, "/health"))
print(configuration_text(parameters).replace(KEY_FILE, key), end="")
"""


class Build(NamedTuple):
    name: str
    root: Path

    @property
    def command(self) -> str:
        return str(self.root / "usr/sbin/relevo")

    @property
    def python(self) -> str:
        return str(self.root / "usr/lib/relevo/bin/python3")

    def init_file(self, key: Path, vip: str, router_id: int, nodes: list[str]) -> str:
        """Return the file that ``relevo init`` of this build writes for a local HAProxy."""
        return subprocess.check_output([self.python, "-I", "-c", INIT_FILE, key, vip, str(router_id), *nodes], text=True)


def build_of(revision: str) -> Build:
    """``revision`` names a commit, or a directory that this function has unpacked."""
    if Path(revision).is_absolute():
        return Build(Path(revision).name, Path(revision))
    commit = subprocess.check_output(["git", "-C", ROOT, "rev-parse", "--short=7", revision], text=True).strip()
    build = Build(revision, UNPACKED / commit)
    if not (build.root / "complete").exists():
        _unpack(released_package(commit), build)
        (build.root / "complete").touch()
    return build


def _unpack(package: Path, build: Build) -> None:
    build.root.mkdir(parents=True, exist_ok=True)
    subprocess.run(["dpkg-deb", "--extract", package, build.root], check=True)
    command = Path(build.command)
    command.write_text(command.read_text().replace("/usr/lib/relevo", f"{build.root}/usr/lib/relevo"))
    subprocess.run([build.python, "-P", "-m", "compileall", "-q", build.root / "usr/lib/relevo/lib"], check=True)
