"""The balancer's effects after health checks, reloads and changes of the data plane's table."""

import msgspec
import pytest

from relevo.fsm.check import Result, Weight
from relevo.fsm.events import Log, QuorumChanged, ServerChanged
from relevo.fsm.pool import CheckUpdate, State
from relevo.fsm.reporting import ClearProblem, ProblemLog, RaiseProblem
from relevo.model import (
    Endpoint,
    Forwarding,
    GlobalDefs,
    PlaneTimeouts,
    Protocol,
    Script,
    ServerMode,
    ServerOverride,
    SyncDaemon,
    Sysctl,
    TcpCheck,
    Tracked,
    TrackerKind,
    Tunnel,
    TunnelKind,
    VirtualAddress,
    VirtualServer,
    VrrpInstance,
)
from relevo.model.checks import AgentCheck, BfdCheck, FileCheck, MiscCheck
from relevo.model.extensions import Extension
from relevo.model.plane_state import SyncRole
from relevo.model.problem_kinds import Kind
from relevo.model.reload import CheckName, StepAction
from relevo.model.server_states import Failure
from relevo.model.service_table import AddServer, AddService, DeleteService, ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.model.sysctls import EXPIRE_QUIESCENT
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.effects import CancelProbe, ReconcileTable, ServerFound, ServiceFound, StartProbe
from relevo.node.balancer.inputs import (
    CheckKey,
    MasterInstances,
    PlaneFailed,
    ProbeFinished,
    RestoredState,
    TableReconciled,
    UseConfiguration,
    UseOverrides,
)
from relevo.node.balancer.service_pools import Services
from relevo.node.vrrp.effects import LocalAddresses
from relevo.node.vrrp.inputs import Observation, PlaneReady
from relevo.reload.steps.balancer import dry_run_balancer
from tests.sim.service_host import ServiceHost
from tests.unit.node.balancer.scenario import NAME, TIMING, Scenario, at, configuration_of, http, server, service, tcp
from tests.unit.reasons import because


def configure(balancer, *services, now=0.0, **changes):
    balancer.receive(UseConfiguration(configuration_of(*services, **changes)), now)


def configured(*services, **changes):
    """Return a balancer that started with these services at 0 s, and whose random delays are 0."""
    balancer = Balancer(lambda: 0.0)
    configure(balancer, *services, **changes)
    return balancer


def event(number, up, check, reason, *, transition=True):
    return ServerChanged(NAME, f"[10.0.0.{number}]:tcp:80", up, transition, check, because(reason))


# -- checks -----------------------------------------------------------------------------------------------------------


def test_failed_server_is_removed_with_keepalived_log_lines():
    scenario = Scenario(service(server(1), server(2))).wait(2.0)
    scenario.effects.clear()
    scenario.dead = {at(1)}
    scenario.wait(10.0)
    assert scenario.texts() == [
        "TCP_CHECK on service [10.0.0.1]:tcp:80 failed (connection refused), retrying.",
        "TCP connection to [10.0.0.1]:tcp:80 failed (connection refused).",
        f"Check on service [10.0.0.1]:tcp:80 for VS {NAME} failed after 1 retry.",
        f"Removing service [10.0.0.1]:tcp:80 from VS {NAME}",
    ]
    assert scenario.events() == [event(1, False, "TCP_CHECK", "connection refused")]
    assert scenario.table() == {at(2): 1}


def test_recovered_server_is_added_and_restores_quorum():
    scenario = Scenario(service(server(1, http(1))), dead=[at(1)]).wait(2.0)
    assert scenario.table() == {}
    scenario.effects.clear()
    scenario.dead = set()
    scenario.wait(6.0)
    assert scenario.texts() == [
        "HTTP_GET to [10.0.0.1]:tcp:80 success.",
        f"Adding service [10.0.0.1]:tcp:80 to VS {NAME}",
        f"Gained quorum 1+0=1 <= 1 for VS {NAME}",
    ]
    assert scenario.events()[-1] == QuorumChanged(NAME, True, 1)


def test_second_failing_check_is_an_event_without_a_transition():
    scenario = Scenario(service(server(1, tcp(1), http(1)), server(2)), dead=[at(1)]).wait(2.0)
    changes = [each for each in scenario.events() if isinstance(each, ServerChanged)]
    assert [(e.transition, e.check) for e in changes] == [(True, "TCP_CHECK"), (False, "HTTP_GET")]


def test_first_checks_are_spread_by_the_warm_up():
    balancer = Balancer(lambda: 0.5)
    configure(balancer, service(server(1, tcp(1, warmup_s=4.0))))
    assert balancer.deadline() == 3.0
    assert balancer.expire(2.9) == []
    [probe] = balancer.expire(3.0)
    assert isinstance(probe, StartProbe)
    assert balancer.deadline() is None, "no second probe starts while one is running"


@pytest.mark.parametrize(("delay_loop_s", "together_at"), [(0.5, 0.505), (5.0, 1.02)])
def test_checks_due_in_the_same_slot_start_together(delay_loop_s, together_at):
    draws = iter((0.001, 0.002, 0.004))
    balancer = Balancer(lambda: next(draws))
    servers = (server(number, tcp(number, delay_loop_s=delay_loop_s, warmup_s=1.0)) for number in (1, 2, 3))
    configure(balancer, service(*servers))
    assert balancer.deadline() == together_at
    assert len(balancer.expire(together_at)) == 3


def test_the_result_of_a_cancelled_probe_is_ignored():
    balancer = configured(service(server(1)))
    [probe] = balancer.expire(1.0)
    assert balancer.receive(ProbeFinished(("gone", at(9), ("TCP_CHECK", 0)), Result()), 1.0) == []
    balancer.receive(ProbeFinished(probe.key, Result()), 1.1)
    assert balancer.receive(ProbeFinished(probe.key, Result(Failure.TIMEOUT)), 1.2) == [], "a duplicate result is ignored"


# -- reloads ----------------------------------------------------------------------------------------------------------


def test_edited_check_keeps_its_status_and_is_probed_soon():
    scenario = Scenario(service(server(1), server(2)), dead=[at(1)]).wait(8.0)
    assert scenario.reload(service(server(1, tcp(1, retry=3)), server(2))) == []
    assert scenario.table() == {at(2): 1}
    scenario.dead = set()
    scenario.wait(1.1)
    assert scenario.table() == {at(1): 1, at(2): 1}


def test_edited_checks_skip_the_warm_up_and_are_staggered():
    balancer, slow = Balancer(lambda: 0.9), {"delay_loop_s": 60.0, "warmup_s": 60.0}
    for retry in (1, 2):
        servers = [server(number, tcp(number, retry=retry, **slow)) for number in range(1, 101)]
        configure(balancer, service(*servers))
    assert [len(probes(balancer, now)) for now in (1.0, 1.1)] == [1, 99]


def test_probe_with_old_settings_is_cancelled():
    balancer = configured(service(server(1)))
    [probe] = balancer.expire(1.0)
    assert CancelProbe(probe.key) in balancer.receive(
        UseConfiguration(configuration_of(service(server(1, tcp(1, retry=3))))), 1.05
    )
    assert balancer.receive(ProbeFinished(probe.key, Result(Failure.TIMEOUT)), 1.1) == []
    assert balancer.deadline() == 2.06  # the first slot after 2.05


def test_repeated_reloads_do_not_postpone_a_check():
    balancer = Balancer(lambda: 0.0)
    for tenth in range(8):
        configure(balancer, service(server(1, tcp(1, retry=tenth % 2))), now=tenth / 10)
    assert balancer.deadline() == 1.0


def test_removed_check_leaves_no_deadline():
    balancer = configured(service(server(1)))
    configure(balancer, now=0.5)
    assert balancer.deadline() is None


