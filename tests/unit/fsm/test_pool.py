import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.fsm.check import Cause, Weight
from relevo.fsm.events import (
    BlockQuorumChanged,
    FailoverChanged,
    Log,
    QuorumChanged,
    ServerChanged,
    StandbyChanged,
    WriterChanged,
)
from relevo.fsm.pool import CheckUpdate, CheckWeight, PoolMachine, State, Symbol, WeightsRaised
from relevo.model import Endpoint, Forwarding, Protocol, RealServer, ServerMode, ServerOverride, ServiceKey
from relevo.model.problem_kinds import Kind
from relevo.model.reload import CheckName
from relevo.model.service_table import ServerEntry, ServiceEntry
from relevo.model.services import FloodProtectionSettings, Tunnel, TunnelKind
from relevo.model.single_writer import WriterChoice
from relevo.planes.ipvs import convert
from tests.unit.fsm.transition_coverage import assert_table_is_covered
from tests.unit.node.balancer.fallback_servers import three_blocks
from tests.unit.node.balancer.scenario import NAME, VIP, at, service
from tests.unit.reasons import because

SORRY = Endpoint("127.0.0.1", 8080)
GRE = Tunnel(TunnelKind.GRE)
TCP, OTHER = CheckName("TCP_CHECK", 0), CheckName("TCP_CHECK", 1)
"""Names of two checks of a server."""


def server(number, weight=1, **changes):
    return RealServer(endpoint=at(number), weight=weight, **changes)


def pool(*servers, **changes):
    return PoolMachine(service(*servers, **changes), 0.0)


def four_servers(down=(), **changes):
    """Four servers of weight 1 and one of weight 0; with quorum 2 ± 1: up at 3, down at 0."""
    servers = (*(server(n) for n in range(1, 5)), server(5, 0))
    return PoolMachine(service(*servers, quorum=2, hysteresis=1, **changes), 0.0, [(at(n), TCP, "starts down") for n in down])


def set_check(machine, number, up, *, check=TCP, now=1.0, reason="timeout"):
    return without_duplicate_logs(machine.receive(CheckUpdate(at(number), check, up, "" if up else reason), now))


def without_duplicate_logs(effects):
    """Return the effects without the log lines that duplicate an event; ``test_balancer`` covers those."""
    return [
        effect for effect in effects if not isinstance(effect, Log) or re.match("Changing weight|.* sorry server", effect.text)
    ]


def changed(number, up, check=TCP, reason="", *, transition=False):
    kind = "reload" if check is None else check.kind
    return ServerChanged(NAME, f"[10.0.0.{number}]:tcp:80", up, transition, kind, because(reason))


def transitioned(number, up, check=TCP, reason=""):
    return changed(number, up, check, because(reason), transition=True)


def quorum(up, weight):
    return QuorumChanged(NAME, up, weight)


def sorry(endpoint, used):
    verb, word = ("Adding", "to") if used else ("Removing", "from")
    return Log(f"{verb} sorry server {endpoint.formatted(Protocol.TCP)} {word} VS [192.0.2.1]:tcp:80")


def weight_line(before, after):
    return Log(f"Changing weight from {before} to {after} for active service [10.0.0.1]:tcp:80 of VS [192.0.2.1]:tcp:80")


def weights(machine):
    return {entry.endpoint: entry.weight for entry in machine.desired()[0].servers}


def feed(machine, symbol):
    """Change one server after the other until the live weight yields the symbol."""
    live = {Symbol.QUORUM_REACHED: 3, Symbol.WITHIN_HYSTERESIS: 2, Symbol.BELOW_QUORUM: 0}[symbol]
    if machine.state is State.DOWN:
        set_check(machine, 5, True)
    for number in range(1, 5):
        if machine.servers[at(number)].up is not (number <= live):
            set_check(machine, number, number <= live)


BUILDERS = {State.UP: four_servers, State.DOWN: lambda: four_servers(down=(1, 2, 3, 4, 5))}


def test_every_state_is_reachable_and_every_transition_works(monkeypatch):
    assert_table_is_covered(monkeypatch, PoolMachine, {State.UP}, BUILDERS, feed)


