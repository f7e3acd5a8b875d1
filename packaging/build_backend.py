"""The PEP 517 build backend: setuptools, extended to add the compiled programs, man pages and system files to a wheel.

An editable install has none of them; ``make bpf`` compiles in the checkout.

With the tools in ``packaging/locked`` and SOURCE_DATE_EPOCH, the build is reproducible, so that anyone can verify a release. For
that reason it ignores the umask, normalises times and owners, and writes no bytecode.
"""

# ruff: noqa: E402 - an old Python lacks some of the imports, and must be able to parse this file

import os
import runpy

runpy.run_path(os.path.join(os.path.dirname(__file__), "../src/relevo/__init__.py"))  # exits if this Python is too old

import gzip
import io
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from relevo_version import VERSION
from setuptools import build_meta
from setuptools.build_meta import (
    build_editable,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
    prepare_metadata_for_build_editable,
    prepare_metadata_for_build_wheel,
)
from setuptools.command.build_py import build_py

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
    "prepare_metadata_for_build_editable",
    "prepare_metadata_for_build_wheel",
]

COMPILER = "ziglang>=0.13"
SHARED = ("examples", "packaging/dbus", "packaging/monitoring", "packaging/systemd", "packaging/sysusers.d")
"""The directories that a wheel installs in ``share/relevo``, so that a host needs no clone."""


def get_requires_for_build_wheel(config_settings: Any = None) -> list[str]:
    """Return the additional requirements of a wheel: a compiler, and Relevo's dependencies to generate the man pages."""
    project = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["project"]
    return [*build_meta.get_requires_for_build_wheel(config_settings), COMPILER, *project["dependencies"]]


def build_wheel(*arguments: Any, **named: Any) -> Any:
    """Build a wheel whose file modes do not depend on the umask."""
    previous = os.umask(0o022)
    try:
        return build_meta.build_wheel(*arguments, **named)
    finally:
        os.umask(previous)


def build_sdist(directory: str, *arguments: Any, **named: Any) -> str:
    """Build a source distribution. With SOURCE_DATE_EPOCH, its times and owners are normalised."""
    name: str = build_meta.build_sdist(directory, *arguments, **named)
    epoch = os.environ.get("SOURCE_DATE_EPOCH")
    if epoch:
        _normalise_archive(Path(directory, name), int(epoch))
    return name


def _normalise_archive(archive: Path, epoch: int) -> None:
    """Rewrite an archive with sorted members and fixed times, owners and modes."""
    plain = io.BytesIO()
    with tarfile.open(archive) as source, tarfile.open(fileobj=plain, mode="w", format=tarfile.PAX_FORMAT) as target:
        for member in sorted(source.getmembers(), key=lambda member: member.name):
            member.pax_headers = {}  # PAX headers contain a fractional time, which would override the next line
            member.mtime, member.uid, member.gid, member.uname, member.gname = epoch, 0, 0, "", ""
            member.mode = 0o755 if member.isdir() or member.mode & 0o100 else 0o644
            target.addfile(member, source.extractfile(member) if member.isfile() else None)
    # gzip stores its own file name and time.
    with archive.open("wb") as file, gzip.GzipFile("", "wb", fileobj=file, mtime=epoch) as packed:
        packed.write(plain.getvalue())


class BuildPy(build_py):
    """Adds compiled objects, man pages and ``SHARED`` to the build. ``tool.setuptools.cmdclass`` selects this class."""

    def run(self) -> None:
        """Build the package, then its compiled objects, then its man pages."""
        super().run()
        if not self.editable_mode:
            compile_objects(Path(self.build_lib))
            _write_version(Path(self.build_lib, "relevo", "__init__.py"))
            for file in Path(self.build_lib).rglob("*"):
                file.chmod(0o755 if file.is_dir() else 0o644)  # setuptools copies the modes of the checkout
            library = Path(self.build_lib)
            self.distribution.data_files = [
                *(self.distribution.data_files or ()),
                *write_man_pages(library),
                *copy_shared(library),
            ]


def _write_version(module: Path) -> None:
    """Write the build's version into the package."""
    text = module.read_text(encoding="utf-8")
    module.write_text(re.sub(r"^__version__ = .*$", f'__version__ = "{VERSION}"', text, flags=re.M), encoding="utf-8")


def compile_objects(library: Path) -> None:
    """Compile the eBPF programs. If one fails, remove all of them and continue the build."""
    objects = library / "relevo" / "planes" / "ebpf" / "objects"
    shutil.rmtree(objects, ignore_errors=True)  # of an earlier build
    if run_built(library, "-m", "relevo.planes.ebpf.build").returncode:
        shutil.rmtree(objects, ignore_errors=True)
        print("build: without the eBPF programs: the package will have no ebpf plane", file=sys.stderr)  # noqa: T201


def write_man_pages(library: Path) -> Iterator[tuple[str, list[str]]]:
    """Generate the man pages with the built package. Yield each section's directory and files."""
    directory = library.parent / "man"
    shutil.rmtree(directory, ignore_errors=True)  # of an earlier build, which may have had other commands
    run_built(library, "scripts/man_pages.py", str(directory)).check_returncode()
    for section in sorted(directory.iterdir()):
        yield f"share/man/{section.name}", sorted(map(str, section.iterdir()))


def copy_shared(library: Path) -> Iterator[tuple[str, list[str]]]:
    """Copy ``SHARED`` into the build, without the modes of the checkout. Yield each file with the directory to install it in."""
    share = library.parent / "share"
    shutil.rmtree(share, ignore_errors=True)  # of an earlier build
    for source in map(Path, SHARED):
        for file in sorted(source.rglob("*")):
            if file.is_file() and not file.name.endswith(".test.yml"):
                name = file.relative_to(source.parent)
                (share / name).parent.mkdir(parents=True, exist_ok=True)
                yield f"share/relevo/{name.parent}", [str(shutil.copyfile(file, share / name))]


def run_built(library: Path, *arguments: str) -> subprocess.CompletedProcess[bytes]:
    """Run Python with the package that is being built. Write no bytecode, which would contain the build's path and time."""
    # The package comes first. The variable may already contain the build's dependencies.
    path = os.pathsep.join(filter(None, (str(library.resolve()), os.environ.get("PYTHONPATH"))))
    return subprocess.run([sys.executable, "-B", *arguments], check=False, env=os.environ | {"PYTHONPATH": path})
