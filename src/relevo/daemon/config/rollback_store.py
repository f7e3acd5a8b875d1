"""Stores the source text of the current and the previous configuration in the state directory, for rollback.

    configurations/
        index.json                        the copies that make up each configuration, and their original paths
        5d41402abc4b2a76-keepalived.conf  plain copies, so that a user can restore them; named by digest and file name
        7d793037a0760186-web.conf

Configurations contain passwords, so only the daemon's user may read the directory and the copies.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import time
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.daemon.config.load_protocol import SourceFile, SourceFiles
from relevo.errors import ControlError
from relevo.host.files.atomic_write import write_atomically
from relevo.host.files.configuration_file import MAX_CONFIGURATION
from relevo.host.files.open_regular_file import nonblocking_opener
from relevo.model import Configuration
from relevo.non_utf8 import decode_lossless, encode_lossless

FORMAT: Final = 1
"""Format version of the index. An index written by a later release is never modified."""
_INDEX: Final = "index.json"
_MAX_NAME_BYTES: Final = 100
"""Maximum bytes of the original file name that are used in the copy's name."""


class Version(msgspec.Struct, frozen=True):
    """A configuration that was in use. In ``copies``, each text is replaced by the file name of its copy."""

    copies: SourceFiles
    meaning: str  # digest of the model, independent of comments and layout
    used_at: float  # when that model came into use


class _Format(msgspec.Struct, frozen=True):
    """The part of an index that is read first, because a later release may structure the rest differently."""

    format: int = FORMAT


class _Index(_Format, frozen=True):
    present: Version | None = None
    former: Version | None = None


class PreviousConfiguration(msgspec.Struct, frozen=True):
    """The previous configuration: its texts, when it came into use, and the ``copy`` of its main file."""

    texts: SourceFiles
    used_at: float
    copy: str


class RollbackStore:
    def __init__(self, state: Path) -> None:
        self.directory = state / "configurations"
        self._failure = ""

    def store(self, texts: SourceFiles, configuration: Configuration) -> str:
        """Store a configuration that comes into use. Return the error, or an empty string.

        The current configuration becomes the previous one only if the new model differs. A reload for a changed comment or a new
        certificate therefore preserves the rollback target.
        """
        try:
            index = self._index()
            self.directory.mkdir(mode=0o700, exist_ok=True)
            copies = SourceFiles([replace(text, text=self._copy(text)) for text in texts.files])
            new = Version(copies, _digest(msgspec.msgpack.encode(configuration)), time.time())
            present, previous = index.present, index.former
            # Compare the texts too: another release builds a different model from the same file.
            if present is not None and (present.meaning == new.meaning or present.copies == copies):
                new = replace(new, used_at=present.used_at)
            elif present is not None:
                previous = present
            self._write(index, _Index(present=new, former=previous))
            self._failure = ""
        except (OSError, ControlError) as error:
            self._failure = f"{self.directory}: {error.strerror}" if isinstance(error, OSError) else str(error)
        return self._failure

    def previous(self) -> PreviousConfiguration:
        """Return the previous configuration. Raise ``ControlError`` if it is not stored."""
        if self._failure:  # the index's previous entry is out of date
            raise ControlError(f"the previous configuration could not be stored: {self._failure}")
        version = self._index().former
        if version is None or not version.copies.files:
            raise ControlError("no previous configuration is stored: this node has used only one so far")
        return PreviousConfiguration(self._texts(version), version.used_at, str(self.directory / version.copies.files[0].text))

    def current(self) -> SourceFiles | None:
        """Return the texts of the configuration in use; ``None`` if they are not stored."""
        try:
            version = None if self._failure else self._index().present
            return self._texts(version) if version is not None and version.copies.files else None
        except ControlError:
            return None

    def record_rollback(self) -> None:
        """Record a rollback. The target remains the previous configuration, so a second rollback does not restore the bad one."""
        with contextlib.suppress(OSError, ControlError):  # the next reload then still finds it in the index, or fails too
            index = self._index()
            self._write(index, replace(index, present=index.former))

    def _index(self) -> _Index:
        """Return the index. A corrupt index is treated as empty and rewritten, which loses only the rollback target."""
        try:
            content = self._read(_INDEX)
            if msgspec.json.decode(content, type=_Format).format > FORMAT:
                raise ControlError(f"{self.directory} was written by a later release and is left unchanged")
            return msgspec.json.decode(content, type=_Index)
        except (OSError, ValueError, RecursionError):  # a DecodeError is a ValueError
            return _Index()

    def _write(self, before: _Index, index: _Index) -> None:
        if index == before:
            return
        # The index is written first, so that it never lists a deleted copy.
        write_atomically(self.directory / _INDEX, msgspec.json.encode(index), 0o600)
        needed = {copy.text for version in (index.present, index.former) if version for copy in version.copies.files}
        for name in set(os.listdir(self.directory)) - needed - {_INDEX}:
            (self.directory / name).unlink()

    def _copy(self, text: SourceFile) -> str:
        """Ensure that a copy of a text exists, and return its name."""
        if text.error:
            return ""
        content = encode_lossless(text.text)
        name = f"{_digest(content)}-{os.path.basename(text.path).encode('ascii', 'ignore')[:_MAX_NAME_BYTES].decode()}"
        with contextlib.suppress(OSError):
            if self._read(name) == content:
                return name
        # No fsync(2), which would take seconds for a thousand included files. The digest detects an incomplete copy.
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        with open(os.open(self.directory / name, flags, 0o600), "wb") as file:
            file.write(content)
        return name

    def _texts(self, version: Version) -> SourceFiles:
        return SourceFiles([replace(copy, text=self._text(copy.text)) for copy in version.copies.files])

    def _text(self, name: str) -> str:
        if not name:
            return ""
        try:
            content = self._read(name)
        except OSError as error:
            raise ControlError(f"cannot read the stored copy {self.directory / name}: {error.strerror}") from error
        if not name.startswith(f"{_digest(content)}-"):
            raise ControlError(f"the stored copy {self.directory / name} is corrupt or was modified")
        return decode_lossless(content)

    def _read(self, name: str) -> bytes:
        with open(self.directory / name, "rb", opener=nonblocking_opener) as file:
            return file.read(min(os.fstat(file.fileno()).st_size, 2 * MAX_CONFIGURATION))


def _digest(content: bytes) -> str:
    return hashlib.blake2b(content, digest_size=8).hexdigest()
