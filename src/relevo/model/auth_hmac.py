"""Signing of VRRP adverts (keepalived.conf(5), "auth_hmac")."""

import enum
from collections.abc import Mapping
from typing import Final

import msgspec

from relevo.model.secret import WithSecrets

MIN_KEY: Final = 32
MAX_KEY: Final = 64
"""Key length limits in bytes, as enforced by keepalived."""


class HmacMode(enum.StrEnum):
    """Signing mode, which allows a gradual rollout. The values are those of the keyword."""

    ENFORCE = "enforce"
    """Sign, and drop adverts without a signature."""
    PERMISSIVE = "permissive"
    """Sign, and accept adverts without a signature."""
    RECEIVE_ONLY = "receive-only"
    """Do not sign, but verify received signatures."""


class HmacKey(WithSecrets, frozen=True):
    """A key of 32 to 64 bytes. ``secret`` is empty if the key is in a ``file`` that is unreadable or has not been read yet."""

    secrets = ("secret",)

    number: int
    secret: bytes = b""
    file: str = ""


class AuthHmac(msgspec.Struct, frozen=True):
    """The keys of an instance, and the number of the key used for signing.

    ``time_window_s`` is the tolerated clock skew. With 0, clocks are not compared: an advert only needs a later timestamp than
    the previous one from the same sender.
    """

    keys: tuple[HmacKey, ...]
    active_key: int
    mode: HmacMode = HmacMode.ENFORCE
    time_window_s: int = 5

    @property
    def signs(self) -> bool:
        return self.mode is not HmacMode.RECEIVE_ONLY

    def secret(self, number: int) -> bytes:
        """Return the key with this number, empty if there is none."""
        return next((key.secret for key in self.keys if key.number == number), b"")

    def with_files(self, contents: Mapping[str, bytes]) -> "AuthHmac":
        """Return a copy with the keys loaded from files; ``contents`` maps each path to its content."""
        keys = (
            msgspec.structs.replace(key, secret=hmac_secret(contents[key.file])) if key.file in contents else key
            for key in self.keys
        )
        return msgspec.structs.replace(self, keys=tuple(keys))


def hmac_secret(text: bytes) -> bytes:
    """Decode a key: hexadecimal after ``hex:``, otherwise the literal text. Return empty bytes if it is invalid."""
    key = text
    if text.startswith(b"hex:"):
        try:
            key = bytes.fromhex(text[4:].decode("ascii"))
        except ValueError:
            return b""
    return key if MIN_KEY <= len(key) <= MAX_KEY else b""
