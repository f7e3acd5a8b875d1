"""The ``authentication`` block of an instance: a password in each advert of version 2.

::

    authentication {
        auth_type PASS
        auth_pass s3cret
    }

It guards against misconfigured routers, not against attackers: any host on the LAN can read the password. RFC 3768 removed it,
but most configurations still have it. ``auth_hmac`` provides real protection.
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.argument_types import choice, text
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import in_braces
from relevo.config.language.registry import Block, Keyword, Repeat
from relevo.config.text.diagnostics import Severity
from relevo.model import Authentication, AuthenticationType
from relevo.non_utf8 import encode_lossless

SECRET_LENGTH: Final = 8
"""Length of the secret in an advert, in bytes (RFC 2338 §5.3.10)."""

AUTH_TYPE: Final = Keyword(
    "auth_type",
    choice(tuple(AuthenticationType), "an authentication type"),
    "VRRPv2 authentication type; `PASS`: a clear-text password in each advert; `AH`: an IPsec Authentication Header",
)
AUTH_PASS: Final = Keyword(
    "auth_pass", text("a secret"), f"shared secret for VRRPv2 authentication; only the first {SECRET_LENGTH} bytes are used"
)
AUTHENTICATION: Final = Keyword(
    "authentication",
    in_braces(Block("authentication", (AUTH_TYPE, AUTH_PASS))),
    "authentication of adverts with a shared secret; VRRPv2 only",
    repeat=Repeat.JOIN,
)


def authentication(fields: Fields, version: int, *, in_udp: bool) -> Authentication | None:
    """Return the authentication of an instance's adverts, or ``None`` if it is absent or unusable."""
    block: Fields | None = fields.given(AUTHENTICATION)
    if block is None:
        return None
    kind, secret = block.given(AUTH_TYPE), block.given(AUTH_PASS)
    if kind is None:
        message = "the authentication block has no valid auth_type: adverts are not authenticated"
        block.report(Severity.ERROR, "", message, "write auth_type PASS")
        return None
    if secret is None:
        message = "the authentication block has no auth_pass: adverts are not authenticated"
        block.report(Severity.ERROR, "", message, "write auth_pass <secret>")
        return None
    if version == 3:
        message = "VRRPv3 has no authentication: the block is ignored"
        fields.report(Severity.WARNING, AUTHENTICATION.key, message, "remove the block, or write version 2")
        return None
    if len(encode_lossless(secret)) > SECRET_LENGTH:
        message = f"only the first {SECRET_LENGTH} bytes of auth_pass are used, as in keepalived"
        hint = f"shorten it to {SECRET_LENGTH} bytes, the size of the field in an advert"
        block.report(Severity.WARNING, AUTH_PASS.key, message, hint)
    if kind == AuthenticationType.AH and in_udp:
        message = "auth_type AH cannot be used with the UDP transport: the block is ignored"
        fields.report(Severity.ERROR, AUTHENTICATION.key, message, "write auth_type PASS, or remove vrrp_transport")
        return None
    return Authentication(AuthenticationType(kind), secret)
