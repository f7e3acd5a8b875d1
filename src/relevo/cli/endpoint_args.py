"""Ends of connections on a command line, in every spelling that an output has (``observe.service_names``)."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.errors import UnknownName
from relevo.model import Protocol
from relevo.model.service_table import ConnectionFilter
from relevo.observe.service_names import is_same, names_of_service, plain, server_and_service


class End(NamedTuple):
    """An address or a network, and a port. What is empty, 0 or ``None`` means any."""

    address: str = ""
    port: int = 0
    protocol: Protocol | None = None


class EndType(click.ParamType[End | str]):
    """``ADDRESS``, ``NETWORK/LENGTH``, ``ADDRESS:PORT``, ``[IPV6]:PORT`` or ``:PORT``.

    With ``or_group`` a word that looks like none of these stays as it is: the daemon may know it (``virtual_ends``).
    """

    name = "end"

    def __init__(self, *, or_group: bool = False) -> None:
        self._or_group = or_group

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> End | str:
        """Return the end."""
        if isinstance(value, End):  # click converts the default too
            return value
        if not value.strip():  # a script's variable that is not set: --drop would take it for "any"
            self.fail("it is empty", param, ctx)
        protocol, rest = plain(server_and_service(value)[0])
        address, port = _split(rest)
        if port > 65_535:
            self.fail(f"{port} is not a port", param, ctx)
        try:
            ConnectionFilter(client=address).test()
            return End(address, port, Protocol(protocol.upper()) if protocol else None)
        except ValueError:
            if self._or_group and re.fullmatch(r"[^:]*[a-z][^:]*", rest):
                return str(value)
            self.fail(f"'{value}' is not ADDRESS, NETWORK/LENGTH, ADDRESS:PORT, [IPV6]:PORT or :PORT", param, ctx)


def _split(value: str) -> tuple[str, int]:
    """Return address and port. Without brackets, an address with several colons is one of IPv6, and has no port."""
    parts = re.fullmatch(r"\[([^\]]*)\](?::(\d{1,6}))?", value) or re.fullmatch(r"([^:]*):(\d{1,6})", value)
    return (parts[1], int(parts[2] or 0)) if parts else (value, 0)


def mark_of(virtual: End | str) -> int:
    """Return the firewall mark that a name is, 0 if it is none."""
    mark = re.fullmatch(r"mark (\d{1,10})", plain(virtual)[1]) if isinstance(virtual, str) else None
    return int(mark[1]) if mark else 0


def virtual_ends(virtual: End | str, run_dir: str | None) -> list[End]:
    """Return an end itself, or those of the members of a group."""
    if isinstance(virtual, End):
        return [virtual]
    services = ask_daemon(run_dir, schema.Status()).balancer.services
    members = [member for member in services if any(is_same(virtual, name) for name in names_of_service(member) if name)]
    if not members:
        raise UnknownName(f"'{virtual}' is neither ADDRESS:PORT nor the name of a virtual server")
    if any(member.mark for member in members):
        raise click.UsageError(f"{virtual} has a firewall mark, and connections have none: name the ADDRESS:PORT of its clients")
    return [End(member.address, member.port, Protocol(member.protocol)) for member in members]
