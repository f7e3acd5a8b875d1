"""Per-source limits on the rate of new connections and on the number of open connections."""

from __future__ import annotations

import asyncio
import random

import pytest
from scapy.packet import Packet

from relevo.model import FloodProtectionSettings, Protocol
from relevo.model.access_lists import AccessChange
from relevo.model.plane_state import LimitedSource
from relevo.model.service_table import EditService, ServiceEntry
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import SettingFlag, packed
from tests.ebpf.packets import CLIENT, REDIRECT, SERVER, SHOT, XDP_DROP, XDP_PASS, Director, datagram, families, syn
from tests.ebpf.port_range_services import configure, ports, send, service

ANOTHER = {4: "10.7.9.9", 6: "fd00:7:0:1::2"}


def open_connections(director: Director, ports: range, family: int = 4, **fields: str) -> int:
    """Try to open a connection from each port, and return how many succeed."""
    return sum(director.run(syn(family, port, **fields))[0] == REDIRECT for port in ports)


@families
@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
def test_source_is_limited_to_its_burst_without_affecting_others(director: Director, family: int, protocol: Protocol) -> None:
    key = director.serve(family, protocol, flood_protection=FloodProtectionSettings(src_conn_rate=3, src_conn_burst=5))

    def first(port: int, client: str = "") -> Packet:
        return (syn if protocol is Protocol.TCP else datagram)(family, port, client=client)

    verdicts = [director.run(first(1000 + number))[0] for number in range(7)]
    assert verdicts == [REDIRECT] * 5 + [SHOT] * 2
    assert director.tc(first(2000)).reasons == {Reason.DROP_SOURCE_RATE: 1}
    assert director.run(first(1000))[0] == REDIRECT  # an open connection is not affected
    assert director.run(first(1000, ANOTHER[family]))[0] == REDIRECT
    state = director.flood_protection(key)
    client = "10.7.0.2" if family == 4 else "fd00:7::/64"
    assert (state.refused, state.limited_sources) == (3, (LimitedSource(source=client, refused=3),))
    assert state.refused_at == director.flood_protection(key).refused_at


def test_xdp_and_tc_take_one_token_for_a_connection(director: Director) -> None:
    director.serve(flood_protection=FloodProtectionSettings(src_conn_rate=3, src_conn_burst=4))
    for port in range(1000, 1004):
        assert director.xdp(syn(port=port)).verdict == XDP_PASS  # XDP opens the connection, and TC resolves the route
        assert director.run(syn(port=port))[0] == REDIRECT
    refused = director.xdp(syn(port=1004))
    assert (refused.verdict, refused.reasons) == (XDP_DROP, {Reason.DROP_SOURCE_RATE: 1})


