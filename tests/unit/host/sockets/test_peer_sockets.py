"""The hello and heartbeat sockets: selection of the local address, peers, authentication, and closed ports."""

from __future__ import annotations

import socket
import time
from contextlib import closing
from pathlib import Path

import pytest

from relevo.daemon.cluster.peer_sockets import HeartbeatSocket, HelloSocket, PortKeeper
from relevo.errors import HostError
from relevo.fsm.heartbeat import LOST_AFTER, POLL_INTERVAL_S
from relevo.host.network.director_addresses import local_address_and_peers
from relevo.node.cluster.hello import PORT, Hello
from relevo.node.vrrp.inputs import HelloReceived
from tests.conftest import shell
from tests.unit.host.sockets.conftest import MASTER, OURS, Cable, await_input

pytestmark = pytest.mark.namespaces

HELLO = Hello("lb2", 1000.0, 1)
UNREACHABLE = "192.0.2.9"


def open_socket(directors: list[str], keeper: PortKeeper | None = None) -> HelloSocket:
    if keeper is not None:
        return HelloSocket(*local_address_and_peers(directors), keeper)
    with closing(PortKeeper()) as temporary:
        return open_socket(directors, temporary)


@pytest.mark.parametrize(("their_key", "heard"), [(b"1", HELLO), (b"2", "another key")])
def test_hello_is_accepted_from_configured_peer_with_the_same_key(cable: Cable, their_key: bytes, heard: Hello | str) -> None:
    made, _ = cable
    with made.inside("here"):
        ours = open_socket([MASTER, "fd03::2", OURS])
    with made.inside("there"), closing(open_socket([UNREACHABLE, OURS, MASTER])) as theirs, closing(ours):
        theirs.send(HELLO, their_key)
        await_input(ours)
        assert ours.decode(ours.receive(), b"1") == [HelloReceived(MASTER, heard)]


@pytest.mark.usefixtures("lone_host")
def test_kernel_drops_datagrams_from_other_hosts() -> None:
    with closing(open_socket(["127.0.0.1", "192.0.2.9"])) as ours, socket.socket(type=socket.SOCK_DGRAM) as other_host:
        other_host.sendto(b"flood", ("127.0.0.1", PORT))
        assert ours.receive() == []


@pytest.mark.usefixtures("lone_host")
def test_port_stays_open_after_its_process_has_closed_it_until_it_is_released() -> None:
    with closing(PortKeeper()) as keeper:
        for _ in range(2):  # the second socket replaces the kept one
            open_socket(["127.0.0.1"], keeper=keeper).close()
            with pytest.raises(HostError, match="Address already in use"):
                open_socket(["127.0.0.1"])
        keeper.release()
        open_socket(["127.0.0.1"]).close()


def finds_ports_closed(sock: HeartbeatSocket) -> bool:
    """Poll MASTER as a backup does until it declares a peer lost."""
    for _ in range(LOST_AFTER):
        if sock.send_or_probe(MASTER, b"poll"):
            return True
        time.sleep(POLL_INTERVAL_S)
    return False


def test_hello_port_that_closes_after_the_heartbeat_port_is_detected_despite_the_icmp_rate_limit(cable: Cable) -> None:
    made, _ = cable
    with made.inside("there"):
        hellos = open_socket([OURS, MASTER])
    with made.inside("here"), closing(HeartbeatSocket(OURS, [MASTER])) as ours:
        with closing(hellos):
            assert not finds_ports_closed(ours)
        assert finds_ports_closed(ours)
        with made.inside("there"), closing(HeartbeatSocket(MASTER, [OURS])) as restarted:
            restarted.send(OURS, b"first")
            await_input(ours)
            assert ours.receive() == [(MASTER, b"first")]
            assert not ours.send_or_probe(MASTER, b"reply")
            await_input(restarted)
            assert restarted.receive() == [(OURS, b"reply")]


@pytest.mark.usefixtures("lone_host")
def test_node_must_have_one_of_the_addresses() -> None:
    with pytest.raises(HostError, match="none of the addresses"):
        local_address_and_peers([MASTER, UNREACHABLE])


@pytest.mark.usefixtures("lone_host")
@pytest.mark.parametrize(("network", "length"), [("10.3.0.", 24), ("fd03::", 64)])
def test_secondary_address_is_local_but_nonlocal_bind_address_is_not(network: str, length: int) -> None:
    first, second, other = (f"{network}{number}" for number in (1, 2, 3))
    for address in (first, second):
        shell(f"ip address add {address}/{length} dev eth0 nodad")
    for family in ("ipv4", "ipv6"):
        Path(f"/proc/sys/net/{family}/ip_nonlocal_bind").write_text("1")
    assert local_address_and_peers([other, second]) == (second, [other])
