"""The rounds of the reconciler: operations, retained and ended servers, and reports."""

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident
from relevo.model import Endpoint, Forwarding, GlobalDefs, Protocol, Script, ServerMode, VrrpNotify
from relevo.model.plane_state import Traffic
from relevo.model.problem_kinds import IncidentKind
from relevo.model.server_states import Failure
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    ServerEntry,
    ServiceEntry,
    ServiceState,
)
from relevo.model.sysctls import EXPIRE_NODEST_CONN
from relevo.node.balancer.effects import ReconcileTable
from relevo.node.balancer.inputs import BalancerState, PlaneFailed, RestoredState
from relevo.node.balancer.table import operations
from relevo.node.vrrp.effects import InstanceHandover
from tests.unit.node.balancer.rounds import INSTANCE, KEY, Site, database, key_on, on_port
from tests.unit.node.balancer.scenario import VIP, at, server, service

NOTHING = frozenset()
WEB = service(server(1), server(2))
WITH_VRRP = {"vrrp_instances": (INSTANCE,)}
RESTORING = "the data plane's table was changed externally, restoring the configured state: "
KEEPING = "Keeping a table that was changed externally; the configured state would need: "


@pytest.fixture
def small_batches(monkeypatch):
    """Put the operations of each service into a batch of their own."""
    monkeypatch.setattr(operations, "BATCH_COST", 1)


def entry(number, **changes):
    return ServerEntry(endpoint=at(number), **changes)


def texts(outcome):
    return [report.text for report in outcome.round.reports]


# -- a round ------------------------------------------------------------------------------------------------------------


def test_first_round_fills_the_table_and_the_second_does_not_call_the_data_plane():
    site = Site(WEB, reconciles=False)
    first = site.reconcile()
    assert [type(operation) for operation in first.operations] == [AddService, AddServer, AddServer]
    assert first.round.has_changed
    assert first.round.is_complete
    assert first.reconciled.operations == tuple(first.operations)
    assert first.reconciled.observed == tuple(site.table.values())
    assert not first.reconciled.pending
    assert not first.reconciled.refused
    second = site.reconcile()
    assert second.batches == []
    assert not second.round.has_changed
    assert second.round.is_complete
    assert second.round.reports == []


def test_new_balancer_resets_the_retained_servers_of_its_predecessor_once():
    site = Site(reconciles=False)
    assert site.reconcile().batches == [([], NOTHING, {})]
    assert site.reconcile().batches == []


@pytest.mark.parametrize("shared", [False, True])
def test_failed_server_is_deleted_without_a_report(shared):
    outcome = Site(WEB, shared=shared).fail(1).reconcile()
    assert outcome.batches == [([DeleteServer(KEY, at(1))], NOTHING, {})]
    assert outcome.round.reports == []
    assert outcome.round.local_clients == {}


def test_interrupted_round_is_incomplete_and_the_next_one_continues(small_batches):
    site = Site(on_port(1, server(1)), on_port(2, server(1)), reconciles=False)
    first = site.reconcile(max_batches=1)
    assert not first.round.is_complete
    assert first.round.claims is None
    assert first.reconciled.pending == {key_on(1), key_on(2)}
    assert first.reconciled.operations == tuple(first.operations)
    assert list(site.table) == [key_on(1)]
    second = site.reconcile()
    assert second.round.is_complete
    assert second.round.claims == ()
    assert list(site.table) == [key_on(1), key_on(2)]


@pytest.mark.parametrize("shared", [False, True])
def test_changes_of_an_interrupted_round_are_not_external_ones(small_batches, shared):
    site = Site(on_port(1, server(1), server(2)), on_port(2, server(1), server(2)), shared=shared)
    assert len(site.fail(1).reconcile(max_batches=1).operations) == 1
    outcome = site.fail(2).reconcile()
    assert len(outcome.operations) == 3
    assert outcome.round.reports == []


def test_service_that_waits_for_its_first_checks_is_left_as_it_is():
    waiting = service(server(1), server(2, backup=True), wait_for_checks=True)
    site = Site(waiting, on_port(2, server(3)), reconciles=False)
    site.change(AddService(ServiceEntry(key=KEY)), AddServer(KEY, entry(9)))
    outcome = site.reconcile()
    assert {operations.key_of(operation) for operation in outcome.operations} == {key_on(2)}
    assert outcome.ended == set()
    outcome = site.probe().reconcile()
    assert site.servers() == [at(1)]
    assert outcome.ended == {at(2)}


