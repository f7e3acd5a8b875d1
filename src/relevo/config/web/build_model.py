"""Builds the model of the ``web`` block. A non-loopback listener requires TLS and authentication."""

from __future__ import annotations

from ipaddress import ip_address

from relevo.config.language.block_values import Fields
from relevo.config.text.diagnostics import Severity
from relevo.config.web.keywords import CERTIFICATE, DEFAULT_LISTEN, KEY, LISTEN, READ_TOKEN, SOCKET, WEB
from relevo.model import Endpoint
from relevo.model.web import Web


def web(root: Fields) -> Web | None:
    """Return the web settings, or ``None`` if the block has no usable listener."""
    fields: Fields = root[WEB.key]
    listen: tuple[Endpoint, ...] = fields.given(LISTEN, ())
    if not listen and SOCKET.key not in fields:
        listen = (DEFAULT_LISTEN,)
    if KEY.key in fields and CERTIFICATE.key not in fields:
        fields.report(Severity.WARNING, KEY.key, "'key' requires a certificate: ignored", "write certificate FILE")
    missing = " and ".join(keyword_def.name for keyword_def in (CERTIFICATE, READ_TOKEN) if keyword_def.key not in fields)
    non_loopback = [endpoint for endpoint in listen if not ip_address(endpoint.address).is_loopback]
    if missing and non_loopback:
        message = f"listen {non_loopback[0]} is reachable from other hosts, which requires {missing}: ignored"
        hint = f"add {missing}, or listen on 127.0.0.1 behind a reverse proxy that provides TLS and authentication"
        fields.report(Severity.ERROR, LISTEN.key, message, hint)
        listen = tuple(endpoint for endpoint in listen if endpoint not in non_loopback)
    if not listen and SOCKET.key not in fields:
        return None
    return fields.into(Web, listen=listen)