def test_dry_run_does_not_affect_the_check_schedule():
    balancer = configured(service(server(1)))
    clone = balancer.services.copy()
    clone.configure(configuration_of(), 0.5, starting=False)
    assert clone.deadline() is None
    assert balancer.deadline() == 1.0


def test_new_check_type_starts_with_the_server_status():
    scenario = Scenario(service(server(1), server(2)), dead=[at(1)]).wait(8.0)
    assert scenario.reload(service(server(1, http(1)), server(2))) == []
    assert scenario.table() == {at(2): 1}


def test_an_added_or_removed_server_is_reported_with_the_quorum():
    scenario = Scenario(service(server(1), server(2), sorry_server=at(9)), dead=[at(2)]).wait(8.0)
    assert scenario.reload(service(server(2), sorry_server=at(9))) == [
        f"Removing service [10.0.0.1]:tcp:80 from VS {NAME} (removed from the configuration)",
        event(1, False, "reload", "removed from the configuration"),
        f"Lost quorum 1-0=1 > 0 for VS {NAME}",
        QuorumChanged(NAME, False, 0),
        f"Adding sorry server [10.0.0.9]:tcp:80 to VS {NAME}",
    ]
    assert scenario.table() == {at(9): 1}
    assert scenario.reload(service(server(2), server(3), sorry_server=at(9))) == [
        f"Adding service [10.0.0.3]:tcp:80 to VS {NAME} (added to the configuration)",
        event(3, True, "reload", "added to the configuration"),
        f"Gained quorum 1+0=1 <= 1 for VS {NAME}",
        QuorumChanged(NAME, True, 1),
        f"Removing sorry server [10.0.0.9]:tcp:80 from VS {NAME}",
    ]


def test_a_changed_weight_is_logged():
    scenario = Scenario(service(server(1)))
    assert scenario.reload(service(server(1, weight=5))) == weight_change_lines(1, 5)
    assert scenario.table() == {at(1): 5}


def test_a_service_that_is_removed_loses_its_quorum_and_its_servers():
    scenario = Scenario(service(server(1)))
    gone = event(1, False, "reload", "its virtual server was removed")
    assert scenario.reload() == [f"Removing VS {NAME} (removed by a reload)", QuorumChanged(NAME, False, 0), gone]
    assert scenario.host.table == {}
    came = [f"Adding VS {NAME} on reload", f"Gained quorum 1+0=1 <= 1 for VS {NAME}", QuorumChanged(NAME, True, 1)]
    assert scenario.reload(service(server(1))) == came


@pytest.mark.parametrize(
    ("changes", "events"),
    [
        ({}, [QuorumChanged(NAME, True, 1)]),
        ({"alpha": True}, []),
        ({"alpha": True, "sorry_server": at(9)}, [QuorumChanged(NAME, False, 0)]),
    ],
)
def test_startup_reports_quorum_like_keepalived(changes, events):
    """keepalived runs quorum_up when it begins with a quorum, and quorum_down when it begins with the sorry server."""
    alpha = changes.pop("alpha", False)
    scenario = Scenario(service(server(1, tcp(1, alpha=alpha)), **changes))
    assert scenario.events() == events
    events = scenario.wait(2.0).events()
    assert events[-1:] == [QuorumChanged(NAME, True, 1)]


def test_first_check_failure_with_alpha_is_reported_once():
    scenario = Scenario(service(server(1, tcp(1, alpha=True))), dead=[at(1)]).wait(30.0)
    assert scenario.events() == [event(1, False, "TCP_CHECK", "connection refused")]
    assert not any("Removing service" in text for text in scenario.texts())


@pytest.mark.parametrize("before", [(), (server(1, tcp(1, alpha=True), weight=3),)], ids=["added", "edited"])
def test_first_check_failure_with_alpha_is_reported_after_a_reload(before):
    scenario = Scenario(service(server(2), *before), dead=[at(1)])
    scenario.reload(service(server(2), server(1, tcp(1, alpha=True))))
    scenario.wait(30.0)
    assert scenario.events() == [event(1, False, "TCP_CHECK", "connection refused")]


def test_first_check_failure_with_alpha_is_reported_if_a_reload_has_replaced_the_check():
    scenario = Scenario(service(server(1, tcp(1, alpha=True))), dead=[at(1)])
    scenario.reload(service(server(1, http(1))))
    scenario.wait(30.0)
    assert scenario.events() == [event(1, False, "HTTP_GET", "connection refused")]


def test_shutdown_notifies_live_servers_of_omega_services():
    scenario = Scenario(service(server(1), server(2), omega=True), dead=[at(2)]).wait(8.0)
    assert scenario.host.balancer.services.shutdown_notice() == {NAME: ("[10.0.0.1]:tcp:80",)}
    assert Scenario(service(server(1))).host.balancer.services.shutdown_notice() == {}


@pytest.mark.parametrize(("inhibit", "present"), [(False, ()), (True, ("[10.0.0.1]:tcp:80",))])
def test_shutdown_with_sorry_server_notifies_only_inhibited_servers(inhibit, present):
    servers = [server(number, inhibit_on_failure=inhibit) for number in (1, 2)]
    scenario = Scenario(service(*servers, quorum=2, sorry_server=at(9), omega=True), dead=[at(2)]).wait(8.0)
    assert scenario.host.balancer.services.shutdown_notice() == {NAME: present}


# -- data plane -------------------------------------------------------------------------------------------------------


def state(key=None, **changes):
    return ServiceState(service=ServiceEntry(key=key or service().keys[0]), **changes)


OTHER = VirtualServer(endpoint=Endpoint("192.0.2.9", 80), protocol=Protocol.TCP).keys[0]


def test_shared_table_keeps_foreign_services_and_removes_owned_ones():
    balancer = configured(service(server(1)))
    observed = [state(OTHER), state()]
    assert balancer.reconciler.differences(observed, shared=True) == [
        AddServer(observed[1].service.key, balancer.reconciler.desired()[0].servers[0])
    ]
    configure(balancer, now=1.0)
    assert balancer.reconciler.differences(observed, shared=True) == [DeleteService(observed[1].service.key)]
    assert balancer.reconciler.removals(observed) == [DeleteService(observed[1].service.key)]


def test_restarted_balancer_removes_services_dropped_by_a_reload():
    balancer = Balancer(lambda: 0.0)
    balancer.reconciler.adopt(frozenset(service().keys))
    configure(balancer, global_defs=GlobalDefs(lvs_flush=True))
    assert balancer.reconciler.differences([state(OTHER), state()], shared=True) == [DeleteService(service().keys[0])]


@pytest.mark.parametrize("alpha", [False, True])
@pytest.mark.parametrize(
    ("dead", "changes"),
    [((), {}), ((1,), {}), ((1, 2, 3), {}), ((1,), {"quorum": 2, "hysteresis": 1}), ((1, 2), {"max_unavailable": 34})],
)
def test_restarted_balancer_restores_check_status(alpha, dead, changes):
    declared = service(*(server(number, tcp(number, alpha=alpha)) for number in (1, 2, 3)), sorry_server=at(9), **changes)
    scenario = Scenario(declared, global_defs=GlobalDefs(rs_init_notifies=True)).wait(2.0)
    scenario.dead = {at(number) for number in dead}
    previous, successor = scenario.wait(10.0).host.balancer, Balancer(lambda: 0.0)
    had_quorum = previous.pools[NAME].state is State.UP
    successor.receive(RestoredState(tuple(previous.services.results().items()), frozenset([NAME] if had_quorum else [])), 20.0)
    effects = successor.receive(UseConfiguration(previous.configuration), 20.0)
    assert successor.reconciler.desired() == previous.reconciler.desired()
    assert [effect.up for effect in effects if isinstance(effect, QuorumChanged)] == [had_quorum]
    assert not any(isinstance(effect, ServerFound) for effect in effects)
    assert len(probes(successor, 21.0)) == 3