def test_reconciliation_forgets_the_zeroed_counters_of_a_deleted_server():
    site = Site(WEB)
    state = site.table[KEY]
    busy = [replace(state, servers=tuple(replace(each, traffic=Traffic(connections=5)) for each in state.servers))]
    site.reconciler.manual.zero(busy, None)
    site.fail(1).reconcile()
    (shown,) = site.reconciler.manual.since_zero(busy)
    assert [each.traffic.connections for each in shown.servers] == [5, 0]


# -- rejections and capacity --------------------------------------------------------------------------------------------


def rejects_port(port):
    return lambda operation: operations.key_of(operation) == key_on(port)


def test_rejected_operation_is_repeated_by_the_next_reconciliation_only(small_batches):
    site = Site(on_port(1), on_port(2), on_port(3), reconciles=False)
    (rejected,) = site.reconcile(rejects=rejects_port(1), max_batches=1).operations
    assert site.reconciler.failing == {}
    second = site.reconcile()
    assert rejected not in second.operations
    assert second.round.is_complete
    assert second.reconciled.refused == ((rejected, "rejected"),)
    assert site.reconciler.failing == {key_on(1): "rejected"}
    assert site.reconcile().operations == [rejected]
    assert site.reconciler.failing == {}


def test_failure_of_the_data_plane_ends_a_reconciliation(small_batches):
    site = Site(on_port(1), on_port(2), reconciles=False)
    (rejected,) = site.reconcile(rejects=rejects_port(1), max_batches=1).operations
    site.feed(PlaneFailed("no response"))
    assert rejected in site.reconcile().operations


def test_rejected_change_of_a_shared_table_is_not_mistaken_for_an_external_one():
    site = Site(WEB).fail(1)
    site.reconcile(rejects=lambda _: True)
    assert site.reconcile().operations == [DeleteServer(KEY, at(1))]


def test_applied_change_is_not_repeated_after_another_program_has_undone_it():
    site = Site(WEB).fail(1)
    site.reconcile()
    assert site.change(AddServer(KEY, entry(1))).reconcile().operations == []


def test_oversized_service_fails_and_the_others_are_applied():
    site = Site(on_port(1), on_port(2), reconciles=False)
    outcome = site.reconcile(oversized={key_on(1): "too large"})
    assert list(site.table) == [key_on(2)]
    assert outcome.round.is_complete
    assert [reason for _, reason in outcome.reconciled.refused] == ["too large"]
    assert site.reconciler.failing == {key_on(1): "too large"}


@pytest.mark.parametrize(("is_resizing", "failing"), [(False, {KEY: "too large"}), (True, {})])
def test_oversized_service_without_operations_fails_unless_a_resize_is_running(is_resizing, failing):
    site = Site(WEB)
    assert site.reconcile(oversized={KEY: "too large"}, is_resizing=is_resizing).round.is_complete
    assert site.reconciler.failing == failing


def test_rejection_during_a_resize_is_retried_and_does_not_withhold_the_claims():
    site = Site(on_port(1), reconciles=False)
    outcome = site.reconcile(rejects=rejects_port(1), is_resizing=True)
    assert not outcome.round.is_complete
    assert outcome.round.claims == ()
    assert site.reconciler.failing == {}
    assert site.reconcile().operations == outcome.operations


def test_service_that_cannot_listen_is_failing():
    site = Site(WEB)
    site.table[KEY] = replace(site.table[KEY], listen_error="address in use")
    site.reconcile()
    assert site.reconciler.failing == {KEY: "address in use"}


# -- ownership ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("shared", "remaining"), [(True, [key_on(9)]), (False, [])])
def test_foreign_service_stays_only_in_a_shared_table(shared, remaining):
    site = Site(WEB, shared=shared).change(AddService(ServiceEntry(key=key_on(9))))
    assert site.reconciler.unmanaged(site.table, shared=shared) == remaining
    site.configure().reconcile()
    assert list(site.table) == remaining


def test_no_service_is_unmanaged_before_the_first_round():
    assert Site(WEB, reconciles=False).reconciler.unmanaged([KEY, key_on(9)], shared=True) == []