# -- quorum -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("down", "quorum", "hysteresis", "state"),
    [
        ((), 1, 0, State.UP),
        ((1, 2), 2, 0, State.UP),
        ((1, 2), 2, 1, State.DOWN),
        ((1, 2), 3, 0, State.DOWN),
        ((1, 2, 3, 4), 1, 0, State.DOWN),
        ((), 3, 1, State.UP),
        ((), 4, 1, State.DOWN),
        ((1, 2, 3, 4), 0, 0, State.DOWN),
    ],
)
def test_hysteresis_applies_at_startup(down, quorum, hysteresis, state):
    """As in keepalived (update_quorum_state); see ``tests/interop/test_pools_vs_keepalived.py``."""
    servers = [server(n) for n in range(1, 5)]
    machine = PoolMachine(service(*servers, quorum=quorum, hysteresis=hysteresis), 0.0, [(at(n), TCP, "") for n in down])
    assert machine.state is state


@pytest.mark.parametrize("servers", [(), (server(1, 0),)])
def test_pool_without_servers_or_with_only_weight_0_is_down(servers):
    machine = pool(*servers, sorry_server=SORRY)
    assert (machine.state, machine.uses_sorry) == (State.DOWN, True)


def test_initial_failure_of_unknown_server_is_ignored():
    machine = PoolMachine(service(server(1)), 0.0, [(at(9), TCP, "timeout")])
    assert machine.state is State.UP


def test_hysteresis_keeps_the_quorum_between_the_two_limits():
    machine = four_servers()
    steps = [(1, False, []), (2, False, []), (3, False, []), (4, False, [False]), (1, True, []), (2, True, []), (3, True, [True])]
    for number, up, quorum in steps:
        assert [e.up for e in set_check(machine, number, up) if isinstance(e, QuorumChanged)] == quorum


def test_quorum_is_lost_without_live_servers_whatever_the_hysteresis():
    machine = pool(server(1, 9), quorum=2, hysteresis=3)
    assert machine.report_initial_state() == [Log("Gained quorum 2+3=5 <= 9 for VS [192.0.2.1]:tcp:80"), quorum(True, 9)]
    *_, line, event = machine.receive(CheckUpdate(at(1), TCP, False), 1.0)
    assert (line.text, line.kind, event) == (
        "Lost quorum 2-3=-1 > 0 for VS [192.0.2.1]:tcp:80",
        Kind.SERVICE_DOWN,
        quorum(False, 0),
    )
    assert str(machine.servers[at(1)].failing[TCP]) == "not checked yet"
    assert without_duplicate_logs(machine.report_removal()) == []


def test_the_quorum_is_lost_below_quorum_minus_hysteresis():
    machine = pool(server(1, 3), server(2, 2), server(3, 1), quorum=4, hysteresis=1)
    assert set_check(machine, 2, False)[1:] == []  # 4 live
    assert set_check(machine, 3, False)[1:] == []  # 3 live, 3 is the lower limit
    set_check(machine, 3, True)
    assert set_check(machine, 1, False)[1:] == [quorum(False, 1)]


def test_losing_the_last_server_reports_changes_in_order():
    machine = pool(server(1))
    effects = set_check(machine, 1, False, now=7.0)
    assert effects == [transitioned(1, False, TCP, "timeout"), quorum(False, 0)]
    assert machine.since == machine.servers[at(1)].since == 7.0


def test_returning_server_reports_changes_in_order():
    machine = PoolMachine(service(server(1), sorry_server=SORRY), 0.0, [(at(1), TCP, "")])
    effects = set_check(machine, 1, True)
    assert effects == [transitioned(1, True), quorum(True, 1), sorry(SORRY, False)]


def test_each_block_has_its_own_quorum_and_sorry_server():
    def outcome(effects):
        events = [(each.number, each.up) for each in effects if isinstance(each, BlockQuorumChanged)]
        lines = re.findall(r"(Gained|Lost) quorum \d for block (\d)", str(effects))
        assert lines == [("Gained" if up else "Lost", str(number + 1)) for number, up in events]
        return events, "".join(str(weights(machine).get(at(number), "-")) for number in (1, 2, 3, 4, 5, 6, 9)), machine.state

    machine = PoolMachine(three_blocks(), 0.0, [(at(number), TCP, "") for number in (3, 6)])
    assert outcome(machine.report_initial_state()) == ([(0, False), (1, True)], "0--11-1", "up")
    assert outcome(machine.receive(CheckUpdate(at(4), TCP, False), 1.0)) == ([(1, False)], "1---1-1", "down")
    assert outcome(machine.receive(CheckUpdate(at(3), TCP, True), 1.0)) == ([(0, True)], "111-1--", "up")
    set_check(machine, 4, True)
    assert outcome(set_check(machine, 2, False) + set_check(machine, 3, False)) == ([], "1--11--", "up")
    for had_quorum, lost in ((True, [(0, False), (1, False)]), (False, [(1, False)])):
        machine.restore([], [], 2.0, had_quorum=had_quorum)
        assert outcome(machine.report_removal())[0] == lost