def test_restarted_balancer_does_not_skip_rise():
    scenario = Scenario(service(server(1, tcp(1, rise=5, delay_loop_s=10.0))), dead=(at(1),)).wait(30.0)
    scenario.dead = set()
    assert list(scenario.wait(20.0).host.balancer.services.results().values()) == [Result(Failure.RECOVERING)]


def test_restarted_balancer_restores_retries_and_kept_servers():
    keys = [CheckKey(NAME, at(number), CheckName("TCP_CHECK", 0)) for number in range(1, 6)]
    results = dict(zip(keys, (Result(), Result(), Result(Failure.CONNECTION_REFUSED), Result(Failure.TIMEOUT)), strict=False))
    services, declared = Services(lambda: 0.0), service(*(server(n, tcp(n, alpha=True)) for n in range(1, 6)), max_unavailable=40)
    services.receive(
        RestoredState(tuple(results.items()), frozenset(), ((keys[1], 1),), (keys[3]._replace(service="other"), keys[2])), 0.0
    )
    services.configure(configuration_of(declared), 0.0, starting=True)
    assert [services.checks.runners[key].machine.failures for key in keys] == [0, 1, 1, 1, 0]
    servers = services.pools[NAME].servers.values()
    assert [(health.up, health.awaits_first_result) for health in servers] == [(True, False)] * 3 + [
        (False, False),
        (False, True),
    ]
    assert services.results() == {**results, keys[2]: Result()}


def test_results_omit_unproven_checks_and_those_that_are_up_by_default():
    scenario = WeightScenario(http(1), tcp(1), misc(1))
    scenario.finish_probe(("TCP_CHECK", 0), Result())
    scenario.finish_probe(("MISC_CHECK", 0), absolute_weight(3))
    scenario.finish_probe(("TCP_CHECK", 0), Result.not_run("no port"))
    assert scenario.balancer.services.results() == {(NAME, at(1), ("MISC_CHECK", 0)): absolute_weight(3)}
    assert scenario.balancer.services.health_of((service().keys[0], at(1))).recent_checks == "++"
    assert scenario.balancer.services.checks_of((OTHER, at(1))) == []


def test_lvs_flush_removes_foreign_services_at_startup_or_shutdown():
    balancer = configured(global_defs=GlobalDefs(lvs_flush=True))
    assert balancer.reconciler.differences([state(OTHER)], shared=True) == [DeleteService(OTHER)]
    balancer = configured(global_defs=GlobalDefs(lvs_flush_on_stop=True))
    assert balancer.reconciler.differences([state(OTHER)], shared=True) == []
    assert balancer.reconciler.removals([state(OTHER)]) == [DeleteService(OTHER)]


def test_manual_services_in_a_private_table_are_kept():
    balancer = configured()
    balancer.reconciler.manual.record(AddService(ServiceEntry(key=OTHER)), "")
    assert balancer.reconciler.differences([state(OTHER), state()], shared=False) == [DeleteService(service().keys[0])]


@pytest.mark.parametrize("only_planned", [False, True])
def test_manual_service_is_owned_once_it_is_configured(only_planned):
    balancer = Balancer(lambda: 0.0)
    balancer.reconciler.manual.record(AddService(state().service), "")
    if only_planned:
        dry_run_balancer(balancer, configuration_of(service(server(1))), [state()], 0.0, shared=False)
    else:
        configure(balancer, service(server(1)))
        balancer.reconciler.differences([state()], shared=False)
    configure(balancer, now=1.0)
    assert balancer.reconciler.differences([state()], shared=False) == (
        [] if only_planned else [DeleteService(service().keys[0])]
    )


def test_data_plane_ready_and_each_problem_are_reported_once():
    balancer = Balancer(lambda: 0.0)
    operation = AddService(ServiceEntry(key=OTHER))
    listening = state(
        listen_error="cannot listen on 192.0.2.1:80: in use", servers=(ServerState(server=ServerEntry(endpoint=at(1))),)
    )
    others = (listening, state(OTHER, listen_error="no server"))
    refused = ((operation, "no room"),)
    first = balancer.receive(TableReconciled(others, (operation,), refused, "no such interface"), 0.0)
    assert first == [
        RaiseProblem(Kind.PLANE_LIMITED, "data plane", "TCP 192.0.2.9:80: no room", suggested_command="relevo status --listing"),
        ProblemLog("TCP 192.0.2.1:80: cannot listen on 192.0.2.1:80: in use", kind=Kind.SERVICE_DOWN),
        ProblemLog("connection sync failed: no such interface", kind=Kind.SYNC_FAILS),
        PlaneReady(),
    ]
    assert balancer.receive(TableReconciled((listening,), (operation,), refused, "no such interface"), 5.0) == []
    assert balancer.receive(TableReconciled((), (), (), ""), 10.0) == [ClearProblem(Kind.PLANE_LIMITED, "data plane")]


def test_data_plane_failure_and_recovery_are_logged_once():
    balancer = Balancer(lambda: 0.0)
    assert balancer.receive(PlaneFailed("no answer"), 0.0) == [ProblemLog("no answer", kind=Kind.PLANE_FAILED)]
    assert balancer.receive(PlaneFailed("no answer"), 0.0) == []
    assert not balancer.table.ready
    assert balancer.receive(TableReconciled(()), 0.0) == [Log("The data plane is responding again"), PlaneReady()]


def test_settings_are_applied_only_when_they_change():
    balancer = Balancer(lambda: 0.0)
    sysctl = Sysctl("sloppy_tcp", (1,))
    configure(balancer, global_defs=GlobalDefs(lvs_timeouts=PlaneTimeouts(tcp_s=100), lvs_sysctls=(sysctl,)))
    assert balancer.table.pending_timeouts(PlaneTimeouts(900, 120, 300)) is None, "the data plane was created with these timeouts"
    assert balancer.table.pending_sysctls(shared=False) == (sysctl, EXPIRE_QUIESCENT)
    assert balancer.table.pending_sysctls(shared=False) is None
    configure(balancer, now=1.0)
    assert balancer.table.pending_timeouts(PlaneTimeouts(900, 120, 300)) == PlaneTimeouts(tcp_s=900)
    assert balancer.table.pending_timeouts(PlaneTimeouts(900, 120, 300)) is None
    assert balancer.table.pending_sysctls(shared=False) == (EXPIRE_QUIESCENT,)
    kept = Sysctl(EXPIRE_QUIESCENT.name, (0,))
    configure(balancer, now=2.0, global_defs=GlobalDefs(lvs_sysctls=(kept,)))
    assert balancer.table.pending_sysctls(shared=False) == (kept,), "a configured value overrides the default"


@pytest.mark.parametrize(
    ("persistence_s", "mode", "is_requested"),
    [(60, ServerMode.DRAIN, True), (60, ServerMode.WEIGHT, True), (60, ServerMode.MAINT, False), (0, ServerMode.DRAIN, False)],
)
def test_persistent_clients_of_ipvs_leave_a_server_only_at_an_operators_command(persistence_s, mode, is_requested):
    balancer, declared = Balancer(lambda: 0.0), service(server(1), persistence_timeout_s=persistence_s)
    configure(balancer, declared)
    assert balancer.table.pending_sysctls(shared=True) is None
    assert Extension.PERSISTENT_DRAIN not in balancer.table.ipvs_extensions()
    override = ServerOverride(service=declared.name, server=str(declared.real_servers[0].endpoint), mode=mode)
    balancer.receive(UseOverrides((override,)), 1.0)
    assert (Extension.PERSISTENT_DRAIN in balancer.table.ipvs_extensions()) is is_requested