def test_manual_service_is_unmanaged_until_it_is_configured():
    site = Site(shared=False)
    site.reconciler.manual.record(AddService(ServiceEntry(key=KEY)), "")
    assert site.reconciler.unmanaged([KEY, key_on(9)], shared=False) == [KEY]
    assert site.configure(WEB).reconciler.unmanaged([KEY], shared=False) == []


def test_copy_owns_the_same_services_but_does_not_change_the_ownership():
    site = Site(WEB)
    site.reconciler.manual.services.add(key_on(8))
    table = [
        site.table[KEY],
        ServiceState(service=ServiceEntry(key=key_on(9))),
        ServiceState(service=ServiceEntry(key=key_on(8))),
    ]
    clone = site.reconciler.copy(Site(on_port(9)).balancer.services)
    assert DeleteService(KEY) in clone.differences(table, shared=True)
    assert DeleteService(key_on(8)) not in clone.differences(table, shared=False)
    assert site.reconciler.unmanaged([key_on(9)], shared=True) == [key_on(9)]


def test_lvs_flush_deletes_only_the_services_that_exist_at_the_start():
    site = Site(global_defs=GlobalDefs(lvs_flush=True), reconciles=False)
    assert site.change(AddService(ServiceEntry(key=key_on(8)))).reconcile().operations == [DeleteService(key_on(8))]
    assert site.change(AddService(ServiceEntry(key=key_on(9)))).reconcile().operations == []


# -- external changes ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("change", "step"),
    [
        (EditServer(KEY, entry(1, weight=0)), "edit server"),
        (DeleteServer(KEY, at(1)), "add server"),
        (AddServer(KEY, entry(9)), "delete server"),
        (EditService(ServiceEntry(key=KEY, scheduler="sh")), "edit service"),
    ],
)
@pytest.mark.parametrize("shared", [False, True])
def test_external_change_is_reported_once_and_undone_unless_the_table_is_shared(change, step, shared):
    site = Site(WEB, shared=shared).change(change)
    outcome = site.reconcile()
    (report,) = outcome.round.reports
    assert len(outcome.round.differences) == 1
    if shared:
        assert type(report) is Log
        assert report.text.startswith(KEEPING + step)
        assert outcome.operations == []
    else:
        assert report == Incident(report.text, kind=IncidentKind.RESTORED)
        assert report.text.startswith(RESTORING + step)
        assert outcome.operations == outcome.round.differences
    assert site.reconcile().round.reports == []


def test_own_change_of_a_shared_table_affects_only_its_entry():
    site = Site(WEB).change(EditServer(KEY, entry(2, weight=0)), EditService(ServiceEntry(key=KEY, scheduler="sh")))
    outcome = site.fail(1).reconcile()
    assert outcome.operations == [DeleteServer(KEY, at(1))]
    assert [text.startswith(KEEPING) for text in texts(outcome)] == [True]
    outcome = site.configure(replace(WEB, scheduler="lc")).reconcile()
    assert [type(operation) for operation in outcome.operations] == [EditService]


def test_drift_is_reported_only_for_the_changed_service():
    site = Site(WEB, on_port(2, server(3)), shared=False).change(DeleteServer(key_on(2), at(3)))
    (text,) = texts(site.fail(1).reconcile())
    assert "10.0.0.3" in text
    assert "10.0.0.1" not in text


@pytest.mark.parametrize(("count", "last"), [(3, "add server"), (4, "and 1 more"), (5, "and 2 more")])
def test_report_lists_three_operations(count, last):
    site = Site(service(*map(server, range(1, 6))), shared=False)
    (text,) = texts(site.change(*(DeleteServer(KEY, at(number + 1)) for number in range(count))).reconcile())
    steps = text.removeprefix(RESTORING).split("; ")
    assert len(steps) == min(count, 4)
    assert steps[-1].startswith(last)


def test_table_is_not_compared_with_its_state_before_a_failure():
    site = Site(WEB, shared=False).change(DeleteServer(KEY, at(1)))
    site.feed(PlaneFailed("no response"))
    outcome = site.reconcile()
    assert len(outcome.operations) == 1
    assert outcome.round.reports == []


