"""The ``authentication`` block of an instance: a password in each advert of version 2.

::

    authentication {
        auth_type PASS
        auth_pass s3cret
    }

It keeps routers of another group apart, and nobody out: anybody on the LAN reads the password. RFC 3768 has removed it, and most
configurations have it still. ``auth_hmac`` protects adverts.
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.arguments import choice, text
from relevo.config.language.evaluate import in_braces
from relevo.config.language.fields import Fields
from relevo.config.language.registry import Again, Block, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import Authentication, AuthenticationType
from relevo.non_utf8 import bytes_of

SECRET_LENGTH: Final = 8
"""Bytes of the secret in an advert (RFC 2338 §5.3.10)."""

AUTH_TYPE: Final = Keyword("auth_type", choice(tuple(AuthenticationType), "an authentication type"), "kind of authentication")
AUTH_PASS: Final = Keyword("auth_pass", text("a secret"), f"shared secret, {SECRET_LENGTH} bytes significant")
AUTHENTICATION: Final = Keyword(
    "authentication",
    in_braces(Block("authentication", (AUTH_TYPE, AUTH_PASS))),
    "a secret in each advert; version 2 only",
    again=Again.JOIN,
)


def authentication(fields: Fields, version: int, *, in_udp: bool) -> Authentication | None:
    """Return the authentication of an instance's adverts, ``None`` if it has none that can be used."""
    block: Fields | None = fields.given(AUTHENTICATION)
    if block is None:
        return None
    kind, secret = block.given(AUTH_TYPE), block.given(AUTH_PASS)
    if kind is None:
        block.report(Severity.ERROR, "", "'authentication' without a valid auth_type: adverts have none", "write auth_type PASS")
        return None
    if secret is None:
        block.report(Severity.ERROR, "", "'authentication' without auth_pass: adverts have none", "write auth_pass <secret>")
        return None
    if version == 3:
        message = "VRRPv3 has no authentication: left out"
        fields.report(Severity.WARNING, AUTHENTICATION.key, message, "remove the block, or write version 2")
        return None
    if len(bytes_of(secret)) > SECRET_LENGTH:
        message = f"only the first {SECRET_LENGTH} bytes of auth_pass are used, as in keepalived"
        block.report(Severity.WARNING, AUTH_PASS.key, message, f"an advert has room for {SECRET_LENGTH}")
    if kind == AuthenticationType.AH and in_udp:
        message = "AH is a header of IP, and adverts in UDP have none: left out"
        fields.report(Severity.ERROR, AUTHENTICATION.key, message, "write auth_type PASS, or remove vrrp_transport")
        return None
    return Authentication(AuthenticationType(kind), secret)
