"""Tests of ``relevo explain``: name lookup and the sentences for each object."""

import pytest
from msgspec.structs import replace

from relevo.model.plane_state import FloodProtectionState, Handshakes
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import (
    BfdSnapshot,
    BgpRouteSnapshot,
    BgpSnapshot,
    DroppedSnapshot,
    TrackerSnapshot,
    UnreachableDirectorSnapshot,
    VrrpSnapshot,
)
from relevo.observe.explain import explain
from relevo.observe.wording import format_duration, format_milliseconds
from tests.unit.observe.snapshots import DOWN, LIMITED_SOURCE, NOW, PEER, REFUSED, TLS, node, router, server, service


def test_ipv6_endpoint_is_found_by_displayed_name():
    shown = node(service(server(1, address="2001:db8::2"), address="2001:db8::1"))
    names = [[name for name, _ in explain(shown, f"[2001:db8::{number}]:80")] for number in (1, 2)]
    assert names == [["TCP [2001:db8::1]:80"], ["[2001:db8::2]:80 of TCP [2001:db8::1]:80"]]


BY_HEARTBEATS = {"takeover_s": 0.44, "takeover_by": "heartbeats"}
IN_FAULT = Reason(ReasonKind.PEER_NOT_READY, ("192.0.2.2",))
RISING = Reason(ReasonKind.CHECK_RISING, ("1", "3"))
SILENT = UnreachableDirectorSnapshot(address="192.0.2.2", name="lb2", since_at=NOW)


def text(name, *services, **changes):
    return node(*services, **changes), name


def master(balancer=None, **changes):
    return text("VI_1", balancer=balancer, **router(**changes))


def backup(**changes):
    return master(**{"state": "BACKUP", "master_address": "192.0.2.2", "master_priority": 150} | changes)


def tracker(kind="script", **changes):
    return master(trackers=(TrackerSnapshot(kind=kind, name="t", weight=0, **changes),))


def route(**changes):
    return text("10.9.0.0", bgp=BgpSnapshot(routes=(BgpRouteSnapshot(prefix="10.9.0.0/24", since_at=NOW - 5, **changes),)))


def virtual(*servers, balancer=None, **changes):
    return text("192.0.2.80:80", service(server(1), *servers, **changes), balancer=balancer)


def real(**changes):
    return text("10.0.0.1:80", service(server(1, **changes)))


def checked(**changes):
    return real(checks=(replace(REFUSED, last_at=NOW - 2, **changes),))