def test_tokens_are_refilled_over_time(director: Director) -> None:
    director.serve(flood_protection=FloodProtectionSettings(src_conn_rate=2, src_conn_burst=4))
    assert open_connections(director, range(1000, 1010)) == 4
    key, value = next(iter(director.instance.maps["sources"].batches(16)))
    refilled = int.from_bytes(value[8:12], "little")
    earlier = (refilled - 3 * director.settings.hz // 2) & 0xFFFFFFFF  # a second and a half
    director.instance.maps["sources"].update(key, value[:8] + earlier.to_bytes(4, "little") + value[12:])
    assert open_connections(director, range(2000, 2010)) == 3


def test_open_connection_limit_follows_the_table(director: Director) -> None:
    director.serve(flood_protection=FloodProtectionSettings(src_conn_cur=4))
    director.instance.sweep()
    assert open_connections(director, range(1000, 1010)) == 4
    assert director.tc(syn(port=1500)).reasons == {Reason.DROP_SOURCE_OPEN: 1}
    assert open_connections(director, range(1000, 1010), client=ANOTHER[4]) == 4
    ours = [
        (position, entry.client_port) for position, entry in director.entries() if bytes(entry.client.bytes) == packed(CLIENT[4])
    ]
    for position, port in ours[:2]:
        assert director.instance.delete(position, port)
    assert open_connections(director, range(2000, 2010)) == 0
    director.instance.sweep()
    assert open_connections(director, range(2000, 2010)) == 2


@pytest.mark.parametrize("end", ["FA", "RA"])
def test_sequential_connections_stay_below_the_limit(director: Director, end: str) -> None:
    director.serve(flood_protection=FloodProtectionSettings(src_conn_cur=2))
    director.instance.sweep()
    for port in range(1000, 1050):
        for flags in ("S", "A", end):
            assert director.run(syn(port=port, flags=flags))[0] == REDIRECT
    assert len(director.connections()) == 50


def test_connections_closed_before_a_sweep_are_not_subtracted_from_its_count(director: Director) -> None:
    director.serve(flood_protection=FloodProtectionSettings(src_conn_cur=3))
    director.instance.sweep()
    for port in range(1000, 1020):
        director.run_segments("S", "A", "RA", port=port)
    for _ in range(2):
        director.instance.sweep()
        assert open_connections(director, range(2000, 2010)) == 3
        for position, entry in director.entries():
            director.instance.delete(position, entry.client_port)


def test_one_packet_datagrams_do_not_count_as_open_connections(director: Director) -> None:
    director.serve(4, Protocol.UDP, flood_protection=FloodProtectionSettings(src_conn_cur=2), one_packet=True)
    director.instance.sweep()
    assert [director.run(datagram(port=port))[0] for port in range(1000, 1009)] == [REDIRECT] * 9


def test_open_count_matches_the_table_in_random_scenarios(director: Director) -> None:
    rng = random.Random(11)
    director.serve(flood_protection=FloodProtectionSettings(src_conn_cur=1000, src_prefix_v4=24))
    for _ in range(30):
        for _ in range(rng.randrange(20)):
            director.run(syn(port=rng.randrange(1000, 1100), client=f"10.7.0.{rng.randrange(2, 9)}"))
        for position, entry in director.entries():
            if rng.random() < 0.3:
                director.instance.delete(position, entry.client_port)
        director.instance.sweep()
        open_now = len(director.connections())
        value = next(iter(director.instance.maps["sources"].batches(16)))[1]
        done = director.instance.sweep_progress.done
        share = value[16 + 16 * (done & 1) :][:16]
        assert (int.from_bytes(share[:4], "little"), int.from_bytes(share[4:8], "little")) == (done, open_now)


def test_open_connection_limit_is_suspended_without_sweeps(director: Director) -> None:
    """While the daemon is not running, a source's count must not grow indefinitely."""
    director.serve(flood_protection=FloodProtectionSettings(src_conn_cur=2))
    director.instance.sweep()
    assert open_connections(director, range(1000, 1005)) == 2
    director.instance.sweep_progress.at = (director.instance.sweep_progress.at - 31 * director.settings.hz) & 0xFFFFFFFF
    assert open_connections(director, range(2000, 2005)) == 5


def test_prefix_can_be_one_source_and_allowed_clients_are_unlimited(director: Director) -> None:
    director.serve(flood_protection=FloodProtectionSettings(src_conn_rate=1, src_conn_burst=3, src_prefix_v4=16))
    assert sum(open_connections(director, range(1000, 1001), client=f"10.7.0.{last}") for last in range(2, 12)) == 3
    asyncio.run(director.plane.change_access(AccessChange(allow=("10.7.0.99",)), 0))
    assert open_connections(director, range(1000, 1010), client="10.7.0.99") == 10


def test_segments_that_open_nothing_take_no_tokens(director: Director) -> None:
    director.serve(flood_protection=FloodProtectionSettings(src_conn_rate=1, src_conn_burst=2))
    for flags in ("A", "R", "FA"):
        assert director.tc(syn(flags=flags)).reasons == {Reason.PASS_NO_CONNECTION: 1}
    assert open_connections(director, range(1000, 1005)) == 2


def test_limit_can_change_1000_times_and_applies_immediately(director: Director) -> None:
    key = director.serve(flood_protection=FloodProtectionSettings(src_conn_cur=1))
    director.instance.sweep()
    assert open_connections(director, range(1000, 1003)) == 1
    for limit in range(2, 1002):
        director.apply(EditService(ServiceEntry(key=key, flood_protection=FloodProtectionSettings(src_conn_cur=limit))))
    director.apply(EditService(ServiceEntry(key=key, flood_protection=FloodProtectionSettings(src_conn_cur=3))))
    assert open_connections(director, range(2000, 2010)) == 2
    director.apply(EditService(ServiceEntry(key=key)))
    assert open_connections(director, range(3000, 3010)) == 10
    assert not director.settings.flags & SettingFlag.LIMITS


def test_limit_applies_to_all_ports_of_a_range_together(director: Director) -> None:
    configure(
        director,
        service(ports(5000, 5999), SERVER[4], flood_protection=FloodProtectionSettings(src_conn_rate=1, src_conn_burst=3)),
    )
    assert [send(director, port) is not None for port in range(5000, 5005)] == [True] * 3 + [False] * 2
