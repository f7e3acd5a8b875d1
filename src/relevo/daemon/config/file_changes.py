"""Detects changes in the files of the running configuration: by timestamp for the status, and by content for a reload."""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
import time
from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from relevo.daemon.config.load_protocol import SourceFiles
from relevo.errors import ConfigurationError
from relevo.host.files.configuration_file import is_pseudo_file, read_configuration
from relevo.host.files.open_regular_file import nonblocking_opener
from relevo.host.files.read_includes import read_included
from relevo.model import Configuration
from relevo.model.config_diff import Difference
from relevo.non_utf8 import decode_lossless, encode_lossless

# -- configuration files, lists and keys that were edited, added or removed since they were loaded ---------------------

TIMESTAMP_RESOLUTION_S: Final = 1.0
"""A file that has changed this recently may change again without getting a new timestamp."""


class EditedFiles:
    """Compares ``file`` and its includes with ``texts``. They are read only after a file or its directory has changed.

    ``referenced`` has the ``content_digests`` of the other files that a reload reads.
    """

    def __init__(self, file: str, texts: SourceFiles, referenced: Mapping[str, str]) -> None:
        self._file = file
        self._referenced = referenced
        included = [text for text in texts.files[1:] if text.including]
        self._includes = {(text.pattern, _os_path(text.including)) for text in included}
        self._loaded = {_os_path(text.path): hash(text.text) for text in included if not text.error}
        if texts.files:
            self._loaded[file] = hash(texts.files[0].text)
        paths = {file, *(_os_path(text.path) for text in included)}
        self._watched = paths | {os.path.dirname(path) for path in paths} | set(referenced)
        self._stamps: dict[str, tuple[int, float]] | None = None
        self.edited: tuple[str, ...] = ()  # the last result of ``find``

    def find(self) -> tuple[str, ...]:
        stamps = _stamps(self._watched)
        if stamps != self._stamps:
            differing = {path for path, _ in self._read().items() ^ self._loaded.items()}
            differing |= {path for path, digest in self._referenced.items() if content_digest(path) != digest}
            self.edited = tuple(sorted(decode_lossless(os.fsencode(path)) for path in differing))
            is_recent = any(abs(time.time() - changed_at) < TIMESTAMP_RESOLUTION_S for _, changed_at in stamps.values())
            self._stamps = None if is_recent else stamps
        return self.edited

    def _read(self) -> dict[str, int]:
        """Return a hash of each readable file."""
        hashes = {}
        with contextlib.suppress(ConfigurationError):
            hashes[self._file] = hash(read_configuration(self._file))
        for pattern, including in self._includes:
            hashes |= {file.path: hash(file.text) for file in read_included(pattern, including) if not file.error}
        return hashes


def _stamps(paths: Iterable[str]) -> dict[str, tuple[int, float]]:
    stamps = {}
    for path in paths:
        with contextlib.suppress(OSError, ValueError):
            status = os.stat(path)
            stamps[path] = status.st_ino, status.st_ctime
    return stamps


def _os_path(path: str) -> str:
    return os.fsdecode(encode_lossless(path))


# -- tokens, keys, certificates and prefix lists, which a reload reads again -------------------------------------------

MAX_READ: Final = 64 << 20
"""Maximum size of a file that is hashed; a million prefixes take less. Larger files are compared by modification time."""


class ReferencedFile(NamedTuple):
    purpose: str
    path: str


class ChangedFile(NamedTuple):
    """A referenced file that has changed, with descriptions of its old and new state."""

    purpose: str
    path: str
    previous: str
    new: str

    def as_difference(self) -> Difference:
        return Difference((self.purpose, self.path), self.previous, self.new)


class _State(NamedTuple):
    permissions: str
    digest: bytes | int


FileStates = Mapping[ReferencedFile, _State | None]
"""``None`` stands for an unreadable file."""


def file_states(configuration: Configuration, copies: Mapping[str, str] | None = None) -> FileStates:
    """Return the state of each referenced file. A file that is in ``copies`` has the content of its stored copy.

    New content does not show in the configuration itself. Only a digest of each file is kept, and it is never displayed.
    """
    states = {referenced: _file_state(referenced.path) for referenced in _referenced_files(configuration) if referenced.path}
    for referenced, state in states.items():
        if copies and referenced.path in copies and (copy := _file_state(copies[referenced.path])):
            states[referenced] = _State((state or copy).permissions, copy.digest)
    return states


def content_digests(configuration: Configuration, copies: Mapping[str, str] = MappingProxyType({})) -> dict[str, str]:
    """Return the digest of each referenced file, or of the stored copy that replaces it."""
    return {path: content_digest(copies.get(path, path)) for _, path in _referenced_files(configuration) if path}


def content_digest(path: str) -> str:
    """Return a text that identifies the content of a file; empty if the file is unreadable."""
    state = _file_state(path)
    if state is None:
        return ""
    return state.digest[:16].hex() if isinstance(state.digest, bytes) else str(state.digest)


def changed_files(previous: FileStates, new: FileStates) -> list[ChangedFile]:
    """Return the changed files. A file that only one side references already shows as a configuration difference."""
    changed = (referenced for referenced in new if referenced in previous and previous[referenced] != new[referenced])
    return [ChangedFile(*referenced, *_describe(previous[referenced], new[referenced])) for referenced in changed]


def _describe(previous: _State | None, new: _State | None) -> tuple[str, str]:
    if previous is None or new is None:
        return ("not readable", "readable") if previous is None else ("readable", "not readable")
    if previous.digest == new.digest:
        return previous.permissions, new.permissions
    return "old content", "new content" if previous.permissions == new.permissions else f"new content, {new.permissions}"


def _referenced_files(configuration: Configuration) -> Iterator[ReferencedFile]:
    settings, web, tls = configuration.global_defs, configuration.web, configuration.tls
    mail = settings.mail
    for purpose, paths in (
        ("web", () if web is None else (web.certificate, web.key, web.read_token, web.write_token)),
        ("mail", (mail.password_file, mail.webhook.removeprefix("file:") if mail.webhook.startswith("file:") else "")),
        ("SSL", (tls.authorities, tls.certificate, tls.key)),
        ("checks", configuration.check_secret_files()),
        ("access", (settings.deny_file, settings.allow_file)),
        ("auth_hmac", configuration.advert_key_files()),
        *((keyword, (path,)) for keyword, path in configuration.key_files().items()),
    ):
        yield from (ReferencedFile(purpose, path) for path in paths)


def _file_state(path: str) -> _State | None:
    try:
        status = os.stat(path)
        permissions = f"mode {stat.S_IMODE(status.st_mode):o}, owner {status.st_uid}:{status.st_gid}"
        if not stat.S_ISREG(status.st_mode) or status.st_size > MAX_READ or is_pseudo_file(path):
            return _State(permissions, status.st_mtime_ns)
        with open(path, "rb", opener=nonblocking_opener) as file:
            return _State(permissions, hashlib.file_digest(file, "blake2b").digest())
    except (OSError, ValueError):
        return None
