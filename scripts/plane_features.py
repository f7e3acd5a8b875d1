"""Generates the table of features in the data plane guides from the capabilities that each data plane declares."""

import re
from collections.abc import Callable
from pathlib import Path

from relevo.model import Forwarding, Protocol, TunnelKind
from relevo.model.port_ranges import MAX_EXPANDED_PORTS
from relevo.model.scheduling import ALGORITHMS
from relevo.planes import registry
from relevo.planes.interface import Capabilities

PLANES = ("ipvs", "ebpf", "proxy")
ENGLISH, SPANISH = 0, 1
MARKER = "<!-- `make docs` generates this table. -->\n\n"

Cell = bool | str | tuple[str, str]
"""A tuple has the English and the Spanish text."""


def _names(order: type[Forwarding | Protocol | TunnelKind], supported: frozenset[object]) -> Cell:
    return ", ".join(member.value.upper() for member in order if member in supported) or False


def _forwarding(plane: Capabilities) -> Cell:
    if plane.terminates:
        return "all act as FULLNAT", "todos actúan como FULLNAT"
    return _names(Forwarding, plane.forwarding)


def _schedulers(plane: Capabilities) -> Cell:
    missing = ", ".join(f"`{name}`" for name in sorted(set(ALGORITHMS) - plane.schedulers))
    return (f"all except {missing}", f"todos salvo {missing}") if missing else ("all", "todos")


def _limit(number: int | None) -> Cell:
    if number is None:
        return "unlimited", "sin límite"
    return f"{number:,}", f"{number:,}".replace(",", " ")


ROWS: tuple[tuple[str, str, Callable[[Capabilities], Cell]], ...] = (
    ("Protocols", "Protocolos", lambda plane: _names(Protocol, plane.transports)),
    ("[Forwarding methods](forwarding-methods.md)", "[Métodos de reenvío](forwarding-methods.md)", _forwarding),
    ("Tunnel types", "Tipos de túnel", lambda plane: _names(TunnelKind, plane.tunnels)),
    ("IPv4/IPv6 translation", "Traducción IPv4/IPv6", lambda plane: plane.translates_versions),
    ("[Schedulers](schedulers.md)", "[Planificadores](schedulers.md)", _schedulers),
    ("Servers per service", "Servidores por servicio", lambda plane: _limit(plane.max_servers)),
    ("Ports in a range", "Puertos de un rango", lambda plane: _limit(None if plane.port_ranges else MAX_EXPANDED_PORTS)),
    ("Services on all ports", "Servicios en todos los puertos", lambda plane: plane.any_port),
    ("Firewall marks", "Marcas de cortafuegos", lambda plane: plane.marks),
    ("One-packet scheduling (`ops`)", "Planificación por paquete (`ops`)", lambda plane: plane.one_packet),
    ("SIP (`persistence_engine`)", "SIP (`persistence_engine`)", lambda plane: plane.persistence_engines),
    ("FTP helper for NAT", "Módulo auxiliar de FTP para NAT", lambda plane: plane.ftp_helper),
    ("[PROXY protocol](proxy-protocol.md)", "[Protocolo PROXY](proxy-protocol.md)", lambda plane: plane.proxy_protocol),
    (
        "[SYN challenge, source limits, deny lists](syn-flood-and-rate-limiting.md)",
        "[Desafío SYN, límites por origen, listas de denegación](syn-flood-and-rate-limiting.md)",
        lambda plane: plane.flood_protection,
    ),
    ("Connection log", "Registro de conexiones", lambda plane: plane.connection_log),
    ("Retry on another server", "Reintento en otro servidor", lambda plane: plane.terminates),
    ("Connections survive a restart", "Las conexiones sobreviven a un reinicio", lambda plane: not plane.terminates),
    (
        "[Connection sync](connection-sync.md)",
        "[Sincronización de conexiones](connection-sync.md)",
        lambda plane: plane.connection_sync,
    ),
    ("Sync by unicast", "Sincronización por unicast", lambda plane: plane.sync_peers),
    ("Authenticated sync", "Sincronización autenticada", lambda plane: plane.sync_keys),
)


def _line(cells: list[Cell], language: int) -> str:
    return f"| {' | '.join(_text(cell, language) for cell in cells)} |\n"


def _text(cell: Cell, language: int) -> str:
    if isinstance(cell, bool):
        return ("yes", "sí")[language] if cell else "no"
    return cell if isinstance(cell, str) else cell[language]


def guide(file: Path, language: int) -> str:
    """Return the text of a guide, with the current table after its marker."""
    planes = [registry.capabilities(name) for name in PLANES]
    lines = [_line([("Feature", "Función"), *(f"`{name}`" for name in PLANES)], language), "|---|---|---|---|\n"]
    lines += (_line([(english, spanish), *map(value, planes)], language) for english, spanish, value in ROWS)
    before, after = file.read_text().split(MARKER)
    return before + MARKER + "".join(lines) + re.sub(r"\A(\|.*\n)*", "", after)