@pytest.mark.parametrize(("key_file", "sources"), [("key", {"192.0.2.1"}), ("", set())])
def test_fullnat_is_synchronised_only_for_source_vips_and_with_a_key(key_file, sources):
    vips = tuple(VirtualAddress(address=address) for address in ("192.0.2.1", "192.0.2.2"))
    instance = VrrpInstance(name="V", interface="eth0", virtual_router_id=51, addresses=vips)
    sync = GlobalDefs(lvs_sync_daemon=SyncDaemon(interface="eth1", key_file=key_file))
    fullnat = service(server(1), local_addresses=("192.0.2.1", "192.0.2.3"))
    balancer = configured(fullnat, global_defs=sync, vrrp_instances=(instance,))
    task = balancer.table.sync_task()
    assert task.fullnat_sources == sources
    assert task.fullnat_servers == ({fullnat.real_servers[0].endpoint} if sources else set())


@pytest.mark.parametrize(("mark", "masters", "is_backup"), [(0, "S", False), (0, "U", True), (1, "S", True), (1, "SU", False)])
def test_node_expects_a_handover_only_while_it_is_backup_of_an_instance_that_may_have_services(mark, masters, is_backup):
    instances = tuple(
        VrrpInstance(name=name, interface="eth0", virtual_router_id=ord(name), addresses=(VirtualAddress(address=vip),))
        for name, vip in (("S", service().endpoint.address), ("U", "192.0.2.222"))
    )
    services = [service(server(1)), *[service(server(1), mark=mark)] * mark]
    balancer = configured(
        *services, global_defs=GlobalDefs(lvs_sync_daemon=SyncDaemon(interface="eth1")), vrrp_instances=instances
    )
    balancer.receive(MasterInstances(frozenset(masters)), 0.0)
    assert balancer.table.sync_task().is_backup is is_backup


def test_connection_sync_role_follows_the_instance():
    instance = VrrpInstance(name="V", interface="eth0", virtual_router_id=51, addresses=(VirtualAddress(address="192.0.2.1"),))
    sync = GlobalDefs(lvs_sync_daemon=SyncDaemon(interface="eth1", instance="V"), lvs_sysctls=(Sysctl("sync_ports", (4,)),))
    balancer = Balancer(lambda: 0.0)
    assert balancer.table.sync_task() is None
    configure(balancer, global_defs=sync, vrrp_instances=(instance,))
    task = balancer.table.sync_task()
    assert (task.roles, task.sync_id, task.ports) == ({SyncRole.BACKUP}, 51, 4)
    assert balancer.receive(MasterInstances(frozenset({"V"})), 0.0) == [ReconcileTable()]
    assert balancer.receive(MasterInstances(frozenset({"V"})), 0.0) == []
    assert balancer.table.sync_task().roles == {SyncRole.MASTER}
    assert balancer.configuration.virtual_addresses() == {"192.0.2.1"}
    both = GlobalDefs(lvs_sync_daemon=SyncDaemon(interface="eth1", sync_id=7))
    configure(balancer, now=1.0, global_defs=both)
    assert (balancer.table.sync_task().roles, balancer.table.sync_task().sync_id) == (set(SyncRole), 7)


# -- logging and notification options ----------------------------------------------------------------------------------


def test_log_all_failures_logs_every_failure():
    lines = {}
    for wanted in (False, True):
        scenario = Scenario(service(server(1, tcp(1, retry=3, log_all_failures=wanted))))
        scenario.wait(2.0)
        scenario.dead.add(at(1))
        scenario.wait(20.0)
        lines[wanted] = [text for text in scenario.texts() if "on service" in text and "retries" not in text]
    failed = "TCP_CHECK on service [10.0.0.1]:tcp:80 failed (connection refused)"
    assert lines[False] == [f"{failed}, retrying."]
    assert lines[True][:3] == [f"{failed}, {number} in a row." for number in (1, 2, 3)]


@pytest.mark.parametrize(("wanted", "found"), [(True, ["[10.0.0.1]:tcp:80"]), (False, [])])
def test_rs_init_notifies_reports_initial_servers_once(wanted, found):
    alpha = server(2, tcp(2, alpha=True))
    scenario = Scenario(service(server(1), alpha), global_defs=GlobalDefs(rs_init_notifies=wanted))
    assert [each.server for each in scenario.effects if isinstance(each, ServerFound)] == found
    reloaded = scenario.reload(service(server(1), alpha), global_defs=GlobalDefs(rs_init_notifies=wanted))
    assert not [each for each in reloaded if isinstance(each, ServerFound)]


def test_state_of_a_service_is_reported_when_it_or_its_tracking_is_new():
    instance = VrrpInstance(name="V", interface="eth0", virtual_router_id=1, tracked=(Tracked(TrackerKind.VIRTUAL_SERVER, NAME),))

    def found(*services):
        return [each for each in scenario.reload(*services, vrrp_instances=(instance,)) if isinstance(each, ServiceFound)]

    scenario = Scenario(service(server(1)))
    assert found(service(server(1))) == [ServiceFound(NAME, True)]
    assert found(service(server(2))) == found() == []
    assert found(service()) == [ServiceFound(NAME, False)]


# -- weights reported by checks ---------------------------------------------------------------------------------------


def misc(number):
    return MiscCheck(
        timing=msgspec.structs.replace(TIMING, retry=0), script=Script((f"/check-{number}",)), timeout_s=1.0, dynamic=True
    )


class WeightScenario:
    """One server of weight 10 with these checks; ``finish_probe`` delivers a result of one of them."""

    def __init__(self, *checks, **changes):
        self.balancer, self.now = Balancer(lambda: 0.0), 0.0
        self.configuration = configuration_of(service(server(1, *checks, weight=10), **changes))
        self.balancer.receive(UseConfiguration(self.configuration), 0.0)

    def finish_probe(self, name, result):
        self.now += 100.0
        self.balancer.expire(self.now)
        return self.lines(self.balancer.receive(ProbeFinished((NAME, at(1), name), result), self.now))

    def read(self, name, number):
        return self.lines(self.balancer.receive(Observation(TrackerKind.FILE, number, name), self.now))

    def lines(self, effects):
        return [effect.text for effect in effects if isinstance(effect, Log)]

    def weight(self):
        return weights(self.balancer).get(at(1))


def absolute_weight(weight):
    return Result(weight=Weight(weight, instead=True))


def weight_change_lines(before, after):
    return [f"Changing weight from {before} to {after} for active service [10.0.0.1]:tcp:80 of VS {NAME}"]


def test_dynamic_check_weights_are_summed():
    """keepalived.conf(5): each adds the difference between its weight and the declared one."""
    scenario = WeightScenario(misc(1), misc(2))
    assert scenario.finish_probe(("MISC_CHECK", 0), absolute_weight(13)) == weight_change_lines(10, 13)
    assert scenario.finish_probe(("MISC_CHECK", 1), absolute_weight(20)) == weight_change_lines(13, 23)
    assert scenario.finish_probe(("MISC_CHECK", 1), absolute_weight(20)) == []
    assert scenario.finish_probe(("MISC_CHECK", 0), Result()) == weight_change_lines(23, 20)
    assert scenario.weight() == 20
    assert scenario.finish_probe(("MISC_CHECK", 1), absolute_weight(0)) == [
        *weight_change_lines(20, 0),
        f"Lost quorum 1-0=1 > 0 for VS {NAME}",
    ]


def test_failed_check_drops_its_weight_without_a_log_line():
    scenario = WeightScenario(misc(1))
    scenario.finish_probe(("MISC_CHECK", 0), absolute_weight(30))
    assert scenario.finish_probe(("MISC_CHECK", 0), Result(Failure.SCRIPT_FAILED, "exited with status 1")) == [
        "Misc check by [/check-1] to [10.0.0.1]:tcp:80 failed (script failed: exited with status 1).",
        f"Removing service [10.0.0.1]:tcp:80 from VS {NAME}",
        f"Lost quorum 1-0=1 > 0 for VS {NAME}",
    ]
    assert scenario.weight() is None
    assert scenario.finish_probe(("MISC_CHECK", 0), absolute_weight(7)) == [
        "Misc check by [/check-1] to [10.0.0.1]:tcp:80 success.",
        f"Adding service [10.0.0.1]:tcp:80 to VS {NAME}",
        f"Gained quorum 1+0=1 <= 7 for VS {NAME}",
    ]
    assert scenario.weight() == 7


