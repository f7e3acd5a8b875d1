"""Signs and verifies the messages between nodes.

    | tag: 32 bytes | body |

The tag is an HMAC-SHA256 with the cluster's shared key, or zeros without a key. It also covers the addresses of the sender and
the receiver, so that one node's message cannot be replayed as another's.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Final

TAG_SIZE: Final = hashlib.sha256().digest_size


def sign(body: bytes, key: bytes, sender: str, receiver: str) -> bytes:
    """Return ``body`` preceded by its tag."""
    return _tag(body, key, sender, receiver) + body


def verify(data: bytes, key: bytes, sender: str, receiver: str, secondary_key: bytes = b"") -> bytes | None:
    """Return the body after the tag; ``None`` if the tag matches neither key."""
    tag, body = data[:TAG_SIZE], data[TAG_SIZE:]
    keys = (key, secondary_key) if secondary_key else (key,)  # an empty key accepts unsigned messages
    is_authentic = any(hmac.compare_digest(tag, _tag(body, each, sender, receiver)) for each in keys)
    return body if is_authentic else None


def _tag(body: bytes, key: bytes, sender: str, receiver: str) -> bytes:
    return hmac.digest(key, f"{sender} {receiver} ".encode() + body, "sha256") if key else bytes(TAG_SIZE)
