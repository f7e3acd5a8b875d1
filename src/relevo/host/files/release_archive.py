"""Keeps the files of the running release available to the daemon's processes after an upgrade has replaced them.

The daemon imports most modules only in the process that needs them, which may start months later: for an alert, for a reload, or
after a crash. By then, pip or apt may have installed another release, whose modules do not fit the ones in memory.

``create`` therefore copies ``PACKAGES`` into one unnamed file, which every forked process inherits. After ``use``, imports and
the functions of this module read an installed file while it is unchanged, so that its cached bytecode applies, and otherwise
read the copy. The copy stays on disk, and the kernel frees it when the last process exits.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec, SourceFileLoader
from importlib.util import find_spec, spec_from_file_location
from types import CodeType, ModuleType
from typing import Final, NamedTuple

from relevo.host import libc

PACKAGES: Final = (
    "relevo",
    "aiosmtplib",
    "anyio",
    "click",
    "dns",
    "h11",
    "idna",
    "jeepney",
    "jinja2",
    "markupsafe",
    "msgspec",
    "sniffio",
    "starlette",
    "typing_extensions",
    "uvicorn",
)
"""Relevo and every library that a process of the daemon imports, if it is installed. A test checks that the list is complete.

The database clients are left out, because their 20 MB would slow every start. The balancer process imports them all at once.
"""
DIRECTORY: Final = "/var/tmp"  # noqa: S108 - the file has no name; unlike /tmp and /run, this directory is on a disk

StrPath = str | os.PathLike[str]
_Index = dict[str, str]
"""The files of each directory, as ``NUL name NUL "offset size inode mtime"``. Objects for each file would take 400 kB."""


class Contents(NamedTuple):
    files: _Index
    parents: dict[str, str]
    """The directory that contains each package."""


class _Archive:
    """The copied files. It is also the finder of their modules in ``sys.meta_path``."""

    def __init__(self, descriptor: int, contents: Contents) -> None:
        self.descriptor: int | None = descriptor
        self._index, self._parents = contents

    def _find(self, path: str) -> str:
        """Return the entry of a file; empty if there is none."""
        directory, _, name = path.rpartition("/")
        return self._index.get(directory, "").partition(f"\0{name}\0")[2].partition("\0")[0]

    def _entry(self, path: StrPath) -> tuple[int, ...]:
        """Return the offset, size, inode and modification time of a file."""
        if entry := self._find(os.fspath(path)):
            return tuple(map(int, entry.split()))
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), os.fspath(path))

    def read(self, path: StrPath) -> bytes:
        offset, size, *_ = self._entry(path)
        if self.descriptor is None:
            raise PermissionError(errno.EACCES, "the process has entered its sandbox")
        return os.pread(self.descriptor, size, offset)

    def names(self, directory: StrPath) -> list[str]:
        return self._index.get(os.fspath(directory), "").split("\0")[1::2]

    def identity(self, path: StrPath) -> tuple[int, ...]:
        return self._entry(path)[1:]

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Find a module of the copied packages. Raise ``ImportError`` if this release has none, so that no other finder runs."""
        package = name.partition(".")[0]
        if package not in self._parents:
            return None
        if self.descriptor is None:
            raise ImportError(f"cannot import {name} in the sandbox: add it to the modules of the process's role", name=name)
        stem = f"{self._parents[package]}/{name.replace('.', '/')}"
        for suffix in ("/__init__.py", *EXTENSION_SUFFIXES, ".py"):
            if self._find(file := stem + suffix):
                if suffix in EXTENSION_SUFFIXES:
                    library = library_path(file)
                    return spec_from_file_location(name, library, loader=ExtensionFileLoader(name, library))
                return spec_from_file_location(name, file, loader=_SourceLoader(name, file))
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)


class _SourceLoader(SourceFileLoader):
    def get_code(self, fullname: str) -> CodeType | None:
        assert _archive is not None
        identity = _archive.identity(self.path)
        if _has_identity(self.path, identity):
            with contextlib.suppress(OSError, SyntaxError):  # an upgrade may begin at this moment
                code = super().get_code(fullname)
                if _has_identity(self.path, identity):
                    return code
        return self.source_to_code(_archive.read(self.path), self.path)


_archive: _Archive | None = None
"""``None`` outside the daemon. The functions below then use the installed files."""


# -- the life of the archive -------------------------------------------------------------------------------------------