def test_the_weight_is_bounded():
    scenario = WeightScenario(FileCheck(track_file="f", weight=1000), misc(1))
    scenario.read("f", 1000)
    assert scenario.weight() == 65_535
    scenario.read("f", -1000)
    assert scenario.weight() == 0


@pytest.mark.parametrize(
    ("check", "number", "weight"),
    [
        (FileCheck(track_file="f"), 5, 15),
        (FileCheck(track_file="f"), -3, 7),
        (FileCheck(track_file="f", weight=2), 5, 20),
        (FileCheck(track_file="f", weight=2, reverse=True), 5, 0),
        (FileCheck(track_file="f", weight=0), 0, 10),
        (FileCheck(track_file="f", weight=0), 1, None),
        (FileCheck(track_file="f", weight=0, reverse=True), 0, None),
        (FileCheck(track_file="f", weight=0, reverse=True), 1, 10),
        (FileCheck(track_file="f"), -(2**31), None),
        (FileCheck(track_file="f", weight=2), -(2**30), None),
        (FileCheck(track_file="f"), None, 10),
        (FileCheck(track_file="other"), 5, 10),
    ],
)
def test_file_check_value_sets_weight_or_fails(check, number, weight):
    scenario = WeightScenario(check)
    assert scenario.weight() == 10
    scenario.read("f", number)
    assert scenario.weight() == weight
    runner = scenario.balancer.services.checks.runners[NAME, at(1), ("FILE_CHECK", 0)]
    assert (runner.machine.last is not None and runner.machine.last.failure is Failure.NUMBER_IN_A_FILE) is (weight is None)
    scenario.read("f", 0)
    assert scenario.weight() == (None if check.weight == 0 and check.reverse else 10)


@pytest.mark.parametrize(("alpha", "weight"), [(False, 10), (True, None)])
def test_a_server_is_up_while_its_bfd_session_is(alpha, weight):
    scenario = WeightScenario(BfdCheck(session="b", alpha=alpha))
    assert scenario.weight() == weight
    for up in (1, 0, 1):
        scenario.balancer.receive(Observation(TrackerKind.BFD, up, "b"), scenario.now)
        assert scenario.weight() == (10 if up else None)
    runner = scenario.balancer.services.checks.runners[NAME, at(1), ("BFD_CHECK", 0)]
    scenario.balancer.receive(Observation(TrackerKind.BFD, 0, "b"), scenario.now)
    assert runner.machine.last.failure is Failure.BFD_SESSION


def test_file_check_value_survives_reloads():
    scenario = WeightScenario(tcp(1))
    scenario.read("f", 5)
    configure(scenario.balancer, service(server(1, tcp(1), FileCheck(track_file="f"), weight=10)), now=1.0)
    assert scenario.weight() == 15
    configure(scenario.balancer, service(server(1, tcp(1), FileCheck(track_file="f"), weight=20)), now=2.0)
    assert scenario.weight() == 25
    configure(scenario.balancer, service(server(1, tcp(1), weight=20)), now=3.0)
    assert scenario.weight() == 20
    scenario.read("f", 9)
    assert scenario.weight() == 20


def test_quorum_uses_weights_reported_by_checks():
    scenario = WeightScenario(misc(1), quorum=15)
    assert scenario.balancer.pools[NAME].state is State.DOWN
    lines = scenario.finish_probe(("MISC_CHECK", 0), absolute_weight(15))
    assert lines == [*weight_change_lines(10, 15), f"Gained quorum 15+0=15 <= 15 for VS {NAME}"]
    assert scenario.finish_probe(("MISC_CHECK", 0), absolute_weight(14))[1:] == [f"Lost quorum 15-0=15 > 14 for VS {NAME}"]


@pytest.mark.parametrize(("before", "after", "served"), [({1}, {2}, {2}), ({1, 3}, {2}, {1, 2, 3})])
def test_misc_check_recovery_rechecks_the_only_other_passing_server(before, after, served):
    """A database primary has moved. If several servers pass, the scripts do not select a primary, and keep their schedule."""
    passing = set(before)
    scripts = {number: misc(number) for number in (1, 2, 3)}
    scripts[2] = msgspec.structs.replace(scripts[2], timing=msgspec.structs.replace(TIMING, delay_loop_s=2.0))
    host = ServiceHost(lambda check: any(check == scripts[number] for number in passing))
    host.configure(configuration_of(service(*(server(number, script) for number, script in scripts.items()))))
    host.run(2.0)  # all were probed at 1 s; the second server is due again at 3 s, the others at 6 s
    passing = after
    host.run(3.5)
    (table,) = host.table.values()
    assert {state.server.endpoint for state in table.servers} == set(map(at, served))


# -- identical checks -------------------------------------------------------------------------------------------------


def service_on_port(port, *servers, **changes):
    return service(*servers, endpoint=Endpoint("192.0.2.1", port), **changes)


def balancer_with_result(result, *services):
    """Return a balancer that has run one probe after a second and received this result."""
    balancer = configured(*services)
    (first,) = [effect for effect in balancer.expire(1.0) if isinstance(effect, StartProbe)]
    balancer.receive(ProbeFinished(first.key, result), 1.0)
    return balancer


def probes(balancer, now):
    return [effect.key[0] for effect in balancer.expire(now) if isinstance(effect, StartProbe)]


def test_identical_checks_of_a_hundred_services_share_one_probe():
    balancer = configured(*(service_on_port(port, server(1), server(2)) for port in range(1, 101)))
    started = [effect for effect in balancer.expire(1.0) if isinstance(effect, StartProbe)]
    assert [effect.key[1] for effect in started] == [at(1), at(2)]
    assert balancer.expire(1.0) == []
    balancer.receive(ProbeFinished(started[0].key, Result(Failure.CONNECTION_REFUSED)), 1.5)
    balancer.receive(ProbeFinished(started[1].key, Result()), 1.5)
    up = [{entry.endpoint for entry in desired.servers} for desired in balancer.reconciler.desired()]
    assert up == [{at(2)}] * 100
    assert [len(probes(balancer, now)) for now in (2.0, 6.4, 6.5)] == [0, 0, 2]


def test_different_checks_of_one_server_are_probed_separately():
    balancer = configured(
        service_on_port(1, server(1)), service_on_port(2, server(1, tcp(1, retry=3))), service_on_port(3, server(1, http(1)))
    )
    assert len(probes(balancer, 1.0)) == 3


def test_follower_takes_over_when_the_leader_is_removed():
    balancer = balancer_with_result(Result(), service_on_port(1, server(1)), service_on_port(2, server(1)))
    configure(balancer, service_on_port(2, server(1)), now=2.0)
    assert probes(balancer, 5.9) == []
    assert probes(balancer, 6.0) == ["[192.0.2.1]:tcp:2"]
    configure(balancer, service_on_port(1, server(1)), service_on_port(2, server(1)), now=6.1)  # while it runs
    assert probes(balancer, 7.1) == []
    balancer.receive(ProbeFinished(("[192.0.2.1]:tcp:2", at(1), ("TCP_CHECK", 0)), Result()), 7.2)
    assert probes(balancer, 12.2) == ["[192.0.2.1]:tcp:2"]