def test_second_server_of_a_single_writer_service_is_removed_and_ended():
    site = Site(service(server(1), single_writer=True))
    site.probe().reconcile()
    outcome = site.change(AddServer(KEY, entry(9))).reconcile()
    assert outcome.operations == [DeleteServer(KEY, at(9))]
    assert outcome.ended == {at(9)}
    assert [text.startswith(RESTORING) for text in texts(outcome)] == [True]


def test_former_writer_leaves_before_any_other_operation_and_the_claim_follows():
    writers = service(server(1), server(2), single_writer=True)
    site = Site(on_port(1), writers)
    site.fail(2).reconcile()
    outcome = site.configure(on_port(1), on_port(2), writers).fail(1).reconcile()
    assert outcome.operations[0] == DeleteServer(KEY, at(1))
    assert site.servers() == [at(2)]
    assert outcome.round.claims == site.balancer.services.claims() != ()


# -- services that another program deletes --------------------------------------------------------------------------------


def backup_without_service(**changes):
    site = Site(WEB, state=BalancerState(local=NOTHING), **WITH_VRRP | changes)
    site.change(DeleteService(KEY)).reconcile()
    assert site.table == {}
    return site


def test_deleted_service_is_restored_and_reported_without_vrrp():
    site = Site(WEB)
    (text,) = texts(site.change(DeleteService(KEY)).reconcile())
    assert text.startswith(RESTORING + "add service")
    assert site.servers() == [at(1), at(2)]


def test_backup_restores_a_deleted_service_when_it_becomes_master():
    site = Site(WEB, state=BalancerState(local=NOTHING), **WITH_VRRP)
    outcome = site.change(DeleteService(KEY)).reconcile()
    assert texts(outcome) == [
        f"Another program has deleted services from IPVS ({KEY}): this node restores them when it becomes master"
    ]
    assert outcome.reconciled.refused == ()
    assert site.reconcile().round.reports == []
    outcome = site.set_master(True).reconcile()
    assert texts(outcome) == [f"Restoring the services that another program had deleted from IPVS ({KEY})"]
    assert site.servers() == [at(1), at(2)]


def test_backup_restores_a_deleted_service_at_once_in_a_table_of_its_own():
    site = Site(WEB, state=BalancerState(local=NOTHING), shared=False, **WITH_VRRP)
    site.change(DeleteService(KEY)).reconcile()
    assert list(site.table) == [KEY]


def test_service_that_a_script_restores_on_a_backup_gets_the_changes_that_it_has_missed():
    site = Site(WEB, state=BalancerState(local=NOTHING), **WITH_VRRP)
    saved = dict(site.table)
    site.change(DeleteService(KEY)).fail(1).reconcile()
    site.reconcile()
    site.table = saved
    assert site.reconcile().operations == [DeleteServer(KEY, at(1))]


def test_service_that_a_reload_adds_again_is_new():
    site = backup_without_service()
    site.configure(**WITH_VRRP).reconcile()
    site.configure(WEB, **WITH_VRRP).reconcile()
    assert list(site.table) == [KEY]


def test_notify_scripts_have_two_seconds_to_restore_the_services():
    instance = replace(INSTANCE, notify=VrrpNotify(master=Script(("restore",))))
    site = backup_without_service(vrrp_instances=(instance,))
    site.now = 10.0
    assert site.set_master(True).reconcile().operations == []
    assert site.reconciler.deadline() == 12.0
    assert site.reconciler.expire(11.9) == []
    assert site.reconcile().operations == []
    assert ReconcileTable() in site.balancer.expire(12.0)
    assert site.reconciler.deadline() is None
    site.reconcile()
    assert list(site.table) == [KEY]


def test_takeover_without_deleted_services_or_a_repeated_vip_starts_no_timer():
    instance = replace(INSTANCE, notify=VrrpNotify(master=Script(("restore",))))
    site = Site(WEB, state=BalancerState(local=NOTHING), vrrp_instances=(instance,))
    assert site.set_master(True).reconciler.deadline() is None
    site.feed(InstanceHandover("V", "BACKUP", 100))
    site.change(DeleteService(KEY)).reconcile()
    assert site.set_master(True).reconciler.deadline() is None


