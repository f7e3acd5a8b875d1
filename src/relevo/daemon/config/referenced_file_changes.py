"""Detects changes in the files that a reload reads again: tokens, keys, certificates and prefix lists.

Such a change does not show in the configuration itself. Only a digest of each file is kept, and it is never displayed.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from relevo.host.files.configuration_file import belongs_to_kernel
from relevo.host.files.regular_file import without_waiting
from relevo.model import Configuration
from relevo.observe.config_diff import Difference

MAX_READ: Final = 64 << 20
"""Maximum size of a file that is hashed; a million prefixes take less. Larger files are compared by modification time."""


class NamedFile(NamedTuple):
    """A referenced file and its purpose."""

    purpose: str
    path: str


class ChangedFile(NamedTuple):
    """A referenced file that has changed, with descriptions of its old and new state."""

    purpose: str
    path: str
    former: str
    new: str

    def as_difference(self) -> Difference:
        """Return the change as a configuration difference."""
        return Difference((self.purpose, self.path), self.former, self.new)


class _State(NamedTuple):
    rights: str
    digest: bytes | int


Contents = Mapping[NamedFile, _State | None]
"""``None`` stands for an unreadable file."""


def contents_of(configuration: Configuration) -> Contents:
    """Return the digest and permissions of each referenced file."""
    return {named: _content(named.path) for named in _named(configuration) if named.path}


def changed_files(former: Contents, new: Contents) -> list[ChangedFile]:
    """Return the changed files. A file that only one side references already shows as a configuration difference."""
    changed = (named for named in new if named in former and former[named] != new[named])
    return [ChangedFile(*named, *_in_words(former[named], new[named])) for named in changed]


def _in_words(former: _State | None, new: _State | None) -> tuple[str, str]:
    if former is None or new is None:
        return ("not readable", "readable") if former is None else ("readable", "not readable")
    if former.digest == new.digest:
        return former.rights, new.rights
    return "old content", "new content" if former.rights == new.rights else f"new content, {new.rights}"


def _named(configuration: Configuration) -> Iterator[NamedFile]:
    settings, web, tls = configuration.global_defs, configuration.web, configuration.tls
    mail, sync = settings.mail, settings.lvs_sync_daemon
    for purpose, paths in (
        ("web", () if web is None else (web.certificate, web.key, web.read_token, web.write_token)),
        ("mail", (mail.password_file, mail.webhook.removeprefix("file:") if mail.webhook.startswith("file:") else "")),
        ("SSL", (tls.authorities, tls.certificate, tls.key)),
        ("access", (settings.deny_file, settings.allow_file)),
        ("auth_hmac", configuration.advert_key_files()),
        ("lvs_sync_key", () if sync is None else (sync.key_file,)),
        ("directors_key", (configuration.directors.key_file,)),
    ):
        yield from (NamedFile(purpose, path) for path in paths)


def _content(path: str) -> _State | None:
    try:
        status = os.stat(path)
        rights = f"mode {stat.S_IMODE(status.st_mode):o}, owner {status.st_uid}:{status.st_gid}"
        if not stat.S_ISREG(status.st_mode) or status.st_size > MAX_READ or belongs_to_kernel(path):
            return _State(rights, status.st_mtime_ns)
        with open(path, "rb", opener=without_waiting) as file:
            return _State(rights, hashlib.file_digest(file, "blake2b").digest())
    except (OSError, ValueError):
        return None
