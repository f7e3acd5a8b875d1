"""The way back: the configuration in use and the one before it, as the texts that were read, in the state folder.

    configurations/
        index.json                        which copies make up each of the two, and where each was read
        5d41402abc4b2a76-keepalived.conf  plain copies, for whoever wants his file back: the digest of the text, and its name
        7d793037a0760186-web.conf

Files have passwords, so folder and copies are of the daemon's user alone.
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

from relevo.daemon.config.load_protocol import Text, Texts
from relevo.errors import ControlError
from relevo.host.files.atomic_write import write_at_once
from relevo.host.files.configuration_file import MAX_CONFIGURATION
from relevo.host.files.regular_file import without_waiting
from relevo.model import Configuration
from relevo.non_utf8 import bytes_of, text_of

FORMAT: Final = 1
"""Of the index. One of a later release is left as it is."""
_INDEX: Final = "index.json"
_NAME_KEPT: Final = 100
"""Bytes of a file's name in that of its copy."""


class Version(msgspec.Struct, frozen=True):
    """A configuration that was in use: ``copies`` has, in place of each text, the name of the file that has it."""

    copies: Texts
    meaning: str  # a digest of its model: the same whatever the comments and the layout are
    used_at: float  # when that meaning came into use


class _Format(msgspec.Struct, frozen=True):
    """All that is read first of an index: the rest of a later release's may have another shape."""

    format: int = FORMAT


class _Index(_Format, frozen=True):
    present: Version | None = None
    former: Version | None = None


class Former(msgspec.Struct, frozen=True):
    """The former configuration: its texts, when it came into use, and the ``copy`` of its main file."""

    texts: Texts
    used_at: float
    copy: str


class KeptConfigurations:
    """The two configurations of a state folder."""

    def __init__(self, state: Path) -> None:
        self.folder = state / "configurations"
        self._failure = ""

    def keep(self, texts: Texts, configuration: Configuration) -> str:
        """Keep a configuration that comes into use; return why that failed, or nothing.

        The one in use becomes the former one only if it means something else: a reload for another comment, or for a new
        certificate, does not cost the way back.
        """
        try:
            index = self._index()
            self.folder.mkdir(mode=0o700, exist_ok=True)
            copies = Texts([replace(text, text=self._copy(text)) for text in texts.files])
            new = Version(copies, _digest(msgspec.msgpack.encode(configuration)), time.time())
            present, former = index.present, index.former
            # The texts count too: another release has another model of the same file.
            if present is not None and (present.meaning == new.meaning or present.copies == copies):
                new = replace(new, used_at=present.used_at)
            elif present is not None:
                former = present
            self._write(index, _Index(present=new, former=former))
            self._failure = ""
        except (OSError, ControlError) as error:
            self._failure = f"{self.folder}: {error.strerror}" if isinstance(error, OSError) else str(error)
        return self._failure

    def former(self) -> Former:
        """Return the configuration that was in use before the present one; ``ControlError`` if it is not kept."""
        if self._failure:  # what the index calls former is older than that
            raise ControlError(f"the former configuration could not be kept: {self._failure}")
        version = self._index().former
        if version is None or not version.copies.files:
            raise ControlError("no former configuration is kept: this node has not used another one yet")
        texts = Texts([replace(copy, text=self._text(copy.text)) for copy in version.copies.files])
        return Former(texts, version.used_at, str(self.folder / version.copies.files[0].text))

    def went_back(self) -> None:
        """Note that the former one is in use. It stays the former one too: going back twice does not lead to the bad one."""
        with contextlib.suppress(OSError, ControlError):  # then the next reload finds it in the index all the same, or fails too
            index = self._index()
            self._write(index, replace(index, present=index.former))

    def _index(self) -> _Index:
        """Return the index; a damaged one costs the way back alone, and is written anew."""
        try:
            content = self._read(_INDEX)
            if msgspec.json.decode(content, type=_Format).format > FORMAT:
                raise ControlError(f"{self.folder} is left as it is: a later release has written it")
            return msgspec.json.decode(content, type=_Index)
        except (OSError, ValueError, RecursionError):  # a DecodeError is a ValueError
            return _Index()

    def _write(self, before: _Index, index: _Index) -> None:
        if index == before:
            return
        write_at_once(self.folder / _INDEX, msgspec.json.encode(index), 0o600)  # first: no index may name a copy that is gone
        needed = {copy.text for version in (index.present, index.former) if version for copy in version.copies.files}
        for name in set(os.listdir(self.folder)) - needed - {_INDEX}:
            (self.folder / name).unlink()

    def _copy(self, text: Text) -> str:
        """Have a copy of a text; return its name."""
        if text.error:
            return ""
        content = bytes_of(text.text)
        name = f"{_digest(content)}-{os.path.basename(text.path).encode('ascii', 'ignore')[:_NAME_KEPT].decode()}"
        with contextlib.suppress(OSError):
            if self._read(name) == content:
                return name
        # Without fsync(2), which a thousand included files would wait seconds for: the digest tells a copy that is not whole.
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
        with open(os.open(self.folder / name, flags, 0o600), "wb") as file:
            file.write(content)
        return name

    def _text(self, name: str) -> str:
        if not name:
            return ""
        try:
            content = self._read(name)
        except OSError as error:
            raise ControlError(f"the copy {self.folder / name} cannot be read: {error.strerror}") from error
        if not name.startswith(f"{_digest(content)}-"):
            raise ControlError(f"the copy {self.folder / name} is not the text that was kept")
        return text_of(content)

    def _read(self, name: str) -> bytes:
        with open(self.folder / name, "rb", opener=without_waiting) as file:
            return file.read(min(os.fstat(file.fileno()).st_size, 2 * MAX_CONFIGURATION))


def _digest(content: bytes) -> str:
    return hashlib.blake2b(content, digest_size=8).hexdigest()
