"""Parses connection endpoints on the command line, in every notation that Relevo prints (``model.service_names``)."""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple

import click

from relevo.api import schema
from relevo.api.client import request_daemon, send_request
from relevo.errors import RelevoError, UnknownName
from relevo.host.files.run_dir import directory_of_daemon
from relevo.model import Protocol
from relevo.model.service_names import normalise, served_ports, server_and_service
from relevo.model.service_table import ConnectionFilter
from relevo.model.snapshot import ServiceSnapshot, Snapshot
from relevo.observe.resolve_names import ServerIndex, resolve_services

NAMES_TIMEOUT_S: Final = 5.0
"""Timeout in seconds for a snapshot that is needed only for the names in it."""


class EndpointArg(NamedTuple):
    """An address or network, and a port. An empty, 0 or ``None`` field matches anything."""

    address: str = ""
    port: int = 0
    protocol: Protocol | None = None
    last_port: int = 0
    """The last port of a range that starts at ``port``."""


class EndpointType(click.ParamType[EndpointArg | str]):
    """``ADDRESS``, ``NETWORK/LENGTH``, ``ADDRESS:PORT``, ``[IPV6]:PORT`` or ``:PORT``.

    With ``or_group``, a name or a port range is returned unchanged, for ``virtual_endpoints`` or ``server_endpoints``.
    """

    name = "end"

    def __init__(self, *, or_group: bool = False) -> None:
        self._or_group = or_group

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> EndpointArg | str:
        if isinstance(value, EndpointArg):  # click converts the default too
            return value
        if not value.strip():  # probably an unset shell variable, which --drop must not treat as "any"
            self.fail("the value is empty", param, ctx)
        protocol, rest = normalise(server_and_service(value)[0])
        address, port = _split(rest)
        if port > 65_535:
            self.fail(f"port {port} is out of range (0 to 65535)", param, ctx)
        try:
            ConnectionFilter(client=address).predicate()
            return EndpointArg(address, port, Protocol(protocol.upper()) if protocol else None)
        except ValueError:
            if self._or_group and re.fullmatch(r"[^:]*[^\W\d_][^:]*|.+:\d+-\d+|\S+ \(.+\)", rest):
                return str(value)
            self.fail(f"'{value}' is not ADDRESS, NETWORK/LENGTH, ADDRESS:PORT, [IPV6]:PORT or :PORT", param, ctx)


def _split(value: str) -> tuple[str, int]:
    """Return the address and port. A value with several colons and no brackets is an IPv6 address without a port."""
    parts = re.fullmatch(r"\[([^\]]*)\](?::(\d{1,6}))?", value) or re.fullmatch(r"([^:]*):(\d{1,6})", value)
    return (parts[1], int(parts[2] or 0)) if parts else (value, 0)


def mark_of(virtual: EndpointArg | str, run_dir: str | None) -> int:
    """Return the firewall mark in a name such as ``mark 7``, or that of the service with this ``name``; otherwise 0."""
    if isinstance(virtual, EndpointArg):
        return 0
    if mark := re.fullmatch(r"mark (\d{1,10})", normalise(virtual)[1]):  # no service needs to have this mark
        return int(mark[1])
    members = resolve_services(_services(run_dir), virtual)
    return members[0].mark if len(members) == 1 else 0


def virtual_endpoints(virtual: EndpointArg | str, run_dir: str | None) -> list[EndpointArg]:
    """Return the endpoint itself, or the endpoints of the named group's members."""
    if isinstance(virtual, EndpointArg):
        return [virtual]
    services = _services(run_dir)
    members = resolve_services(services, virtual)
    if not members:
        raise UnknownName(f"'{virtual}' is neither ADDRESS:PORT nor the name of a virtual server")
    if any(member.mark for member in members):
        raise click.UsageError(
            f"{virtual} uses a firewall mark, which connections do not record: give the ADDRESS:PORT that its clients connect to"
        )
    return [
        EndpointArg(member.address, port, Protocol(member.protocol), last_port)
        for member in members
        for port, last_port in served_ports(member, services)
    ]


def server_endpoints(server: EndpointArg | str, run_dir: str | None) -> list[EndpointArg]:
    """Return the endpoint itself, or the endpoints of the real servers with this name. No two of them overlap."""
    if isinstance(server, EndpointArg):
        return [server]
    named = ServerIndex(_services(run_dir)).resolve(server)
    if not named:
        raise UnknownName(f"'{server}' is neither ADDRESS:PORT nor the name of a real server")
    endpoints = dict.fromkeys(EndpointArg(real.address, real.port) for _, real in named)
    return [endpoint for endpoint in endpoints if not endpoint.port or EndpointArg(endpoint.address) not in endpoints]


def _services(run_dir: str | None) -> tuple[ServiceSnapshot, ...]:
    return request_daemon(run_dir, schema.Status()).require("balancer").balancer.services


def snapshot_for_names(run_dir: str | None) -> Snapshot | None:
    """Return the snapshot, or ``None`` if it is unavailable: output without names must work even while a worker is hung."""
    try:
        return send_request(directory_of_daemon(run_dir), schema.Status(), NAMES_TIMEOUT_S)
    except RelevoError:
        return None
