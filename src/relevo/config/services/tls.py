"""``SSL``: the client certificate of TLS health checks, and the CAs that sign the servers' certificates.

::

    SSL {
        ca /etc/ssl/certs/ca-certificates.crt
        certificate /etc/relevo/checks.pem
    }

Unlike in keepalived, ``ca`` enables the verification of server certificates. A note reports whether the checks verify them.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_types import text
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import in_braces
from relevo.config.language.registry import Block, Keyword, Repeat
from relevo.config.services.checkers.http import URLS, VERIFY
from relevo.config.services.checks import CHECKS
from relevo.config.services.keywords import REAL_SERVERS, SERVICES
from relevo.config.text.diagnostics import Severity
from relevo.model.tls import TlsClient

CA: Final = Keyword(
    "ca",
    text("a file"),
    "file of CA certificates against which TLS health checks verify the real servers' certificates",
    target="authorities",
    default_text="none: certificates are not verified",
)
CERTIFICATE: Final = Keyword(
    "certificate", text("a file"), "client certificate that TLS health checks present to the real servers", default_text="none"
)
KEY: Final = Keyword(
    "key",
    text("a file"),
    "private key of the client certificate for TLS health checks",
    default_text="read from the certificate file",
)
PASSWORD: Final = Keyword(
    "password", text("a password"), "passphrase of the client certificate's private key", default_text="none"
)

SSL: Final[Keyword[Any]] = Keyword(
    "SSL",
    in_braces(Block("SSL", (CA, CERTIFICATE, KEY, PASSWORD), (TlsClient,))),
    "CA and client certificates for SSL_GET and other TLS health checks",
    repeat=Repeat.JOIN,
)


def tls_client(root: Fields) -> TlsClient:
    """Build the TLS client settings. A key without a certificate is ignored."""
    fields: Fields | None = root.given(SSL)
    client = TlsClient() if fields is None else fields.into(TlsClient)
    _note_default_verification(root, has_ca=bool(client.authorities))
    if fields is None or client.certificate or not (client.key or client.password):
        return client
    keyword_def = KEY if client.key else PASSWORD
    message = f"'{keyword_def.name}' requires a certificate: ignored"
    fields.report(Severity.WARNING, keyword_def.key, message, f"write {CERTIFICATE.name} FILE")
    return TlsClient(client.authorities)


def _note_default_verification(root: Fields, *, has_ca: bool) -> None:
    """Report once whether certificates are verified, at the first check that has no ``verify`` line."""
    checks = [
        check
        for service in root.given(SERVICES, ())
        for owner in (service, *service.given(REAL_SERVERS, ()))
        for check in owner.get(CHECKS, ())
        if check.block.name == "SSL_GET" and URLS.key in check and VERIFY.key not in check
    ]
    if not checks:
        return
    others = f" (and in {len(checks) - 1} more)" if len(checks) > 1 else ""
    if has_ca:
        message = f"SSL_GET verifies the certificate against the CA in this check{others}; keepalived accepts any certificate"
        hint = "set verify off if a server's certificate may be expired, self-signed or for another name; otherwise set verify on"
    else:
        message = f"SSL_GET accepts any certificate in this check{others}, as in keepalived"
        hint = "configure a CA with SSL { ca FILE }, or set verify on or verify off"
    checks[0].report(Severity.NOTE, "", message, hint)