BY_ANNA = {"overridden_by": "anna", "overridden_at": NOW - 720}
FILTERED, SHOP = {"packets": {"drop_filtered": 3}}, service(server(1), sorry_server="10.0.0.9:80")
SESSION = BfdSnapshot(name="B", neighbour="192.0.2.9", state="DOWN", reason="timeout", since_at=NOW - 4, detection_s=1)
LB2 = replace(PEER, name="lb2", address="192.0.2.2", heard_at=NOW - 2)
CASES = [  # a state, a usual state, and the sentences that only the first has
    (master(), [],
     "MASTER for 1 min 0 s: started. Its priority is 150. It stays master until it fails or receives an advert with a higher "
     "priority. If it stops advertising, a backup with the same settings takes over after 3.6 s."),
    (master(**BY_HEARTBEATS), master(),
     "If this node crashes, a backup detects that by heartbeats and takes over within 0.44 s."),
    (master(takeover_s=3.7, takeover_by="fencing"), master(),
     "If this node crashes, a backup runs fence_script within 3.7 s, and takes over if it succeeds."),
    (master(takeover_s=3.8, takeover_by="vrrp"), master(takeover_s=3.6),
     "If it stops advertising, the backup with the highest priority takes over after 3.8 s."),
    (master(no_successor=IN_FAULT), master(),
     "No peer can take over now: peer 192.0.2.2 is in FAULT state, starting or stopping."),
    (master({"unreachable_directors": (SILENT,), "directors": (PEER,)}), master(),
     "It is unknown whether a backup would take over, because no hellos arrive from lb2."),
    (master({"unreachable_directors": (SILENT,), "directors": (PEER, LB2)}), master(), ""),
    (master(took_over_at=NOW - 70, took_over=IN_FAULT), master(),
     "It last took over 1 min 10 s ago: peer 192.0.2.2 is in FAULT state, starting or stopping."),
    (master(dropped=DroppedSnapshot("10.0.0.2", "version", NOW - 60)), master(),
     "Adverts from 10.0.0.2 are being dropped, most recently 1 min 0 s ago: version. The sender may also be master; compare "
     "the two configurations with relevo pair."),
    (master(took_over_at=NOW - 70, dropped=DroppedSnapshot("10.0.0.2", "version", NOW - 61)), master(), ""),
    (master(not_set=("route a", "rule b")), master(), "Not set in the kernel: route a, rule b."),
    (master(priority=1), master(), "Its priority is lowered to 1 during a local failure, so that a healthy node takes over."),
    (master(state="FAULT", why=Reason(ReasonKind.STOPPED)), master(),
     "FAULT for 1 min 0 s: stopped. It rejoins the election when the fault clears: stopped."),
    (master(state="BACKUP"), master(),
     "BACKUP for 1 min 0 s: started. No master has been detected yet; this node takes over after 3.6 s without an advert."),
    (backup(), master(state="BACKUP"),
     "The master is 192.0.2.2, with priority 150. If the master stops advertising, this node takes over 3.6 s after the last "
     "advert."),
    (backup(master_priority=149), backup(),
     "The master is 192.0.2.2, with priority 149. This node will take over shortly because its priority is higher."),
    (backup(master_priority=149, waiting="nopreempt"), backup(),
     "The master is 192.0.2.2, with priority 149. It does not preempt the lower-priority master because nopreempt is set."),
    (backup(**BY_HEARTBEATS), backup(),
     "If the master crashes, this node detects that by heartbeats and takes over within 0.44 s. If only the master's daemon "
     "hangs, VRRP's master-down time of 3.6 s applies."),
    (backup(takeover_s=3.7, takeover_by="fencing"), backup(),
     "If the master crashes, this node runs fence_script within 3.7 s, and takes over if it succeeds."),
    (master(priority=140, trackers=(TrackerSnapshot(kind="script", name="t", weight=-9, value=0, contribution=-10),)), master(),
     "Its priority is 140 = 150 -10 (t)."),
    (tracker(), tracker(value=1), "track_script t has no result and is ignored."),
    (tracker(value=0, fault=True), tracker(value=0), "track_script t is down, which causes FAULT state."),
    (tracker(value=1, fault=True, reverse=True), master(), "track_script t is up, which causes FAULT state."),
    (tracker("file", value=-7, fault=True), master(), "track_file t has the value -7, which causes FAULT state."),
    (route(announced=False, detail="no quorum"), [],
     "WITHHELD for 5.0 s. It will be announced when this condition clears: no quorum."),
    (route(announced=True), [], "ANNOUNCED for 5.0 s. It has not been exported to any BGP neighbour yet."),
    (route(announced=True, neighbours=("a", "b")), route(announced=True), "10.9.0.0/24 is announced to a, b."),
    (virtual(server(2, weight=4), quorum=2), [], "UP for 30 s: total server weight 5, quorum 2."),
    (virtual(server(2, unused=Reason(ReasonKind.OVERLOADED, ("8",))), live_weight=1), virtual(),
     "1 of 2 servers receive no new connections: 10.0.0.2:80 its connections (active + inactive) have reached uthreshold 8."),
    (virtual(awaiting_checks=True), virtual(),
     "DOWN, although it has quorum: total server weight 1, quorum 1. "
     "It accepts no connections until the first health check results are available."),
    (virtual(server(2, weight=0), up=False), virtual(),
     "DOWN for 30 s: total server weight 1, quorum 1. The remaining servers receive the traffic because there is no sorry "
     "server. 1 of 2 servers receive no new connections: 10.0.0.2:80 weight 0."),
    (virtual(server(9, sorry=True, weight=0), up=False, uses_sorry_server=True), virtual(up=False),
     "SORRY for 30 s: total server weight 1, quorum 1. The sorry server receives the traffic."),
    (text("192.0.2.80:80", service(server(1, **DOWN))), [],
     "DOWN for 30 s: total server weight 0, quorum 1. No server is available to clients, and there is no sorry server. 1 of 1 "
     "servers receive no new connections: 10.0.0.1:80 TCP_CHECK: connection refused."),
    (virtual(*[server(2, override="maint", **DOWN)] * 6), virtual(),
     "6 of 7 servers receive no new connections: " + "10.0.0.2:80 maint and TCP_CHECK: connection refused; " * 5 + "…."),
    (virtual(listen_error="in use", balancer={"plane_error": "gone"}), virtual(),
     "DOWN, although it has quorum: total server weight 1, quorum 1. "
     "It is not listening: in use. The data plane has failed: gone."),
    (virtual(server(2, writer=True)), virtual(server(2)), "Only the writer, 10.0.0.2:80, receives connections (single_writer)."),
    (virtual(no_writer=IN_FAULT), virtual(), f"It has no writer: {IN_FAULT}."),
    (virtual(single_writer=True), virtual(), "It has no writer until exactly one server passes its checks (single_writer)."),
    (virtual(uses_backup_servers=True), virtual(),
     "The backup servers receive the traffic until enough primary servers have recovered."),
    (virtual(balancer=FILTERED), virtual(),
     "The host firewall has dropped new connections at an unknown time (packets dropped: 3)."),
    (virtual(balancer=FILTERED | {"filtered_at": NOW - 59}), virtual(),
     "The host firewall is dropping new connections, not necessarily to this service (packets dropped: 3, most recently 59 s "
     "ago); see nft list ruleset."),
    (virtual(balancer=FILTERED | {"filtered_at": NOW - 60}), virtual(),
     "The host firewall has dropped no new connections for 1 min 0 s (packets dropped earlier: 3)."),
    (virtual(flood_protection=FloodProtectionState(up=True, above=1000, since_at=NOW - 60, unverified_syns_per_s=9)), virtual(),
     "The SYN challenge has been active for 1 min 0 s; unverified clients are sending 9 SYNs per second."),
    (virtual(flood_protection=FloodProtectionState(up=False, above=1000, unverified_syns_per_s=9)), virtual(),
     "The SYN challenge activates above 1000 SYNs per second from unverified clients; the current rate is 9."),
    (virtual(flood_protection=FloodProtectionState(up=False, above=None, limited_sources=(LIMITED_SOURCE,))), virtual(),
     "New connections from sources that exceed their limits are rejected; top sources: 198.51.100.7."),
    (text("TCP 192.0.2.80:80", SHOP, **router(state="BACKUP")), virtual(),
     "This node receives no client traffic because VI_1 is in BACKUP state."),
    (text("TCP 192.0.2.80:80", SHOP, **router(state="BACKUP", addresses=("192.0.2.81/24",))), virtual(), ""),
    (text("10.0.0.9", SHOP), [],
     "It is the sorry server, which receives traffic while the virtual server has no quorum. It is not in the data plane and "
     "receives no connections."),
    (text("10.9.0.1", balancer={"other_services": ("TCP 10.9.0.1:80",)}), [],
     "It is not in the configuration, so its servers are not health-checked; list them with relevo ipvsadm -L -n. It was added "
     "with relevo ipvsadm and is lost when the daemon or the balancer process restarts."),
    (text("B", vrrp=VrrpSnapshot(sessions=(SESSION,))), [], "DOWN for 4.0 s: timeout."),
    (text("lb2", balancer={"directors": (PEER, LB2)}), [], "Health reported 2.0 s ago: -."),
    (text("lb2", balancer={"directors": (PEER, replace(LB2, level="warning", worst="no room"))}), [],
     "Health reported 2.0 s ago: warning: no room."),
    (text("lb2", balancer={"directors": (PEER, LB2), "unreachable_directors": (SILENT,)}), [], "UNREACHABLE for 0.0 s."),
    (real(weight=2, declared_weight=3, active=11, half_open=4, inactive=5), [],
     "UP for 1.0 s. Its weight in the data plane is 2 (configured: 3). Active connections: 7. Half-open connections: 4."),
    (real(up=False, in_plane=False, source="dns", sorry=True), [],
     "SORRY. It was discovered through dns. It is the sorry server, which receives traffic while the virtual server "
     "has no quorum. It is not in the data plane and receives no connections."),
    (real(fail_open=True, grows=True, handshakes=Handshakes(6)), real(),
     "KEPT. Its checks fail, but it stays in service because too many other servers are down (max_unavailable). It recovered "
     "recently, and its weight is ramping up (slow_start)."),
    (real(in_plane=False, unused=Reason(ReasonKind.NOT_IN_PLANE)), real(),
     "It receives no new connections: it is not installed in the data plane."),
    (real(override="drain", override_reason="disk swap", unused=Reason(ReasonKind.NOT_IN_PLANE), **BY_ANNA), real(),
     "DRAIN for 12 min 0 s. It was drained by anna, 12 min 0 s ago: disk swap. To clear this override, "
     "run relevo server … ready."),
    (real(override="maint", **BY_ANNA), real(override="drain", **BY_ANNA),
     "MAINT for 12 min 0 s. It was taken out of service by anna, 12 min 0 s ago."),
    (real(override="weight 7", **BY_ANNA), real(override="drain", **BY_ANNA),
     "UP for 1.0 s. It was set to weight 7 by anna, 12 min 0 s ago."),
    (real(writer=True), real(), "It is the writer, and keeps its sessions until it reports another role or is replaced."),
    (real(backup=True), real(), "It is a backup server, which receives traffic after the primary servers have failed."),
    (real(standby=True), real(), "STANDBY for 1.0 s. It has another role than its checks require, so they are expected to fail."),
    (real(override="weight 0", unused=IN_FAULT), real(override="weight 0"), ""),
    (real(override="drain"), real(), "DRAIN. It is set to drain by relevo server."),
    (real(handshakes=Handshakes(6, 2, 0, 1), failed_checks=8, downtime_s=9.5), real(),
     "TCP handshakes: 6 succeeded, 2 failed, 0 refused. Failed checks: 8. State changes: 0. Total downtime: 9.5 s."),
    (real(handshakes=Handshakes(6, 0, 3), state_changes=2), real(),
     "TCP handshakes: 6 succeeded, 0 failed, 3 refused. Failed checks: 0. State changes: 2. Total downtime: 0.0 s."),
    (checked(up=True, failures=1, duration_s=0.25), real(),
     "Its last health check took 250 ms. TCP_CHECK x failed 2.0 s ago: connection refused. Consecutive failures: 1."),
    (checked(up=True, last_result="ok"), real(), "TCP_CHECK x succeeded 2.0 s ago: ok."),
    (checked(why=Reason(ReasonKind.NOT_RUN, ("no port",))), real(),
     "TCP_CHECK x was not run: no port. Its previous status still applies."),
    (checked(why=RISING), real(), f"TCP_CHECK x succeeded 2.0 s ago: {RISING}."),
    (checked(), real(), "TCP_CHECK x failed 2.0 s ago: connection refused. Consecutive failures: 0."),
    (real(checks=(TLS, TLS)), real(checks=(replace(TLS, certificate=None),)),
     "Its certificate for shop.example.com is valid from 2026-10-03 04:00 UTC to 2027-01-15 07:59 UTC."),
    (real(checks=(replace(TLS, certificate=None),)), real(), "SSL_GET has not run yet."),
]  # fmt: skip