def test_new_service_starts_with_the_result_of_an_identical_check():
    balancer = balancer_with_result(Result(Failure.CONNECTION_REFUSED), service_on_port(1, server(1)))
    configure(balancer, service_on_port(1, server(1)), service_on_port(2, server(1)), now=2.0)
    assert [desired.servers for desired in balancer.reconciler.desired()] == [(), ()]


def test_a_failure_counts_once_for_each_of_two_equal_checks():
    balancer = balancer_with_result(Result(), service_on_port(1, server(1)))
    configure(balancer, service_on_port(1, server(1)), service_on_port(2, server(1)), now=2.0)
    for now, up in ((6.0, [1, 1]), (7.0, [0, 0])):  # one retry
        (probe,) = [effect for effect in balancer.expire(now) if isinstance(effect, StartProbe)]
        balancer.receive(ProbeFinished(probe.key, Result(Failure.CONNECTION_REFUSED)), now)
        assert [len(desired.servers) for desired in balancer.reconciler.desired()] == up


def test_new_check_keeps_server_status_and_advances_the_leader():
    balancer = configured(service_on_port(1, server(1)), service_on_port(2, server(1, http(1))))
    for effect in balancer.expire(1.0):
        failed = effect.key[0] == "[192.0.2.1]:tcp:1"
        balancer.receive(ProbeFinished(effect.key, Result(Failure.CONNECTION_REFUSED if failed else None)), 1.0)
    configure(balancer, service_on_port(1, server(1)), service_on_port(2, server(1)), now=2.0)
    assert [len(desired.servers) for desired in balancer.reconciler.desired()] == [0, 1]
    assert probes(balancer, 3.0) == ["[192.0.2.1]:tcp:1"]


def test_follower_passes_its_result_to_a_new_check():
    balancer = balancer_with_result(
        Result(Failure.CONNECTION_REFUSED), service_on_port(1, server(1)), service_on_port(2, server(1))
    )
    configure(balancer, service_on_port(2, server(1)), service_on_port(3, server(1)), now=2.0)
    assert [desired.servers for desired in balancer.reconciler.desired()] == [(), ()]


def test_new_service_does_not_copy_the_result_of_an_edited_check():
    balancer = configured(service_on_port(1, server(1, tcp(2))), service_on_port(2, server(1)))
    for effect in [effect for effect in balancer.expire(1.0) if isinstance(effect, StartProbe)]:
        balancer.receive(ProbeFinished(effect.key, Result(Failure.CONNECTION_REFUSED if "tcp:2" in effect.key[0] else None)), 1.0)
    configure(balancer, *(service_on_port(port, server(1)) for port in (1, 2, 3)), now=2.0)
    assert [len(desired.servers) for desired in balancer.reconciler.desired()] == [1, 0, 0]


def test_edited_check_leaves_and_rejoins_its_group():
    both = service_on_port(1, server(1)), service_on_port(2, server(1))
    balancer = balancer_with_result(Result(), *both)
    configure(balancer, service_on_port(1, server(1)), service_on_port(2, server(1, tcp(1, delay_loop_s=7.0))), now=2.0)
    assert probes(balancer, 3.0) == ["[192.0.2.1]:tcp:2"]  # an edited check is probed soon
    balancer.receive(ProbeFinished(("[192.0.2.1]:tcp:2", at(1), ("TCP_CHECK", 0)), Result()), 3.0)
    assert probes(balancer, 6.0) == ["[192.0.2.1]:tcp:1"]
    balancer.receive(ProbeFinished(("[192.0.2.1]:tcp:1", at(1), ("TCP_CHECK", 0)), Result()), 6.0)
    configure(balancer, *both, now=7.0)
    assert len(probes(balancer, 100.0)) == 1


def test_check_added_during_a_probe_runs_after_the_leader_is_removed():
    balancer = balancer_with_result(Result(), service_on_port(1, server(1)))
    assert probes(balancer, 6.0) == ["[192.0.2.1]:tcp:1"]
    configure(balancer, service_on_port(1, server(1)), service_on_port(2, server(1)), now=6.1)
    configure(balancer, service_on_port(2, server(1)), now=6.2)
    assert probes(balancer, 100.0) == ["[192.0.2.1]:tcp:2"]


def test_result_for_another_port_is_not_shared():
    """The check of service 1 failed on another port. It is edited to equal that of service 2, which has no result yet."""
    draws = iter((0.0, *[0.5] * 9))
    balancer = Balancer(lambda: next(draws))
    slow = tcp(1, warmup_s=4.0)
    other = TcpCheck(timing=slow.timing, connect=Endpoint(at(1).address, 8080), connect_timeout_s=1.0)
    configure(balancer, service_on_port(1, server(1, other)), service_on_port(2, server(1, slow)))
    (first,) = [effect for effect in balancer.expire(1.0) if isinstance(effect, StartProbe)]
    balancer.receive(ProbeFinished(first.key, Result(Failure.CONNECTION_REFUSED)), 1.0)
    configure(balancer, service_on_port(1, server(1, slow)), service_on_port(2, server(1, slow), hysteresis=1), now=1.5)
    assert [len(desired.servers) for desired in balancer.reconciler.desired()] == [0, 1]


# -- ha_suspend -------------------------------------------------------------------------------------------------------


def with_vrrp(*services):
    vip = VirtualAddress(address="192.0.2.1")
    instance = VrrpInstance(name="V", interface="eth0", virtual_router_id=1, addresses=(vip,))
    return configuration_of(*services, vrrp_instances=(instance,))


def on_backup(*services):
    balancer = Balancer(lambda: 0.0)
    balancer.receive(LocalAddresses(frozenset(), frozenset()), 0.0)
    balancer.receive(UseConfiguration(with_vrrp(*services)), 0.0)
    return balancer


def test_ha_suspend_checks_only_while_the_vip_is_local():
    balancer = Balancer(lambda: 0.0)
    balancer.receive(LocalAddresses(frozenset(), frozenset()), 0.0)
    both = with_vrrp(service_on_port(1, server(1), ha_suspend=True), service_on_port(2, server(2)))
    lines = [effect.text for effect in balancer.receive(UseConfiguration(both), 0.0) if isinstance(effect, Log)]
    assert lines[2:] == ["Suspending healthcheckers for VS [192.0.2.1]:tcp:1: its address is on another node"]
    assert probes(balancer, 1.0) == ["[192.0.2.1]:tcp:2"]
    (line,) = balancer.receive(LocalAddresses(frozenset({"192.0.2.1"}), frozenset()), 2.0)
    assert line == Log("Activating healthcheckers for VS [192.0.2.1]:tcp:1")
    assert probes(balancer, 3.0) == ["[192.0.2.1]:tcp:1"]
    balancer.receive(LocalAddresses(frozenset(), frozenset()), 3.1)
    balancer.receive(ProbeFinished(("[192.0.2.1]:tcp:1", at(1), ("TCP_CHECK", 0)), Result(Failure.CONNECTION_REFUSED)), 3.2)
    assert "[192.0.2.1]:tcp:1" not in probes(balancer, 100.0)
    keys = (*service_on_port(1).keys, OTHER)
    for services in ([service_on_port(1, server(1))], [service(server(1), group="G", members=keys, ha_suspend=True)]):
        balancer.receive(UseConfiguration(with_vrrp(*services)), 101.0)
        assert probes(balancer, 200.0) == [services[0].name], "without ha_suspend, or with an address outside VRRP"


def test_suspension_does_not_count_as_lateness():
    balancer = on_backup(service_on_port(1, server(1), ha_suspend=True))
    balancer.receive(LocalAddresses(frozenset({"192.0.2.1"}), frozenset()), 100.0)
    assert probes(balancer, 100.0) == ["[192.0.2.1]:tcp:1"]
    assert balancer.services.checks.lateness_s == 0.0


def test_suspended_check_is_not_a_leader():
    balancer = on_backup(service_on_port(1, server(1), ha_suspend=True), service_on_port(2, server(1)))
    assert probes(balancer, 1.0) == ["[192.0.2.1]:tcp:2"]