@pytest.mark.parametrize("is_aborted", [False, True])
def test_service_that_is_deleted_during_a_planned_failover_returns_with_the_vip(is_aborted):
    site = Site(WEB, **WITH_VRRP).set_master(True)
    site.feed(InstanceHandover("V", "BACKUP", 100))
    site.feed(InstanceHandover("other", "MASTER", 100))
    assert site.change(DeleteService(KEY)).reconcile().operations == []
    if is_aborted:
        site.feed(InstanceHandover("V", "MASTER", 100))
    else:
        site.set_master(False).set_master(True)
    site.reconcile()
    assert list(site.table) == [KEY]


def test_with_extensions_off_a_deleted_service_is_reported_as_rejected():
    site = Site(WEB, global_defs=GlobalDefs(extensions=False))
    outcome = site.change(DeleteService(KEY)).reconcile()
    (text,) = texts(outcome)
    assert text.endswith(f"({KEY}): they stay absent (extensions off)")
    assert outcome.reconciled.refused == (
        (AddService(ServiceEntry(key=KEY)), "another program has deleted it, and extensions is off: restart Relevo"),
    )


@pytest.mark.parametrize(
    ("is_replacement", "local", "extensions", "is_added"),
    [(False, [], True, True), (True, [], True, False), (True, [VIP.address], True, True), (True, [], False, True)],
)
def test_only_a_replacement_on_a_backup_assumes_that_a_missing_service_was_deleted(is_replacement, local, extensions, is_added):
    state = BalancerState(local=frozenset(local), restored=RestoredState((), NOTHING) if is_replacement else None)
    site = Site(WEB, state=state, global_defs=GlobalDefs(extensions=extensions), **WITH_VRRP)
    assert (KEY in site.table) is is_added


def test_reload_of_a_replacement_adds_a_new_service_on_a_backup():
    site = Site(WEB, state=BalancerState(local=NOTHING, restored=RestoredState((), NOTHING)), **WITH_VRRP)
    site.configure(WEB, on_port(2), **WITH_VRRP).reconcile()
    assert list(site.table) == [key_on(2)]


# -- retained and ended servers -----------------------------------------------------------------------------------------


def test_unresponsive_database_is_retained_until_the_link_has_worked_and_then_ends():
    site = Site(service(database(1), database(2)))
    outcome = site.fail(1, failure=Failure.TIMEOUT).reconcile()
    assert outcome.batches == [([DeleteServer(KEY, at(1))], {(KEY, at(1))}, {})]
    assert site.reconcile().batches == []
    (batch,) = site.fail(1, failure=Failure.TIMEOUT).reconcile().batches
    assert batch.operations == []
    assert batch.retained == NOTHING
    assert list(batch.ended) == [(KEY, at(1))]
    assert site.reconcile().batches == []


def test_end_of_a_retention_reaches_the_data_plane_without_an_operation():
    site = Site(WEB)
    site.fail(1, failure=Failure.TIMEOUT).reconcile()
    assert site.fail(1, failure=Failure.TIMEOUT).reconcile().batches == [([], NOTHING, {})]


@pytest.mark.parametrize(
    ("is_configured", "is_supported", "is_retained"), [(True, True, False), (True, False, True), (False, True, True)]
)
def test_expire_nodest_conn_retains_no_server(is_configured, is_supported, is_retained):
    site = Site(WEB, global_defs=GlobalDefs(lvs_sysctls=(EXPIRE_NODEST_CONN,) if is_configured else ()))
    sysctls = frozenset([EXPIRE_NODEST_CONN.name] if is_supported else [])
    (batch,) = site.fail(1, failure=Failure.TIMEOUT).reconcile(sysctls=sysctls).batches
    assert bool(batch.retained) is is_retained


def test_server_that_returns_in_a_later_batch_stays_retained_until_then(small_batches):
    site = Site(on_port(1, server(1), server(2)), on_port(2, server(1), server(2)))
    site.fail(1, failure=Failure.TIMEOUT).reconcile()
    first, last = site.probe().reconcile().batches
    assert first.retained == {(key_on(1), at(1)), (key_on(2), at(1))}
    assert last.retained == NOTHING


def test_each_server_ends_with_the_batch_that_deletes_it(small_batches):
    site = Site(on_port(1, database(1), server(2)), on_port(2, database(1), server(2))).fail(1)
    assert [list(batch.ended) for batch in site.reconcile(max_batches=1).batches] == [[(key_on(1), at(1))]]
    assert [list(batch.ended) for batch in site.reconcile().batches] == [[(key_on(2), at(1))]]
    assert site.reconcile().batches == []