def create(packages: Iterable[str] = PACKAGES) -> tuple[int, Contents]:
    """Copy the packages. Return a read-only descriptor of the copy, and its contents. Raises ``OSError`` on failure."""
    roots = {name: root for name in packages if (root := _root(name))}
    try:
        descriptor, index = _write(os.open(DIRECTORY, os.O_TMPFILE | os.O_WRONLY, 0o400), roots.values())
    except OSError:  # the directory is missing, read-only or full
        descriptor, index = _write(libc.memfd_create("relevo-release"), roots.values())
    return descriptor, Contents(index, {name: os.path.dirname(root) for name, root in roots.items()})


def use(descriptor: int, contents: Contents) -> None:
    """Use a copy in this process and its forks from now on. This takes the ownership of the descriptor."""
    global _archive  # noqa: PLW0603 - like the import system that it extends, it belongs to the whole process
    # The number must be above 2 even if the standard streams are closed, because a daemon redirects those.
    _archive = _Archive(fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, 3), contents)
    os.close(descriptor)
    sys.meta_path.insert(0, _archive)
    sys.path_importer_cache.clear()  # it has a listing of each directory


def descriptors() -> list[int]:
    """Return the descriptors that a forked process must keep."""
    return [] if _archive is None or _archive.descriptor is None else [_archive.descriptor]


def close() -> None:
    """Give up this process's access, which would let it alter the code of processes with more privileges. Later imports fail."""
    if _archive is not None and _archive.descriptor is not None:
        os.close(_archive.descriptor)
        _archive.descriptor = None


def _root(package: str) -> str | None:
    """Return the directory of a package, or the file of a single module; ``None`` unless it is installed as source files."""
    spec = find_spec(package)
    if spec is None or not spec.origin or not spec.origin.endswith(".py") or not os.path.isfile(spec.origin):
        return None
    return os.path.dirname(spec.origin) if spec.submodule_search_locations else spec.origin


def _write(descriptor: int, roots: Iterable[str]) -> tuple[int, _Index]:
    """Write the files, and close ``descriptor``. Return a read-only descriptor, and the index."""
    index: _Index = {}
    offset = 0
    with open(descriptor, "wb", buffering=1 << 18) as archive:
        for directory, name in (file for root in roots for file in _files(root)):
            # Skip a dangling link or an editor's private file.
            with contextlib.suppress(FileNotFoundError, PermissionError), open(f"{directory}/{name}", "rb", buffering=0) as file:
                _, inode, modified_at = _identity(os.fstat(file.fileno()))
                size = archive.write(file.readall())
                index[directory] = f"{index.get(directory, '')}\0{name}\0{offset} {size} {inode} {modified_at}"
                offset += size
        archive.flush()
        os.fchmod(descriptor, 0o400)
        return os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY), index


def _files(root: str) -> Iterator[tuple[str, str]]:
    """Yield the directory and the name of each file."""
    if os.path.isfile(root):
        yield os.path.split(root)
    for directory, subdirectories, names in os.walk(root):
        subdirectories[:] = [name for name in subdirectories if name != "__pycache__"]
        yield from ((directory, name) for name in names)


def _identity(status: os.stat_result) -> tuple[int, int, int]:
    return status.st_size, status.st_ino, status.st_mtime_ns


def _has_identity(path: StrPath, identity: tuple[int, ...]) -> bool:
    try:
        return _identity(os.stat(path)) == identity
    except OSError:
        return False


# -- files other than modules ------------------------------------------------------------------------------------------


def read_bytes(path: StrPath) -> bytes:
    """Return the content that a file of the package had when the daemon started. Raises ``OSError`` on failure."""
    if _archive is not None:
        return _archive.read(path)
    with open(path, "rb") as file:
        return file.read()


def read_directory(directory: StrPath) -> dict[str, bytes]:
    """Return the files in a directory of the package, by name. The directory must have no subdirectories."""
    names = os.listdir(directory) if _archive is None else _archive.names(directory)
    return {name: read_bytes(os.path.join(directory, name)) for name in sorted(names)}


def library_path(path: StrPath) -> str:
    """Return a path from which dlopen(3) can load a shared library of this release. Raises ``OSError`` if there is none."""
    if _archive is None or _has_identity(path, _archive.identity(path)):
        os.stat(path)
        return os.fspath(path)
    # The descriptor stays open: dlopen would return this library for another one with the same path.
    with open(libc.memfd_create("relevo-library"), "wb", closefd=False) as copy:
        copy.write(_archive.read(path))
        return f"/proc/self/fd/{copy.fileno()}"
