"""Manual changes of a table: services that a reload keeps, and counters since they were zeroed."""

from relevo.model import Endpoint, PlaneTimeouts, Protocol, ServiceKey
from relevo.model.plane_state import Traffic
from relevo.model.service_table import (
    AddService,
    DeleteServer,
    DeleteService,
    ServerEntry,
    ServerState,
    ServiceEntry,
    ServiceState,
)
from relevo.node.balancer.table.ipvsadm_changes import ManualChanges

KEY = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))
OTHER = ServiceKey(Protocol.TCP, Endpoint("192.0.2.2", 80))
AT = Endpoint("10.0.0.1", 80)


def table(connections, size, key=KEY):
    traffic = Traffic(connections=connections, bytes_in=size)
    return [
        ServiceState(
            service=ServiceEntry(key=key),
            servers=(ServerState(server=ServerEntry(endpoint=AT), traffic=traffic),),
            traffic=traffic,
        )
    ]


def counters(states):
    return [(state.traffic.connections, state.servers[0].traffic.bytes_in) for state in states]


def test_manual_services_are_tracked_until_they_are_deleted():
    manual = ManualChanges()
    manual.record(AddService(ServiceEntry(key=KEY)), "")
    manual.record(AddService(ServiceEntry(key=OTHER)), "service already exists")
    assert manual.services == {KEY}
    manual.record(DeleteService(KEY), "")
    assert manual.services == set()


def test_counters_restart_at_0_after_zeroing():
    manual = ManualChanges()
    manual.zero(table(5, 1000), KEY)
    assert counters(manual.since_zero(table(7, 1500))) == [(2, 500)]
    assert counters(manual.since_zero(table(7, 1500, OTHER))) == [(7, 1500)]
    manual.zero(table(9, 2000, OTHER), None)
    assert counters(manual.since_zero(table(9, 2001, OTHER))) == [(0, 1)]


def test_removed_server_counts_from_0_and_never_below():
    manual = ManualChanges()
    manual.zero(table(5, 1000), None)
    assert counters(manual.since_zero(table(6, 10))) == [(1, 0)]
    manual.forget(DeleteServer(KEY, AT))
    assert counters(manual.since_zero(table(6, 10))) == [(1, 10)]
    manual.forget(DeleteService(KEY))
    assert counters(manual.since_zero(table(6, 10))) == [(6, 10)]


def test_removed_timeouts_revert_to_the_ipvs_defaults():
    assert PlaneTimeouts(0, 60, 0).replacing(PlaneTimeouts(7200, 0, 0), PlaneTimeouts(900, 120, 300)) == PlaneTimeouts(900, 60, 0)
