"""The addresses that ``snmp_socket`` accepts, and the errors of a connection to snmpd."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from socket import AF_INET, AF_INET6, AF_UNIX, SOCK_DGRAM, SOCK_STREAM

import pytest

from relevo.errors import HostError
from relevo.host.sockets.agentx_socket import connect, parse_address


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("/var/agentx/master", (AF_UNIX, SOCK_STREAM, "/var/agentx/master", 0)),
        ("unix:/run/a:b", (AF_UNIX, SOCK_STREAM, "/run/a:b", 0)),
        ("TCP:localhost:706", (AF_INET, SOCK_STREAM, "localhost", 706)),
        ("udp:192.0.2.1", (AF_INET, SOCK_DGRAM, "192.0.2.1", 705)),
        ("192.0.2.1:706", (AF_INET, SOCK_STREAM, "192.0.2.1", 706)),
        ("tcp:706", (AF_INET, SOCK_STREAM, "localhost", 706)),
        ("udp6:[::1]:706", (AF_INET6, SOCK_DGRAM, "::1", 706)),
    ],
)
def test_net_snmp_address_is_parsed(text: str, address: tuple[object, ...]) -> None:
    assert parse_address(text) == address


@pytest.mark.parametrize("text", ["unix:", "tcp:", "tcp:localhost:70000", "tcp:localhost:0", "ssh:host:705", "agentx/master"])
def test_invalid_address_is_rejected_with_the_valid_forms(text: str) -> None:
    with pytest.raises(HostError, match=r"invalid snmp_socket .*: write unix:PATH"):
        parse_address(text)


def test_missing_socket_gets_a_hint(tmp_path: Path) -> None:
    with pytest.raises(HostError, match=r"No such file or directory \(start snmpd with 'master agentx'"):
        asyncio.run(connect(f"{tmp_path}/absent"))


def test_full_backlog_fails_without_waiting(tmp_path: Path) -> None:
    path = f"{tmp_path}/master"
    with socket.socket(AF_UNIX) as listener:
        listener.bind(path)
        listener.listen(0)
        with asyncio.run(connect(path)), pytest.raises(HostError, match="temporarily unavailable"):
            asyncio.run(connect(path))