def test_use_of_backup_servers_is_reported_at_the_start_at_each_change_and_at_the_removal():
    machine = pool(server(1), server(2, backup=True))
    *_, line, _ = effects = machine.receive(CheckUpdate(at(1), TCP, False), 1.0)
    assert (line.text, line.kind) == (f"VS {NAME} fails over to its backup servers", Kind.SERVICE_ON_BACKUP_SERVERS)
    assert pool(server(2, backup=True)).report_initial_state() == effects[2:]
    assert machine.report_removal()[1] == (ended := FailoverChanged(NAME, uses_backups=False, has_quorum=False))
    down, _, *failback = machine.receive(CheckUpdate(at(2), TCP, False), 2.0)
    assert down == Log(f"Service [10.0.0.2]:tcp:80 of VS {NAME} is down")
    assert (failback, machine.since) == ([Log(f"VS {NAME} no longer uses its backup servers"), ended], 2.0)


def test_only_a_change_of_the_writer_is_reported_and_only_its_weight_counts():
    machine = PoolMachine(service(server(1, 3), server(2), server(3), single_writer=True), 0.0, [(at(3), TCP, "")])
    is_replica = machine.receive(CheckUpdate(at(3), TCP, False, cause=Cause.OTHER_ROLE), 1.0)
    assert [type(effect) for effect in is_replica] == [StandbyChanged]
    assert machine.set_choice(WriterChoice(passing=(at(1),)), 1.0) == []
    line, event, _, gained = machine.set_choice(WriterChoice(at(1)), 2.0)
    assert line == Log(f"Changing the writer of VS {NAME} from none to [10.0.0.1]:tcp:80")
    assert (event, gained, machine.report_removal()[2]) == (
        WriterChanged(NAME, at(1)),
        quorum(True, 3),
        WriterChanged(NAME, None),
    )
    assert machine.receive(CheckUpdate(at(3), TCP, True), 3.0)[0] == Log(f"Service [10.0.0.3]:tcp:80 of VS {NAME} is up")
    assert reconfigure(machine, server(1, 3))[0] == WriterChanged(NAME, None)


# -- checks -----------------------------------------------------------------------------------------------------------


def test_a_server_with_several_checks_is_up_when_all_are():
    machine = pool(server(1), server(2))
    assert set_check(machine, 1, False, check=TCP) == [transitioned(1, False, TCP, "timeout")]
    assert set_check(machine, 1, False, check=OTHER, reason="tls", now=3.0) == [changed(1, False, OTHER, "tls")]
    assert (machine.servers[at(1)].failing, machine.servers[at(1)].since) == ({TCP: "timeout", OTHER: "tls"}, 1.0)
    assert set_check(machine, 1, True, check=TCP) == [changed(1, True)]
    assert set_check(machine, 1, True, check=OTHER) == [transitioned(1, True, OTHER, "")]


def test_failing_check_is_not_a_transition_if_the_server_is_already_down():
    machine = four_servers(down=(1,))
    assert set_check(machine, 1, True, check=OTHER) == [changed(1, True, OTHER)]
    assert set_check(machine, 1, False) == [transitioned(1, False, TCP, "timeout")], "the first result with alpha is reported"
    assert set_check(machine, 1, False, check=OTHER) == [changed(1, False, OTHER, "timeout")]


@pytest.mark.parametrize("mode", ServerMode)
def test_check_event_shows_whether_the_server_is_in_maintenance(mode):
    machine = four_servers()
    machine.set_override(at(1), ServerOverride("", "", mode), 0.5)
    assert [event.in_maintenance for event in set_check(machine, 1, True)] == [mode is ServerMode.MAINT]