@pytest.mark.parametrize(("alpha", "result", "servers"), [(False, Result(Failure.CONNECTION_REFUSED), 0), (True, Result(), 1)])
def test_resumed_service_gets_the_status_of_an_identical_check(alpha, result, servers):
    shared = server(1, tcp(1, alpha=alpha))
    balancer = on_backup(service_on_port(1, shared, ha_suspend=True), service_on_port(2, shared))
    for now in (1.0, 2.0):
        for probe in balancer.expire(now):
            balancer.receive(ProbeFinished(probe.key, result), now)
        balancer.receive(LocalAddresses(frozenset({"192.0.2.1"}), frozenset()), now)
    assert [len(desired.servers) for desired in balancer.reconciler.desired()] == [servers, servers]


def test_ha_suspend_has_no_effect_on_addresses_outside_vrrp():
    for local, configuration in ((None, configuration_of), (frozenset(), configuration_of), (None, with_vrrp)):
        balancer = Balancer(lambda: 0.0)
        if local is not None:
            balancer.receive(LocalAddresses(local, frozenset()), 0.0)
        balancer.receive(UseConfiguration(configuration(service_on_port(1, server(1), ha_suspend=True))), 0.0)
        assert probes(balancer, 1.0) == ["[192.0.2.1]:tcp:1"]


def test_sorry_server_has_its_own_forwarding_method():
    declared = service(server(1), sorry_server=at(9), sorry_forwarding=Forwarding.TUN, sorry_tunnel=Tunnel(TunnelKind.GRE))
    scenario = Scenario(declared, dead=[at(1)]).wait(8.0)
    (entry,) = [s.server for state in scenario.host.table.values() for s in state.servers]
    assert (entry.endpoint, entry.forwarding, entry.tunnel) == (at(9), Forwarding.TUN, Tunnel(TunnelKind.GRE))


# -- server overrides -------------------------------------------------------------------------------------------------


def override(mode, weight=0, number=1):
    return ServerOverride(NAME, f"10.0.0.{number}:80", mode, weight)


def weights(balancer):
    (desired,) = balancer.reconciler.desired()
    return {entry.endpoint: entry.weight for entry in desired.servers}


def apply_overrides(balancer, *orders):
    return [effect.text for effect in balancer.receive(UseOverrides(orders), 1.0) if isinstance(effect, Log)]


def test_override_wins_over_checks_and_configuration_until_ready():
    balancer = configured(service(server(1, weight=5), server(2)))
    assert apply_overrides(balancer, override(ServerMode.DRAIN)) == weight_change_lines(5, 0)
    assert weights(balancer) == {at(1): 0, at(2): 1}
    assert apply_overrides(balancer, override(ServerMode.DRAIN)) == []
    assert apply_overrides(balancer, override(ServerMode.WEIGHT, 9)) == weight_change_lines(0, 9)
    assert apply_overrides(balancer, override(ServerMode.MAINT)) == [f"Removing service [10.0.0.1]:tcp:80 from VS {NAME} (maint)"]
    assert weights(balancer) == {at(2): 1}
    assert apply_overrides(balancer) == [f"Adding service [10.0.0.1]:tcp:80 to VS {NAME} (ready)"]
    assert weights(balancer) == {at(1): 5, at(2): 1}


def test_override_author_and_reason_appear_in_log_and_event():
    balancer = configured(service(server(1), server(2)))
    given = msgspec.structs.replace(override(ServerMode.MAINT), by="anna", reason="disk swap")
    line, changed, *_ = balancer.receive(UseOverrides([given]), 1.0)
    assert line.text == f"Removing service [10.0.0.1]:tcp:80 from VS {NAME} (maint by anna: disk swap)"
    assert str(changed.reason) == "maint by anna: disk swap"


def test_server_in_maintenance_is_still_checked():
    balancer = configured(service(server(1), server(2)))
    balancer.receive(UseOverrides([override(ServerMode.MAINT)]), 0.0)
    list(balancer.expire(1.0))
    (line, *_) = balancer.receive(ProbeFinished((NAME, at(1), ("TCP_CHECK", 0)), Result(Failure.CONNECTION_REFUSED)), 1.0)
    assert line.text == "TCP connection to [10.0.0.1]:tcp:80 failed (connection refused)."
    assert apply_overrides(balancer) == []
    assert weights(balancer) == {at(2): 1}


def test_override_survives_reloads_and_balancer_restarts():
    balancer = configured(service(server(1), server(2)))
    balancer.receive(UseOverrides([override(ServerMode.DRAIN)]), 0.0)
    configure(balancer, service(server(1, weight=7), server(2), quorum=1), now=1.0)
    assert weights(balancer) == {at(1): 0, at(2): 1}
    again = Balancer(lambda: 0.0)
    again.receive(UseOverrides((override(ServerMode.DRAIN), override(ServerMode.MAINT, number=9))), 0.0)
    configure(again, service(server(1), server(2)))
    assert weights(again) == {at(1): 0, at(2): 1}


def test_startup_with_overrides_reports_quorum_once():
    """A restarted balancer must not report a service as up, which runs scripts, and then as down."""
    balancer = Balancer(lambda: 0.0)
    balancer.services.overrides = tuple(override(ServerMode.MAINT, number=number) for number in (1, 2))
    effects = balancer.receive(UseConfiguration(configuration_of(service(server(1), server(2), sorry_server=at(9)))), 0.0)
    assert [each.up for each in effects if isinstance(each, QuorumChanged)] == [False]
    assert not any(isinstance(each, ServerChanged) for each in effects)


def test_new_check_in_maintenance_starts_with_the_server_status():
    balancer = configured(service(server(1), server(2)))
    balancer.receive(UseOverrides([override(ServerMode.MAINT)]), 0.0)
    configure(balancer, service(server(1, tcp(1), http(1)), server(2)), now=1.0)
    assert apply_overrides(balancer) == [f"Adding service [10.0.0.1]:tcp:80 to VS {NAME} (ready)"]


def test_last_server_drains_while_the_sorry_server_is_active():
    balancer = configured(service(server(1), sorry_server=at(9)))
    balancer.receive(UseOverrides([override(ServerMode.DRAIN)]), 0.0)
    assert weights(balancer) == {at(1): 0, at(9): 1}


def test_check_lateness_is_the_99th_percentile():
    balancer = Balancer(lambda: 0.0)
    assert balancer.services.checks.lateness_s == 0.0
    configure(balancer, *(service_on_port(port, server(port)) for port in range(1, 200)))
    list(balancer.expire(1.25))
    assert balancer.services.checks.lateness_s == pytest.approx(0.25)


# -- agents -----------------------------------------------------------------------------------------------------------

AGENT = ("AGENT_CHECK", 0)
UNREACHABLE = Result(Failure.CONNECTION_REFUSED)


def agent():
    return AgentCheck(timing=msgspec.structs.replace(TIMING, retry=0), connect=Endpoint("10.0.0.1", 9999), connect_timeout_s=1.0)


def percent(number):
    return Result(detail=f"{number}%", weight=Weight(number, percent=True))


def test_agent_percentage_scales_the_configured_weight():
    scenario = WeightScenario(agent())
    assert scenario.finish_probe(AGENT, percent(55)) == weight_change_lines(10, 5)
    assert scenario.finish_probe(AGENT, percent(1)) == weight_change_lines(5, 1)
    assert scenario.finish_probe(AGENT, percent(0))[0] == weight_change_lines(1, 0)[0]
    scenario.finish_probe(AGENT, percent(200))
    assert scenario.weight() == 20


