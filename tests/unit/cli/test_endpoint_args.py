"""Parsing of connection endpoints on the command line."""

from __future__ import annotations

import click
import pytest

from relevo.cli.endpoint_args import EndpointType
from relevo.errors import UnknownName
from relevo.model import Protocol
from relevo.observe.connection_filters import EndpointArg, endpoints_of_service
from tests.unit.observe.snapshots import server, service


@pytest.mark.parametrize(
    ("word", "end"),
    [
        ("192.0.2.1", EndpointArg("192.0.2.1")),
        ("10.0.0.0/8", EndpointArg("10.0.0.0/8")),
        ("192.0.2.1:65535", EndpointArg("192.0.2.1", 65_535)),
        (":80", EndpointArg("", 80)),
        ("2001:db8::1:80", EndpointArg("2001:db8::1:80")),
        ("[2001:db8::1]:80", EndpointArg("2001:db8::1", 80)),
        ("[192.0.2.1]:udp:53", EndpointArg("192.0.2.1", 53, Protocol.UDP)),
        ("web", "web"),
    ],
)
def test_valid_endpoint_is_parsed(word: str, end: EndpointArg | str) -> None:
    assert EndpointType(or_group=True).convert(word, None, None) == end


@pytest.mark.parametrize(
    ("word", "or_group"),
    [("192.0.2.1:65536", True), ("192.0.2.300", True), ("web:80:1", True), ("web", False), ("", False)],
)
def test_invalid_endpoint_is_rejected(word: str, or_group: bool) -> None:
    with pytest.raises(click.BadParameter):
        EndpointType(or_group=or_group).convert(word, None, None)


def test_group_expands_to_its_members_unless_it_has_a_firewall_mark() -> None:
    members = [{"group": "web"}, {"group": "web", "port": 443, "protocol": "UDP"}, {"port": 25}, {"group": "marked", "mark": 7}]
    services = [service(server(1), **member) for member in members]
    assert endpoints_of_service("web", services) == [
        EndpointArg("192.0.2.80", 80, Protocol.TCP),
        EndpointArg("192.0.2.80", 443, Protocol.UDP),
    ]
    with pytest.raises(UnknownName, match="firewall mark"):
        endpoints_of_service("marked", services)
    with pytest.raises(UnknownName):
        endpoints_of_service("nonesuch", services)
