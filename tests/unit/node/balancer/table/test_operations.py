from hypothesis import given
from hypothesis import strategies as st

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.plane_state import Traffic
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    Desired,
    EditServer,
    EditService,
    ServerEntry,
    ServerState,
    ServiceEntry,
    ServiceState,
)
from relevo.node.balancer.table.operations import reconcile
from relevo.planes.user_space_table import ServiceTable
from tests.unit.planes.tables import KEY, OTHER, at, entry, name_of, server


def observed(*servers, key=KEY, **changes):
    states = tuple(ServerState(server=s, active=7, traffic=Traffic(connections=9)) for s in servers)
    return ServiceState(service=entry(key, **changes), servers=states, refused={"no_destination": 3})


def test_empty_tables_need_no_operations():
    assert reconcile([], []) == []


def test_equal_tables_give_no_operations_whatever_their_counters():
    assert reconcile([Desired(entry(), (server("A"), server("B", 3)))], [observed(server("A"), server("B", 3))]) == []


def test_server_order_is_ignored():
    assert reconcile([Desired(entry(), (server("B"), server("A")))], [observed(server("A"), server("B"))]) == []


def test_new_service_is_added_before_its_servers_in_declared_order():
    assert reconcile([Desired(entry(), (server("B"), server("A")))], []) == [
        AddService(entry()),
        AddServer(KEY, server("B")),
        AddServer(KEY, server("A")),
    ]


def test_fallback_flag_is_set_for_as_long_as_a_drained_server_has_weight_0():
    flags = {"scheduler_flags": ("sh-fallback",)}
    drain = reconcile([Desired(entry(**flags), (server("A", 0),))], [observed(server("A"))])
    ready = reconcile([Desired(entry(), (server("A"),))], [observed(server("A", 0), **flags)])
    assert list(map(type, drain + ready)) == [EditService, EditServer, EditServer, EditService]


def test_undesired_service_is_deleted_with_its_servers():
    assert reconcile([], [observed(server("A"), server("B"))]) == [DeleteService(KEY)]


def test_removals_of_services_come_first():
    assert reconcile([Desired(entry(OTHER))], [observed()]) == [DeleteService(KEY), AddService(entry(OTHER))]


def test_a_changed_service_is_edited_and_its_servers_stay():
    assert reconcile([Desired(entry(scheduler="wlc"), (server("A"),))], [observed(server("A"))]) == [
        EditService(entry(scheduler="wlc")),
    ]


def test_within_a_service_removals_come_before_additions_and_edits():
    wanted = Desired(entry(persistence_timeout_s=50), (server("C"), server("B", 5)))
    assert reconcile([wanted], [observed(server("A"), server("B"))]) == [
        EditService(entry(persistence_timeout_s=50)),
        DeleteServer(KEY, at("A")),
        AddServer(KEY, server("C")),
        EditServer(KEY, server("B", 5)),
    ]


WEIGHTS = st.integers(0, 3)
SERVERS = st.dictionaries(
    st.sampled_from("ABCDE"), st.tuples(WEIGHTS, st.sampled_from((0, 4)), st.sampled_from(Forwarding)), max_size=5
).map(
    lambda found: tuple(
        ServerEntry(endpoint=at(name), weight=w, upper_threshold=u, forwarding=f) for name, (w, u, f) in found.items()
    )
)
SERVICES = st.dictionaries(
    st.builds(
        ServiceKey, st.sampled_from([Protocol.TCP, Protocol.UDP]), st.builds(Endpoint, st.just("192.0.2.1"), st.integers(1, 3))
    ),
    st.tuples(st.sampled_from(("rr", "wlc", "sh")), st.sampled_from((0, 50)), SERVERS),
    max_size=4,
).map(
    lambda found: [
        Desired(ServiceEntry(key=key, scheduler=s, persistence_timeout_s=p), servers) for key, (s, p, servers) in found.items()
    ]
)


def contents(table):
    return {
        state.service.key: (state.service, {held.server.endpoint: held.server for held in state.servers})
        for state in table.observe()
    }


@given(SERVICES, SERVICES)
def test_the_operations_turn_any_table_into_the_desired_one(before, after):
    table = ServiceTable()
    for desired in (before, after):
        assert table.apply(reconcile(desired, table.observe())) == []
        assert contents(table) == {d.service.key: (d.service, {s.endpoint: s for s in d.servers}) for d in desired}
        assert reconcile(desired, table.observe()) == []


@given(SERVICES)
def test_new_table_lists_servers_newest_first(desired):
    table = ServiceTable()
    table.apply(reconcile(desired, []))
    for item in desired:
        held = [name_of(s.entry.endpoint) for s in table.services[item.service.key].servers]
        assert held[::-1] == [name_of(s.endpoint) for s in item.servers]


@given(SERVICES, SERVICES)
def test_servers_that_stay_are_not_removed_and_added_again(before, after):
    table = ServiceTable()
    table.apply(reconcile(before, []))
    held = {(key, s.entry.endpoint): s for key, service in table.services.items() for s in service.servers}
    table.apply(reconcile(after, table.observe()))
    for key, service in table.services.items():
        for present in service.servers:
            assert held.get((key, present.entry.endpoint), present) is present
