"""The ``web`` block → the model: what can be reached from elsewhere is encrypted, and asks who is there."""

from __future__ import annotations

from ipaddress import ip_address

from relevo.config.language.fields import Fields
from relevo.config.text.diagnostics import Severity
from relevo.config.web.keywords import CERTIFICATE, KEY, LISTEN, LOCAL, READ_TOKEN, SOCKET, WEB
from relevo.model import Endpoint
from relevo.model.web import Web


def web(root: Fields) -> Web | None:
    """Return what the block says; ``None`` without one, or if nothing is left to listen at."""
    fields: Fields | None = root.given(WEB)
    if fields is None:
        return None
    listen: tuple[Endpoint, ...] = fields.given(LISTEN, ())
    if not listen and SOCKET.key not in fields:
        listen = (LOCAL,)
    if KEY.key in fields and CERTIFICATE.key not in fields:
        fields.report(Severity.WARNING, KEY.key, "'key' without a certificate: ignored", "write certificate FILE")
    lacking = " and ".join(row.name for row in (CERTIFICATE, READ_TOKEN) if row.key not in fields)
    open_to_others = [endpoint for endpoint in listen if not ip_address(endpoint.address).is_loopback]
    if lacking and open_to_others:
        message = f"{open_to_others[0]} can be reached from other machines, which needs {lacking}: left out"
        fields.report(Severity.ERROR, LISTEN.key, message, "or listen at 127.0.0.1, behind a server of yours that does both")
        listen = tuple(endpoint for endpoint in listen if endpoint not in open_to_others)
    if not listen and SOCKET.key not in fields:
        return None
    return fields.into(Web, listen=listen)