def test_outages_and_results_are_counted_across_reloads():
    machine = four_servers(down=(1,))
    assert machine.servers[at(1)].downtime_s(2.0) == 0.0, "the wait for the first result is not an outage"
    for now, passes in ((2.0, True), (10.0, False), (13.0, True), (20.0, False), (25.0, True), (40.0, False)):
        set_check(machine, 1, passes, now=now)
        for _ in range(5 if passes else 7):
            machine.servers[at(1)].record_result(passed=passes)
        reconfigure(machine, server(1), server(2), down=() if passes else (1,), now=now + 0.5)
    counters = [(h.state_changes, h.failed_checks, h.recent_checks, h.downtime_s(40.25)) for h in machine.servers.values()]
    assert counters == [(5, 21, "------+++++-------+++++-------", 3.0 + 5.0 + 0.25), (0, 0, "", 0.0)]


def test_reported_weight_changes_the_quorum_only_while_the_server_is_up():
    machine = PoolMachine(service(server(1, 4), server(2), quorum=4), 0.0, weights={at(1): {OTHER: Weight(1)}})

    def report(weight):
        return without_duplicate_logs(machine.receive(CheckWeight(at(1), TCP, weight), 1.0)), machine.live_weight()

    assert report(None) == report(Weight(0)) == ([], 6)
    assert report(Weight(-3)) == ([weight_line(5, 2), quorum(False, 3)], 3)
    assert report(None) == ([weight_line(2, 5), quorum(True, 6)], 6)
    set_check(machine, 1, False)
    assert report(Weight(2)) == ([], 1)
    assert machine.set_override(at(1), ServerOverride("", "", ServerMode.WEIGHT, 9), 2.0) == []


@pytest.mark.parametrize(
    ("weight", "drains"), [(Weight(0, percent=True), True), (Weight(50, percent=True), False), (Weight(0), False)]
)
def test_only_a_server_that_reports_0_percent_stays_beside_the_sorry_server(weight, drains):
    machine = PoolMachine(service(server(1), quorum=9, sorry_server=SORRY), 0.0, weights={at(1): {TCP: weight, OTHER: Weight(0)}})
    assert (at(1) in weights(machine)) is drains


# -- data plane entries -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "setting",
    [
        {"scheduler": "sh", "scheduler_flags": ("sh-port",), "one_packet": True, "persistence_engine": "sip"},
        {
            "refuses_by_reset": True,
            "flood_protection": FloodProtectionSettings(src_conn_cur=7),
            "persistence_timeout_s": 50,
            "persistence_granularity": 24,
        },
    ],
)
def test_service_entry_matches_configuration(setting):
    setting = {"scheduler": "rr", **setting}
    assert pool(server(1), **setting).desired()[0].service == ServiceEntry(key=ServiceKey(Protocol.TCP, VIP), **setting)


@pytest.mark.parametrize(("versions", "prefixes"), [((False, True), [24, 128]), ((True, False), [24, 32])])
def test_granularity_of_a_mixed_group_applies_to_the_ip_version_of_its_first_member(versions, prefixes):
    keys = tuple(ServiceKey.of_mark(4, ipv6=ipv6) for ipv6 in versions)
    machine = pool(group="G", members=keys, persistence_granularity=24)
    assert [item.service.persistence_granularity for item in machine.desired()] == prefixes


@pytest.mark.parametrize(
    ("scheduler", "declared", "flags"),
    [
        ("mh", ("mh-port", "mh-fallback"), ("mh-fallback", "mh-port")),
        ("sh", ("flag-2", "sh-fallback", "flag-1"), ("sh-fallback", "sh-port")),
        ("rr", ("flag-3", "flag-1"), ("flag-1", "flag-3")),
    ],
)
def test_scheduler_flags_are_normalised_as_data_plane_reads_them(scheduler, declared, flags):
    entry = pool(server(1), scheduler=scheduler, scheduler_flags=declared).desired()[0].service
    assert entry.scheduler_flags == flags
    assert convert.entry_of(convert.service_of(entry), entry.key) == entry