def test_formerly_retained_server_ends_in_the_last_batch_even_after_an_interruption(small_batches):
    databases = service(database(1), database(2))
    site = Site(databases)
    site.fail(1, failure=Failure.TIMEOUT).reconcile()
    site.fail(1, failure=Failure.TIMEOUT).configure(databases, on_port(1), on_port(2), on_port(3))
    assert site.reconcile(max_batches=1).ended == set()
    assert [list(batch.ended) for batch in site.reconcile().batches] == [[], [(KEY, at(1))]]


def test_server_that_is_already_removed_ends_once_when_it_enters_maintenance():
    site = Site(WEB)
    assert site.fail(1).reconcile().ended == set()
    outcome = site.override(1).reconcile()
    assert outcome.operations == []
    assert outcome.ended == {at(1)}
    assert site.reconcile().batches == []


def test_server_ends_again_after_it_has_returned():
    site = Site(service(database(1, forwarding=Forwarding.DR), server(2)))
    for _ in range(2):
        (batch,) = site.fail(1).reconcile().batches
        assert batch.ended == {(KEY, at(1)): entry(1, forwarding=Forwarding.DR)}
        assert site.probe().reconcile().ended == set()


@pytest.mark.parametrize(
    "kept", [service(server(1, inhibit_on_failure=True), server(2)), service(server(1), server(2), protocol=Protocol.UDP)]
)
def test_server_with_weight_0_or_with_udp_does_not_end(kept):
    outcome = Site(kept).override(1).reconcile()
    assert len(outcome.operations) == 1
    assert outcome.ended == set()


def test_server_of_a_firewall_mark_service_ends_whatever_its_protocol():
    site = Site(service(server(1), server(2), mark=7, protocol=Protocol.UDP))
    assert site.override(1).reconcile().ended == {at(1)}


def test_server_without_a_port_ends_with_that_of_its_service():
    site = Site(service(replace(database(1), endpoint=Endpoint(at(1).address)), server(2)))
    site.probe(lambda key: Result(None if key.server.port else Failure.CONNECTION_REFUSED))
    assert site.reconcile().ended == {at(1)}


def test_database_that_the_sorry_server_replaces_does_not_end():
    site = Site(service(database(1), database(2), quorum=2, sorry_server=at(9)))
    assert site.fail(1).reconcile().ended == {at(1)}
    assert site.servers() == [at(9)]


def test_drained_server_does_not_end():
    assert Site(service(database(1), server(2, backup=True))).override(1, ServerMode.DRAIN).reconcile().ended == set()


def test_server_whose_entry_another_program_keeps_does_not_end():
    site = Site(WEB)
    site.fail(1).reconcile()
    outcome = site.change(AddServer(KEY, entry(1))).override(1).reconcile()
    assert outcome.batches == []
    assert outcome.round.ending == {}


@pytest.mark.parametrize("shared", [False, True])
def test_backup_ends_only_its_own_clients_and_the_others_after_a_takeover(shared):
    site = Site(WEB, state=BalancerState(local=NOTHING), shared=shared, **WITH_VRRP)
    outcome = site.override(1).reconcile()
    assert outcome.ended == set()
    assert list(outcome.round.local_clients) == ([(KEY, at(1))] if shared else [])
    assert site.reconcile().round.local_clients == {}
    outcome = site.set_master(True).reconcile()
    assert outcome.ended == {at(1)}
    assert outcome.round.local_clients == {}


def test_backup_keeps_the_own_clients_of_a_retained_server():
    site = Site(service(database(1), database(2)), state=BalancerState(local=NOTHING), **WITH_VRRP)
    assert site.fail(1, failure=Failure.TIMEOUT).reconcile().round.local_clients == {}
    assert list(site.fail(1, failure=Failure.TIMEOUT).reconcile().round.local_clients) == [(KEY, at(1))]


def test_backup_ends_its_own_clients_only_after_the_deletion(small_batches):
    services = (on_port(port, database(1), server(2)) for port in (1, 2))
    site = Site(*services, state=BalancerState(local=NOTHING), **WITH_VRRP).fail(1)
    assert list(site.reconcile(max_batches=1).round.local_clients) == [(key_on(1), at(1))]