@pytest.mark.parametrize(("state", "usual", "expected"), CASES, ids=[expected[:50] for *_, expected in CASES])
def test_state_adds_exactly_its_sentences(state, usual, expected):
    shown, usual = ([str(each) for _, said in explain(*case) for each in said] if case else [] for case in (state, usual))
    assert " ".join(sentence for sentence in shown if sentence not in usual) == expected


def test_durations_have_their_two_largest_units():
    expected = {-1: "0.0 s", 9.94: "9.9 s", 10: "10 s", 3599: "59 min 59 s", 7199: "1 h 59 min", 86400: "1 d 0 h"}
    assert {seconds: format_duration(seconds) for seconds in expected} == expected
    assert [format_milliseconds(seconds) for seconds in (0.00123, 0.01, 2.502)] == ["1.2 ms", "10 ms", "2502 ms"]


@pytest.mark.parametrize(
    ("addresses", "is_up", "instance", "is_named"),
    [
        (["192.0.2.1"], False, {}, True),
        (["127.0.0.1"], False, {}, True),
        (["192.0.2.1"], True, {}, False),
        (["192.0.2.1", "192.0.2.2"], False, {}, False),
        (["192.0.2.1"], False, {"state": "BACKUP"}, False),
        (["192.0.2.1"], False, {"trackers": (TrackerSnapshot(kind="virtual_server", name="web", weight=-10),)}, False),
    ],
)
def test_master_whose_own_servers_are_down_names_track_virtual_server(addresses, is_up, instance, is_named):
    servers = (server(1, address=address, **({} if is_up else DOWN)) for address in addresses)
    ((_, sentences),) = explain(node(service(*servers), **router(**instance)), "192.0.2.80:80")
    assert any("add track_virtual_server to VI_1" in str(sentence) for sentence in sentences) is is_named
