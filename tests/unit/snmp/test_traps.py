"""The traps for sequences of events. ``tests/interop/test_snmp_vs_keepalived.py`` compares their variables with keepalived's."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from relevo.fsm.events import QuorumChanged, ServerChanged
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import BalancerSnapshot, DroppedSnapshot
from relevo.node.vrrp.effects import InstanceChanged
from relevo.snmp.mibs.keepalived_checker import SERVICES
from relevo.snmp.mibs.rfc_vrrp import RFC2787, RFC6527
from relevo.snmp.traps import AdvertsSampled, Event, TrapBuilder
from relevo.wire.agentx import Oid, Value
from tests.unit.snmp.sample_node import FILE, FIRST, SECOND, SERVICE, SampleNode, balancer_snapshot, compiled, vrrp_snapshot

SERVERS_UP = (*SERVICES.oid, 21)


def server_changed(server: str, up: bool) -> ServerChanged:
    return ServerChanged(SERVICE, server, up, True, "TCP_CHECK", None)


def instance_changed(state: str) -> InstanceChanged:
    return InstanceChanged("VI_1", state, 100, Reason(ReasonKind.STARTED))


def traps(builder: TrapBuilder, *events: Event) -> list[dict[Oid, Value]]:
    return [{variable.name: variable.value for variable in trap} for event in events for trap in builder.traps(event)]


def values(builder: TrapBuilder, *events: Event) -> list[list[Value]]:
    return [list(trap.values()) for trap in traps(builder, *events)]


def test_server_traps_count_the_servers_at_the_time_of_each_event() -> None:
    node = SampleNode()
    node.next_balancer = balancer_snapshot((False, True))  # the snapshot already includes all three events
    events = [server_changed(FIRST, False), server_changed(SECOND, False), server_changed(SECOND, True)]
    builder = TrapBuilder(node)
    asyncio.run(node.balancer.refresh())
    builder.load_server_states(events)
    assert [trap[SERVERS_UP] for trap in traps(builder, *events)] == [1, 0, 1]


def test_unknown_number_of_live_servers_is_omitted() -> None:
    (trap,) = traps(TrapBuilder(SampleNode()), server_changed(FIRST, False))
    assert SERVERS_UP not in trap


def test_state_that_a_restarted_worker_repeats_causes_no_trap() -> None:
    events = (instance_changed("BACKUP"), QuorumChanged(SERVICE, True, 2))
    assert len(traps(TrapBuilder(SampleNode()), *events, *events)) == 2


def test_objects_that_a_reload_removes_still_send_their_last_traps() -> None:
    node = SampleNode()
    builder = TrapBuilder(node)
    node.configuration = compiled(FILE.partition("vrrp_instance")[0])
    builder.configure()
    deleted, quorum_lost = values(builder, instance_changed("DELETED"), QuorumChanged(SERVICE, False, 0))
    assert deleted[1:3] == ["VI_1", 3]  # FAULT, because the instance has no notify_deleted
    assert bytes([192, 0, 2, 80]) in quorum_lost


def test_disabled_mib_sends_no_traps() -> None:
    builder = TrapBuilder(SampleNode(FILE.replace("enable_snmp_vrrp", "").replace("enable_snmp_checker", "")))
    assert traps(builder, instance_changed("BACKUP"), server_changed(FIRST, False)) == []


def test_dropped_adverts_cause_one_trap_for_each_sample_and_kind() -> None:
    node = SampleNode()
    builder, sampled = TrapBuilder(node), []
    for refused in ({"authentication": 500}, {"authentication": 500}, {"authentication": 500, "ttl": 1}):
        node.next_vrrp = vrrp_snapshot(refused=refused, dropped=DroppedSnapshot("192.0.2.66", "", 0.0))
        asyncio.run(node.vrrp.refresh())
        builder.load_vrrp_snapshot()
        sampled.append(values(builder, AdvertsSampled()))
    assert sampled == [[[(*RFC2787, 0, 2), bytes([192, 0, 2, 66]), 3]], [], [[(*RFC6527, 0, 2), 1]]]


def test_servers_of_a_port_range_are_counted() -> None:
    text = FILE.replace("virtual_server 192.0.2.80 80", "virtual_server_group G {\n192.0.2.80 80-90\n}\nvirtual_server group G")
    node, (service,) = SampleNode(text.replace(" 80 {", " {")), balancer_snapshot().services
    servers = tuple(replace(server, port=0) for server in service.servers)
    node.next_balancer = BalancerSnapshot(
        services=(replace(service, name="[G]:0", group="G", first_port=80, last_port=90, servers=servers),)
    )
    event, builder = ServerChanged("[G]:0", "[10.0.0.1]:tcp:0", False, True, "TCP_CHECK", None), TrapBuilder(node)
    asyncio.run(node.balancer.refresh())
    builder.load_server_states([event])
    assert [trap[SERVERS_UP] for trap in traps(builder, event)] == [1]
