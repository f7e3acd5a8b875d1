"""Parses connection endpoints on the command line, in every notation that Relevo prints (``model.service_names``)."""

from __future__ import annotations

import re
from typing import Any

import click

from relevo.api.client import request_daemon
from relevo.api.request import Status
from relevo.model.service_names import normalise
from relevo.model.snapshot import ServiceSnapshot
from relevo.observe.connection_filters import EndpointArg, parse_endpoint
from relevo.observe.resolve_names import resolve_services


class EndpointType(click.ParamType[EndpointArg | str]):
    """``ADDRESS``, ``NETWORK/LENGTH``, ``ADDRESS:PORT``, ``[IPV6]:PORT`` or ``:PORT``.

    With ``or_group``, a name or a port range is returned unchanged, for ``endpoints_of_service`` or ``endpoints_of_server``.
    """

    name = "end"

    def __init__(self, *, or_group: bool = False) -> None:
        self._or_group = or_group

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> EndpointArg | str:
        if isinstance(value, EndpointArg):  # click converts the default too
            return value
        if not value.strip():  # probably an unset shell variable, which --drop must not treat as "any"
            self.fail("the value is empty", param, ctx)
        try:
            return parse_endpoint(value, or_name=self._or_group)
        except ValueError as error:
            self.fail(str(error), param, ctx)


def mark_of(virtual: EndpointArg | str, run_dir: str | None) -> int:
    """Return the firewall mark in a name such as ``mark 7``, or that of the service with this ``name``; otherwise 0."""
    if isinstance(virtual, EndpointArg):
        return 0
    if mark := re.fullmatch(r"mark (\d{1,10})", normalise(virtual)[1]):  # no service needs to have this mark
        return int(mark[1])
    members = resolve_services(services_for(run_dir, virtual), virtual)
    return members[0].mark if len(members) == 1 else 0


def services_for(run_dir: str | None, *arguments: object) -> tuple[ServiceSnapshot, ...]:
    """Return the running services if one of the arguments is a name. Addresses need no request."""
    has_name = any(isinstance(argument, str) for argument in arguments)
    return request_daemon(run_dir, Status()).require("balancer").balancer.services if has_name else ()
