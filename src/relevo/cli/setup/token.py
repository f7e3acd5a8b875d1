"""The join token: ``relevo1.`` and the Base64 of the parameters, the key and a checksum.

The checksum detects mistakes in copying. It does not authenticate the token, so the parameters are validated like arguments.
No error quotes the token, because it contains the key.
"""

from __future__ import annotations

import base64
import hashlib
from typing import Final

import msgspec

from relevo.cli.setup.parameters import Parameters, validate
from relevo.errors import ConfigurationError
from relevo.model.auth_hmac import MAX_KEY, MIN_KEY, hmac_secret

PREFIX: Final = "relevo1."
FILE_VERSION: Final = 2
_CHECKSUM_BYTES: Final = 6
_COPY_HINT: Final = (
    f"copy the whole line that begins with {PREFIX}; while the file is unedited, repeating relevo init prints it again"
)


class Token(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    parameters: Parameters
    key: bytes
    file_version: int
    """Releases that write different files for the same parameters must reject each other's tokens."""


def encode(token: Token) -> str:
    body = msgspec.msgpack.encode(token)
    return PREFIX + base64.urlsafe_b64encode(body + _checksum(body)).decode().rstrip("=")


def decode(text: str) -> Token:
    """Raise ``ConfigurationError`` if the token is invalid. Whitespace is ignored, because mail and chat programs wrap lines."""
    text = "".join(text.split())
    if not text.startswith(PREFIX):
        raise ConfigurationError("the input is not a token of relevo init", hint=_COPY_HINT)
    body = _verified_body(text.removeprefix(PREFIX))
    if body is None:
        raise ConfigurationError("the token is incomplete or has been altered", hint=_COPY_HINT)
    try:
        token = msgspec.msgpack.decode(body, type=Token)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        token = None
    if token is None or token.file_version != FILE_VERSION:
        raise ConfigurationError("the token has an unknown format", hint="install the same release on all nodes")
    if not hmac_secret(token.key):
        raise ConfigurationError(f"the key in the token does not have {MIN_KEY} to {MAX_KEY} bytes")
    validate(token.parameters)
    return token


def _verified_body(encoded: str) -> bytes | None:
    try:
        data = base64.b64decode(encoded + "=" * (-len(encoded) % 4), altchars="-_", validate=True)
    except ValueError:
        return None
    body, checksum = data[:-_CHECKSUM_BYTES], data[-_CHECKSUM_BYTES:]
    return body if checksum == _checksum(body) else None


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]