def test_server_entry_matches_configuration():
    setting = {"forwarding": Forwarding.TUN, "tunnel": GRE, "upper_threshold": 9, "lower_threshold": 4, "proxy_protocol": 2}
    assert pool(server(1, 3, **setting)).desired()[0].servers == (ServerEntry(endpoint=at(1), weight=3, **setting),)


def test_servers_keep_configured_order():
    machine = pool(server(2), server(1), server(3))
    set_check(machine, 2, False)
    set_check(machine, 2, True)
    assert list(weights(machine)) == [at(2), at(1), at(3)]


def test_inhibit_on_failure_keeps_server_at_weight_0():
    machine = pool(server(1, 5, inhibit_on_failure=True), server(2))
    set_check(machine, 1, False)
    assert weights(machine) == {at(1): 0, at(2): 1}
    set_check(machine, 1, True)
    assert weights(machine) == {at(1): 5, at(2): 1}


def test_sorry_server_replaces_live_servers_when_quorum_is_lost():
    machine = pool(server(1), server(2), quorum=2, sorry_server=SORRY, forwarding=Forwarding.TUN, tunnel=GRE)
    assert set_check(machine, 1, False)[1:] == [quorum(False, 1), sorry(SORRY, True)]
    assert machine.desired()[0].servers == (ServerEntry(endpoint=SORRY, weight=1, forwarding=Forwarding.TUN, tunnel=GRE),)
    assert set_check(machine, 1, True)[1:] == [quorum(True, 2), sorry(SORRY, False)]
    assert weights(machine) == {at(1): 1, at(2): 1}


def test_live_or_failed_inhibited_server_stays_at_weight_0_with_sorry_server():
    machine = pool(server(1, 5, inhibit_on_failure=True), server(2), quorum=6, sorry_server=SORRY)
    for number in (2, 1):
        set_check(machine, number, False)
        assert weights(machine) == {at(1): 0, SORRY: 1}


def test_sorry_server_inhibit_keeps_it_at_weight_0():
    machine = pool(server(1), sorry_server=SORRY, sorry_server_inhibit=True)
    assert weights(machine) == {at(1): 1, SORRY: 0}
    set_check(machine, 1, False)
    assert weights(machine) == {SORRY: 1}


@pytest.mark.parametrize("inhibit", [True, False])
def test_a_sorry_server_that_is_also_a_real_server_is_listed_once(inhibit):
    declared = server(1, inhibit_on_failure=True)
    machine = pool(declared, server(2), sorry_server=at(1), sorry_server_inhibit=inhibit, quorum=2)
    set_check(machine, 2, False)
    assert [(entry.endpoint, entry.weight) for entry in machine.desired()[0].servers] == [(at(1), 1)]
    assert reconfigure(machine, declared, server(2, inhibit_on_failure=True), down=(2,), sorry_server=at(1), quorum=2) == []
    assert [(entry.endpoint, entry.weight) for entry in machine.desired()[0].servers] == [(at(2), 0), (at(1), 1)]


@given(st.lists(st.tuples(st.integers(1, 4), st.integers(0, 1), st.booleans()), max_size=30), st.integers(1, 4), st.booleans())
def test_data_plane_has_live_servers_or_only_sorry_server(results, quorum, sorry):
    machine = pool(*(server(n) for n in range(1, 5)), quorum=quorum, sorry_server=SORRY if sorry else None)
    failing = set()
    for number, check, up in results:
        was = machine.state
        effects = set_check(machine, number, up, check=(TCP, OTHER)[check])
        (failing.discard if up else failing.add)((number, check))
        live = {at(n) for n in range(1, 5)} - {at(n) for n, _ in failing}
        assert machine.live_weight() == len(live)
        assert (machine.state is State.UP) is (len(live) >= quorum)
        assert set(weights(machine)) == ({SORRY} if machine.uses_sorry else live)
        assert any(isinstance(e, QuorumChanged) for e in effects) is (machine.state is not was)
        assert machine.uses_sorry is (sorry and machine.state is State.DOWN)


def test_a_live_server_that_is_also_the_inhibited_sorry_server_keeps_its_weight():
    machine = pool(server(1, weight=3), server(2), sorry_server=at(1), sorry_server_inhibit=True)
    assert weights(machine) == {at(1): 3, at(2): 1}


