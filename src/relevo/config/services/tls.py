"""``SSL``: the certificate of checks over TLS, and the authorities that sign those of servers.

::

    SSL {
        ca /etc/ssl/certs/ca-certificates.crt
        certificate /etc/relevo/checks.pem
    }

Unlike in keepalived, ``ca`` turns the verification of servers' certificates on. Without it, a note names the unverified checks.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.arguments import text
from relevo.config.language.evaluate import in_braces
from relevo.config.language.fields import Fields
from relevo.config.language.registry import Again, Block, Keyword
from relevo.config.services.checkers.http import URLS, VERIFY
from relevo.config.services.checks import CHECKS
from relevo.config.services.keywords import REAL_SERVERS, SERVICES
from relevo.config.text.diagnostics import Severity
from relevo.model.tls import TlsClient

AUTHORITIES: Final = Keyword(
    "ca",
    text("a file"),
    "certificates of the authorities that servers' certificates must be signed by",
    target="authorities",
    default_text="none: certificates are not verified",
)
CERTIFICATE: Final = Keyword("certificate", text("a file"), "certificate that checks show to a server", default_text="none")
KEY: Final = Keyword("key", text("a file"), "its key", default_text="in the same file")
PASSWORD: Final = Keyword("password", text("a password"), "password of the key", default_text="none")

SSL: Final[Keyword[Any]] = Keyword(
    "SSL",
    in_braces(Block("SSL", (AUTHORITIES, CERTIFICATE, KEY, PASSWORD), (TlsClient,))),
    "certificates of SSL_GET",
    again=Again.JOIN,
)


def tls_client(root: Fields) -> TlsClient:
    """Return what the block says; a key without a certificate is left out."""
    fields: Fields | None = root.given(SSL)
    client = TlsClient() if fields is None else fields.into(TlsClient)
    if not client.authorities:
        _note_unverified(root)
    if fields is None or client.certificate or not (client.key or client.password):
        return client
    row = KEY if client.key else PASSWORD
    fields.report(Severity.WARNING, row.key, f"'{row.name}' without a certificate: ignored", f"write {CERTIFICATE.name} FILE")
    return TlsClient(client.authorities)


def _note_unverified(root: Fields) -> None:
    """Say once that certificates are not verified, at the first check that does not say so itself."""
    unverified = [
        check
        for service in root.given(SERVICES, ())
        for server in service.given(REAL_SERVERS, ())
        for check in server.get(CHECKS, ())
        if check.block.name == "SSL_GET" and URLS.key in check and VERIFY.key not in check
    ]
    if not unverified:
        return
    others = f", and {len(unverified) - 1} more" if len(unverified) > 1 else ""
    message = f"SSL_GET accepts any certificate here{others}, as in keepalived"
    unverified[0].report(Severity.NOTE, "", message, "name the authority: SSL { ca FILE }; or write verify on, or verify off")
