"""Keeps the files of the running release available to the daemon's processes after an upgrade has replaced them.

The daemon imports most modules only in the process that needs them, which may start months later: for an alert, for a reload, or
after a crash. By then, pip or apt may have installed another release, whose modules do not fit the ones in memory.

``create`` therefore copies ``PACKAGES`` into one unnamed file, which every forked process inherits. Imports and the functions of
this module use an installed file while it is unchanged, so that its cached bytecode applies, and otherwise use the copy. The copy
and its index stay on disk, and the kernel frees them when the last process exits:

    content of each file … │ NUL path NUL "offset size inode mtime" NUL path NUL …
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
from typing import Final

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


class _Archive:
    """The copied files. It is also the finder of their modules in ``sys.meta_path``."""

    def __init__(self, descriptor: int, index_at: int, parents: dict[str, str]) -> None:
        self.descriptor: int | None = descriptor
        self._index_at = index_at
        self._index_size = os.fstat(descriptor).st_size - index_at
        self._parents = parents  # the directory that contains each package

    def _pread(self, size: int, offset: int) -> bytes:
        if self.descriptor is None:
            raise PermissionError(errno.EACCES, "the process has entered its sandbox")
        return os.pread(self.descriptor, size, offset)

    def _index(self) -> bytes:
        return self._pread(self._index_size, self._index_at)  # at each use, because it would take 100 kB of memory

    def _entry(self, path: StrPath) -> tuple[int, ...]:
        """Return the offset, size, inode and modification time of a file."""
        index, key = self._index(), b"\0%s\0" % os.fsencode(path)
        start = index.find(key)
        if start < 0:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), os.fspath(path))
        start += len(key)
        return tuple(map(int, index[start : index.index(b"\0", start)].split()))

    def read(self, path: StrPath) -> bytes:
        offset, size, *_ = self._entry(path)
        return self._pread(size, offset)

    def names(self, directory: StrPath) -> list[str]:
        paths = map(os.fsdecode, self._index().split(b"\0")[1::2])
        return [os.path.basename(path) for path in paths if os.path.dirname(path) == os.fspath(directory)]

    def identity(self, path: StrPath) -> tuple[int, ...]:
        return self._entry(path)[1:]

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Find a module of the copied packages. Raise ``ImportError`` if this release has none, so that no other finder runs."""
        package = name.partition(".")[0]
        if package not in self._parents:
            return None
        if self.descriptor is None:
            raise ImportError(f"cannot import {name} in the sandbox: add it to the modules of the process's role", name=name)
        stem = os.path.join(self._parents[package], *name.split("."))
        # The index is searched only once, because a start imports hundreds of modules.
        present = {rest[: rest.index(0)] for rest in self._index().split(b"\0" + os.fsencode(stem))[1:]}
        for suffix in ("/__init__.py", *EXTENSION_SUFFIXES, ".py"):
            if suffix.encode() in present:
                file = stem + suffix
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


def create(packages: Iterable[str] = PACKAGES) -> None:
    """Copy the packages, and use the copy in this process and its forks from now on. Raises ``OSError`` on failure."""
    global _archive  # noqa: PLW0603 - like the import system that it extends, it belongs to the whole process
    roots = {name: root for name in packages if (root := _root(name))}
    try:
        descriptor, index_at = _write(os.open(DIRECTORY, os.O_TMPFILE | os.O_WRONLY, 0o400), roots.values())
    except OSError:  # the directory is missing, read-only or full
        descriptor, index_at = _write(libc.memfd_create("relevo-release"), roots.values())
    _archive = _Archive(descriptor, index_at, {name: os.path.dirname(root) for name, root in roots.items()})
    sys.meta_path.insert(0, _archive)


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


def _write(descriptor: int, roots: Iterable[str]) -> tuple[int, int]:
    """Write the files and their index, and close ``descriptor``. Return a read-only descriptor, and the offset of the index."""
    with open(descriptor, "wb") as archive:
        index = bytearray()
        for path in (path for root in roots for path in _files(root)):
            # Skip a dangling link or an editor's private file.
            with contextlib.suppress(FileNotFoundError, PermissionError), open(path, "rb", buffering=0) as file:
                entry = (archive.tell(), *_identity(os.fstat(file.fileno())))
                while chunk := file.read(1 << 16):
                    archive.write(chunk)
                index += b"\0%s\0%d %d %d %d" % (os.fsencode(path), *entry)
        index_at = archive.tell()
        archive.write(index + b"\0")
        os.fchmod(descriptor, 0o400)
        with open(f"/proc/self/fd/{descriptor}", "rb", buffering=0) as reader:
            # The number must be above 2 even if the standard streams are closed, because a daemon redirects those.
            return fcntl.fcntl(reader, fcntl.F_DUPFD_CLOEXEC, 3), index_at


def _files(root: str) -> Iterator[str]:
    if os.path.isfile(root):
        yield root
    for directory, subdirectories, names in os.walk(root):
        subdirectories[:] = [name for name in subdirectories if name != "__pycache__"]
        yield from (os.path.join(directory, name) for name in names)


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