def test_virtual_server_group_has_one_entry_per_member():
    keys = (ServiceKey(Protocol.TCP, VIP), ServiceKey(Protocol.TCP, Endpoint("192.0.2.2", 8080)), ServiceKey.of_mark(4))
    anywhere = RealServer(endpoint=Endpoint("10.0.0.9"))
    machine = pool(server(1), anywhere, group="G", members=keys, sorry_server=Endpoint("10.0.0.99"))
    entries = machine.desired()
    assert [item.service.key for item in entries] == list(keys)
    assert [[entry.endpoint.port for entry in item.servers] for item in entries] == [[80, 80], [80, 8080], [80, 0]]
    machine.receive(CheckUpdate(at(1), TCP, False, "gone"), 1.0)
    machine.receive(CheckUpdate(anywhere.endpoint, TCP, False, "gone"), 1.0)
    assert [[str(entry.endpoint) for entry in item.servers] for item in machine.desired()] == [
        ["10.0.0.99:80"],
        ["10.0.0.99:8080"],
        ["10.0.0.99:0"],
    ]


def test_local_addresses_apply_only_to_fullnat_servers():
    both = (server(1, forwarding=Forwarding.FULLNAT), server(2))
    entries = pool(*both, local_addresses=("10.0.0.7", "fd00::7")).desired()[0].servers
    assert [entry.local_addresses for entry in entries] == [("10.0.0.7",), ()]


def test_server_without_a_port_keeps_the_port_of_the_client_in_a_port_range():
    keys = (ServiceKey(Protocol.TCP, VIP, last_port=90),)
    machine = pool(RealServer(endpoint=Endpoint("10.0.0.9")), group="G", members=keys)
    assert weights(machine) == {Endpoint("10.0.0.9"): 1}


# -- reloads ----------------------------------------------------------------------------------------------------------


def reconfigure(machine, *servers, down=(), now=5.0, **changes):
    return without_duplicate_logs(machine.reconfigure(service(*servers, **changes), {at(n): {TCP: "timeout"} for n in down}, now))


def test_reload_with_same_configuration_changes_nothing():
    machine = pool(server(1), server(2))
    set_check(machine, 2, False)
    assert reconfigure(machine, server(1), server(2), down=(2,)) == []
    assert [health.since for health in machine.servers.values()] == [0.0, 1.0]


def test_adding_a_live_server_gains_the_quorum():
    machine = pool(server(1))
    set_check(machine, 1, False)
    assert reconfigure(machine, server(1), server(2), down=(1,)) == [
        transitioned(2, True, None, "added to the configuration"),
        quorum(True, 1),
    ]


def test_hysteresis_persists_across_reload():
    machine = pool(server(1), server(2), server(3), quorum=2, hysteresis=1)
    set_check(machine, 2, False)
    set_check(machine, 3, False)
    assert reconfigure(machine, server(1), server(2), server(3, 2), down=(2, 3), quorum=2, hysteresis=1) == []
    assert machine.state is State.UP


def test_raising_quorum_above_live_weight_loses_it():
    machine = pool(server(1), server(2))
    assert reconfigure(machine, server(1), server(2), quorum=3) == [quorum(False, 2)]


def test_a_changed_weight_of_a_server_in_service_is_reported():
    machine = pool(server(1), server(2))
    set_check(machine, 2, False)
    assert reconfigure(machine, server(1, 3), server(2, 3), down=(2,)) == [weight_line(1, 3)]


def test_a_server_whose_failed_check_is_removed_returns():
    machine = pool(server(1), server(2))
    set_check(machine, 2, False)
    assert reconfigure(machine, server(1), server(2)) == [transitioned(2, True, None, "its failed check was removed")]
    assert machine.servers[at(2)].since == 5.0
    assert reconfigure(machine, server(1), server(2), down=(2,)) == [transitioned(2, False, None, "timeout")]


OTHER_SORRY = Endpoint("127.0.0.1", 9090)


@pytest.mark.parametrize(
    ("before", "after", "changes"),
    [
        (SORRY, OTHER_SORRY, [sorry(SORRY, False), sorry(OTHER_SORRY, True)]),
        (SORRY, None, [sorry(SORRY, False)]),
        (None, SORRY, [sorry(SORRY, True)]),
        (SORRY, SORRY, []),
    ],
)
def test_a_replaced_sorry_server_in_service_is_reported(before, after, changes):
    machine = pool(server(1), sorry_server=before)
    set_check(machine, 1, False)
    assert reconfigure(machine, server(1), down=(1,), sorry_server=after) == changes


