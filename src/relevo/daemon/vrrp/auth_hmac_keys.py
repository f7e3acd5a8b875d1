"""The keys of ``auth_hmac`` that are kept in files, with which the director signs and verifies adverts.

A confined director can open no file. It reads the keys before it is confined, and the supervisor sends them with each reload.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from relevo.fsm.reporting import Say, hold_these
from relevo.host.files.key_files import Key
from relevo.model import Configuration
from relevo.model.auth_hmac import MAX_KEY, MIN_KEY, hmac_secret
from relevo.model.problems import Kind


def key_files(configuration: Configuration) -> tuple[str, ...]:
    """Return the files of all keys that the director needs: those of adverts, and that of beats."""
    return (*configuration.advert_key_files(), *filter(None, (configuration.directors.key_file,)))


def advert_keys(configuration: Configuration, keys: Mapping[str, Key], former: Mapping[str, bytes], say: Say) -> dict[str, bytes]:
    """Return the keys to use, by file. A file without a usable key is a condition, and keeps its ``former`` key if it had one.

    An instance that is left without any key is in FAULT.
    """
    for_beats_alone = {configuration.directors.key_file} - set(configuration.advert_key_files())
    usable: dict[str, bytes] = {}
    problems: dict[str, str] = {}
    for file, as_read in keys.items():
        if file in for_beats_alone:
            continue
        key = _checked(file, as_read)
        if not key.error:
            usable[file] = key.key
            continue
        problem = key.error
        if file in former:
            usable[file] = former[file]
            problem += "; the former key is used"
        problems[f"key {file}"] = f"{problem} ({key.hint})" if key.hint else problem
    for report in hold_these(Kind.NOT_IN_FORCE, problems):
        say(report)
    return usable


def _checked(file: str, key: Key) -> Key:
    if key.error or hmac_secret(key.key):
        return key
    return replace(key, error=f"{file}: a key has {MIN_KEY} to {MAX_KEY} bytes", hint="write hex: and twice as many digits")
