"""Identity and validity period of a TLS certificate."""

from __future__ import annotations

import msgspec


class Certificate(msgspec.Struct, frozen=True, kw_only=True, weakref=True):
    """A TLS certificate and its validity period."""

    name: str
    """First host name in the certificate; for a local certificate, the path of its file."""
    fingerprint_sha256: str
    """SHA-256 fingerprint, in lower-case hexadecimal."""
    begins_at: float
    """Start of the validity period."""
    ends_at: float
    """Expiry time."""