def test_reload_that_gains_quorum_and_changes_sorry_server_removes_previous_one():
    machine = pool(server(1), sorry_server=SORRY)
    set_check(machine, 1, False)
    effects = reconfigure(machine, server(1), server(2), down=(1,), sorry_server=OTHER_SORRY)
    assert effects[-2:] == [quorum(True, 1), sorry(SORRY, False)]


# -- max_unavailable ---------------------------------------------------------------------------------------------------


def up(machine):
    return [number for number in range(1, 7) if at(number) in machine.servers and machine.servers[at(number)].up]


def with_max_unavailable(count=4, percent=50, **changes):
    return pool(*(server(n) for n in range(1, count + 1)), max_unavailable=percent, **changes)


def test_max_unavailable_limits_removed_servers():
    machine = with_max_unavailable(sorry_server=SORRY)
    assert [set_check(machine, n, False) for n in (2, 4)] == [[transitioned(n, False, TCP, "timeout")] for n in (2, 4)]
    assert set_check(machine, 1, False) == [changed(1, False, TCP, "timeout")]
    assert set_check(machine, 3, False) == [changed(3, False, TCP, "timeout")]
    assert (up(machine), machine.state, machine.uses_sorry) == ([1, 3], State.UP, False)


def test_kept_server_is_removed_when_another_returns():
    machine = with_max_unavailable()
    for now, number in enumerate((2, 4, 3, 1)):
        set_check(machine, number, False, now=float(now))
    assert set_check(machine, 4, True, now=9.0) == [
        transitioned(4, True),
        transitioned(3, False, TCP, "timeout"),
    ]
    assert up(machine) == [1, 4]
    assert machine.servers[at(3)].since == 9.0
    assert set_check(machine, 1, True) == [changed(1, True)]
    assert (up(machine), machine.servers[at(1)].fail_open_since) == ([1, 4], None)


@pytest.mark.parametrize(("percent", "removed"), [(1, 1), (0, 4), (49, 1), (50, 2), (100, 4)])
def test_max_unavailable_allows_at_least_one_removal_and_0_disables_it(percent, removed):
    machine = with_max_unavailable(4, percent)
    for number in range(1, 5):
        set_check(machine, number, False)
    assert up(machine) == list(range(removed + 1, 5))


@pytest.mark.parametrize("had_quorum", [False, True])
@pytest.mark.parametrize(("quorum", "is_up"), [(1, True), (2, None), (4, False)])
def test_restored_pool_keeps_servers_up_to_the_limit_and_its_quorum_within_the_hysteresis(had_quorum, quorum, is_up):
    declared = with_max_unavailable(quorum=quorum, hysteresis=1).service
    machine = PoolMachine(declared, 0.0, [(at(number), TCP, "timeout") for number in (1, 2, 3)])
    assert weights(machine) == {at(4): 1}
    machine.restore([at(1)], [at(3), at(2)], 5.0, had_quorum=had_quorum)
    assert (weights(machine), machine.live_weight()) == ({at(3): 1, at(4): 1}, 2)
    assert (machine.state is State.UP) is (had_quorum if is_up is None else is_up)
    assert [set_check(machine, number, False)[0].transition for number in (1, 2)] == [False, True]
    set_check(machine, 1, True)
    assert up(machine) == [1, 4]


def test_reload_that_adds_a_failing_check_keeps_servers_within_the_limit():
    machine = with_max_unavailable(2, 1)
    assert reconfigure(machine, server(1), server(2), down=(1, 2), max_unavailable=1) == [transitioned(1, False, TCP, "timeout")]


def test_reload_that_removes_max_unavailable_removes_all_failed_servers():
    machine = with_max_unavailable()
    for number in range(1, 5):
        set_check(machine, number, False)
    failing = {at(number): {TCP: "timeout"} for number in range(1, 5)}
    assert machine.reconfigure(with_max_unavailable().service, failing, 2.0) == []
    assert up(machine) == [3, 4]
    effects = reconfigure(machine, *map(server, range(1, 5)), down=range(1, 5))
    assert [type(each) for each in effects] == [ServerChanged, ServerChanged, QuorumChanged]