@pytest.mark.parametrize("silence", [UNREACHABLE, Result(Failure.TIMEOUT), Result(Failure.WRONG_REPLY, "hello")])
def test_unresponsive_agent_keeps_its_last_result(silence):
    scenario = WeightScenario(agent())
    assert scenario.finish_probe(AGENT, silence) == []
    assert scenario.weight() == 10
    scenario.finish_probe(AGENT, percent(50))
    scenario.finish_probe(AGENT, silence)
    assert scenario.weight() == 5
    scenario.finish_probe(AGENT, Result(Failure.AGENT_SAYS, "maint"))
    assert scenario.weight() is None
    assert scenario.finish_probe(AGENT, silence) == scenario.finish_probe(AGENT, silence) == []
    assert scenario.weight() is None
    last = scenario.balancer.services.checks.runners[NAME, at(1), AGENT].machine.last
    assert str(last.reason) == f"agent says: maint; no update since: {silence.reason}"
    scenario.finish_probe(AGENT, Result(detail="up"))
    assert scenario.weight() == 10


# -- wait_for_checks ----------------------------------------------------------------------------------------------------


def test_a_service_can_wait_for_the_first_result_of_every_check():
    slow = tcp(2, warmup_s=0.0, delay_loop_s=0.5)
    scenario = Scenario(service(server(1), server(2, slow), wait_for_checks=True), dead=[at(2)])
    assert scenario.table() == {}
    assert scenario.texts()[1] == f"VS {NAME} accepts no connections until each of its health checks has a result"
    scenario.wait(0.7)
    assert scenario.host.balancer.services.initial_checks.pending == {NAME: {(NAME, at(1), ("TCP_CHECK", 0))}}
    assert scenario.table() == {}
    scenario.wait(1.0)
    assert scenario.table() == {at(1): 1}
    assert scenario.texts()[-1] == f"VS {NAME} now accepts connections: each of its health checks has a result"


def test_waiting_service_keeps_its_table_entry_from_the_previous_run():
    balancer = configured(service(server(1), wait_for_checks=True))
    (wanted,) = balancer.reconciler.desired()
    left = ServiceState(service=msgspec.structs.replace(wanted.service, scheduler="sh"))
    assert balancer.reconciler.differences([left], shared=False) == []


def test_reload_does_not_restart_the_wait_for_checks():
    scenario = Scenario(service(server(1), wait_for_checks=True)).wait(2.0)
    scenario.reload(service(server(1), server(2), wait_for_checks=True))
    assert scenario.table() == {at(1): 1, at(2): 1}


def test_reload_without_wait_for_checks_ends_the_wait():
    scenario = Scenario(service(server(1), wait_for_checks=True), service_on_port(2, server(1), wait_for_checks=True))
    (line,) = [line for line in scenario.reload(service(server(1))) if "accepts" in str(line)]
    assert line.startswith(f"VS {NAME} now accepts")


# -- slow start and max_unavailable ---------------------------------------------------------------------------------------


def test_a_slow_start_reaches_the_table_step_by_step():
    scenario = Scenario(service(server(1, weight=100, slow_start_s=20.0)), dead=[at(1)]).wait(2.0)
    scenario.dead = set()
    scenario.effects.clear()
    scenario.wait(5.5)
    assert f"Adding service [10.0.0.1]:tcp:80 to VS {NAME}, slow start over 20 s" in scenario.texts()
    began = scenario.host.balancer.pools[NAME].servers[at(1)].since
    weights = [scenario.wait(began + at_s - scenario.host.now).table()[at(1)] for at_s in (4.5, 10.5, 18.5, 19.5)]
    assert weights == [25, 55, 95, 100]
    assert not any("Changing weight" in text for text in scenario.texts())


def test_service_can_be_removed_during_a_slow_start():
    scenario = Scenario(service())
    scenario.reload(service(server(1, slow_start_s=20.0)))
    scenario.reload()
    assert (scenario.host.balancer.services.deadline(), scenario.table()) == (None, {})


def test_server_kept_by_max_unavailable_is_reported():
    scenario = Scenario(service(server(1), server(2), max_unavailable=50)).wait(2.0)
    scenario.effects.clear()
    scenario.dead = {at(1), at(2)}
    scenario.wait(10.0)
    assert scenario.table() == {at(2): 1}
    kept = (
        f"Keeping service [10.0.0.2]:tcp:80 of VS {NAME} despite a failed check (connection refused): max_unavailable 50% reached"
    )
    assert kept in scenario.texts()
    assert scenario.events()[-1] == event(2, False, "TCP_CHECK", "connection refused", transition=False)


def test_reload_respects_max_unavailable():
    scenario = WeightScenario(tcp(1))
    servers = [server(number) for number in range(1, 5)]
    configure(scenario.balancer, service(*servers, max_unavailable=25))
    scenario.read("f", 1)
    failing = [server(number, tcp(number), FileCheck(track_file="f", weight=0)) for number in range(1, 5)]
    configure(scenario.balancer, service(*failing, max_unavailable=25), now=1.0)
    assert len(weights(scenario.balancer)) == 3


def test_data_plane_is_ready_only_after_the_first_checks():
    scenario = Scenario(service(server(1), wait_for_checks=True))
    assert PlaneReady() not in scenario.effects
    assert PlaneReady() in scenario.wait(2.0).effects


def test_suspended_checks_are_not_waited_for():
    balancer = on_backup(service_on_port(1, server(1), ha_suspend=True, wait_for_checks=True))
    assert balancer.services.initial_checks.pending == {}


def test_plan_shows_a_service_that_waits_for_its_first_checks():
    scenario = Scenario(service(server(1)))
    steps = scenario.host.plan(
        configuration_of(service(server(1)), service(server(2), endpoint=Endpoint("192.0.2.2", 80), wait_for_checks=True))
    )
    assert [(step.name, step.detail) for step in steps if step.do is StepAction.ADD_SERVICE] == [
        ("TCP 192.0.2.2:80", "after the first checks")
    ]


def test_new_leader_is_scheduled_when_the_running_one_is_removed():
    balancer = Balancer(lambda: 0.0)
    one, other = service(server(1)), service(server(1), endpoint=Endpoint("192.0.2.2", 80))
    configure(balancer, one)
    assert len(balancer.expire(1.0)) == 1
    configure(balancer, one, other, now=1.1)
    configure(balancer, other, now=1.2)
    assert balancer.deadline() is not None


def test_kept_server_retains_its_agent_weight():
    scenario = WeightScenario(agent(), max_unavailable=1)
    more = msgspec.structs.replace(
        scenario.configuration.virtual_servers[0], real_servers=(server(1, agent(), weight=10), server(2))
    )
    configure(scenario.balancer, more)
    scenario.balancer.receive(Observation(TrackerKind.FILE, 0, "none"), 0.0)
    scenario.balancer.pools[NAME].receive(CheckUpdate(at(2), CheckName("TCP_CHECK", 0), False, "timeout"), 1.0)
    scenario.finish_probe(AGENT, percent(0))
    scenario.finish_probe(AGENT, Result(Failure.AGENT_SAYS, "maint"))
    assert scenario.weight() == 0


def test_alpha_server_stays_down_until_its_agent_responds():
    alpha_agent = msgspec.structs.replace(agent(), timing=msgspec.structs.replace(agent().timing, alpha=True))
    scenario = WeightScenario(alpha_agent)
    scenario.finish_probe(AGENT, UNREACHABLE)
    assert scenario.weight() is None
    scenario.finish_probe(AGENT, percent(50))
    assert scenario.weight() == 5
    scenario.finish_probe(AGENT, UNREACHABLE)
    assert scenario.weight() == 5


def test_server_drained_by_agent_stays_in_the_table_with_the_sorry_server():
    scenario = WeightScenario(agent(), sorry_server=at(9))
    scenario.finish_probe(AGENT, percent(0))
    assert weights(scenario.balancer) == {at(1): 0, at(9): 1}