@given(st.lists(st.tuples(st.integers(1, 6), st.booleans(), st.sampled_from([TCP, OTHER]))), st.integers(1, 100))
def test_removed_servers_never_exceed_limit_and_all_return_on_recovery(results, percent):
    machine = with_max_unavailable(6, percent)
    for now, (number, passes, check) in enumerate(results):
        set_check(machine, number, passes, check=check, now=float(now))
        out = 6 - len(up(machine))
        failing = sum(not health.passes for health in machine.servers.values())
        assert out == min(failing, max(1, 6 * percent // 100))
        assert machine.live_weight() == len(up(machine))
    for number in range(1, 7):
        for check in (TCP, OTHER):
            set_check(machine, number, True, check=check, now=1e6)
    assert up(machine) == [1, 2, 3, 4, 5, 6]


# -- slow start --------------------------------------------------------------------------------------------------------


def slow(weight=100, **changes):
    return pool(server(1, weight, slow_start_s=20.0), server(2, weight), **changes)


def test_slow_start_raises_weight_in_steps():
    machine = slow()
    assert (weights(machine), machine.deadline(), machine.expire(0.5)) == ({at(1): 100, at(2): 100}, None, [])
    set_check(machine, 1, False)
    set_check(machine, 1, True, now=10.0)
    assert (weights(machine)[at(1)], machine.deadline()) == (5, 11.0)
    assert machine.expire(10.9) == []
    assert machine.expire(11.0) == [WeightsRaised()]
    assert weights(machine)[at(1)] == 10
    machine.expire(20.0)
    assert weights(machine)[at(1)] == 55
    machine.expire(29.0)
    assert (weights(machine)[at(1)], machine.deadline()) == (100, None)


def test_quorum_uses_full_weight_during_slow_start():
    machine = slow(quorum=200)
    assert machine.receive(CheckUpdate(at(1), TCP, False), 1.0)[0].text.endswith("from VS [192.0.2.1]:tcp:80")
    assert machine.state is State.DOWN
    set_check(machine, 1, True, now=10.0)
    assert (machine.state, machine.live_weight()) == (State.UP, 200)


def test_reload_continues_slow_start_and_begins_one_for_new_server():
    machine = slow()
    set_check(machine, 1, False)
    set_check(machine, 1, True, now=10.0)
    machine.expire(15.0)
    more = service(server(1, 50, slow_start_s=20.0), server(3, 40, slow_start_s=10.0))
    machine.reconfigure(more, {}, 15.5)
    assert weights(machine) == {at(1): 15, at(3): 2}
    machine.reconfigure(service(server(1, 50), server(3, 40)), {}, 16.0)
    assert (weights(machine), machine.deadline()) == ({at(1): 50, at(3): 40}, None)


def test_slow_start_has_weight_0_only_if_drained_and_ends_with_a_failure():
    machine = slow(2)
    set_check(machine, 1, False)
    set_check(machine, 1, True, now=10.0)
    assert weights(machine)[at(1)] == 1
    machine.set_override(at(1), ServerOverride("", "", ServerMode.DRAIN, weight=7), 10.1)
    assert weights(machine)[at(1)] == 0
    set_check(machine, 1, False, now=10.2)
    assert machine.deadline() is None


def test_kept_server_leaving_maintenance_is_removed_when_limit_allows():
    machine = with_max_unavailable(3, 34)
    set_check(machine, 1, False)
    set_check(machine, 2, False)
    machine.set_override(at(2), ServerOverride("", "", ServerMode.MAINT), 2.0)
    set_check(machine, 1, True)
    machine.set_override(at(2), None, 3.0)
    assert up(machine) == [1, 3]


def test_slow_start_steps_of_many_servers_are_batched():
    machine = pool(*(server(n, 100, slow_start_s=20.0) for n in range(1, 5)))
    for number in range(1, 5):
        set_check(machine, number, False)
        set_check(machine, number, True, now=10.0 + number / 10)
    assert machine.deadline() == 11.1
    machine.expire(11.1)
    assert machine.deadline() == 12.1
    machine.expire(12.1)
    assert weights(machine) == {at(1): 15, at(2): 10, at(3): 10, at(4): 10}
