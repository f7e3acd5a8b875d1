"""Tests of ``relevo explain``: name lookup and the sentences for each object."""

import msgspec
import pytest

from relevo.model.reason import Reason, Why
from relevo.model.service_table import ShieldState
from relevo.observe.explain import explain, remarks
from relevo.observe.explain import server as explain_server
from relevo.observe.explain import service as explain_service
from relevo.observe.snapshot import (
    BalancerSnapshot,
    BgpRouteSnapshot,
    BgpSnapshot,
    DroppedSnapshot,
    SilentDirectorSnapshot,
    TrackerSnapshot,
    VrrpSnapshot,
)
from tests.unit.observe.test_health import NOW, OFFENDER, REFUSED, instance, node, server, service
from tests.unit.web.fake_client import snapshot


def test_ipv6_endpoint_is_found_by_displayed_name():
    shown = snapshot()
    (virtual,) = shown.balancer.services
    servers = (msgspec.structs.replace(virtual.servers[1], address="2001:db8::2"),)
    virtual = msgspec.structs.replace(virtual, address="2001:db8::1", servers=servers)
    shown = msgspec.structs.replace(shown, balancer=msgspec.structs.replace(shown.balancer, services=(virtual,)))
    names = [[name for name, _ in explain(shown, f"[2001:db8::{number}]:80")] for number in (1, 2)]
    assert names == [["TCP [2001:db8::1]:80"], ["[2001:db8::2]:80 of TCP [2001:db8::1]:80"]]


def test_sender_of_dropped_adverts_is_shown_while_recent():
    shown = snapshot()
    (router, *others) = shown.director.instances
    for ago, named in ((2.0, True), (3600.0, False)):
        dropped = DroppedSnapshot("10.0.0.2", "version", shown.taken_at - ago)
        instances = (msgspec.structs.replace(router, dropped=dropped), *others)
        (explained, *_) = explain(
            msgspec.structs.replace(shown, director=msgspec.structs.replace(shown.director, instances=instances)), router.name
        )
        assert ("Adverts from 10.0.0.2 are being dropped, most recently 2.0 s ago: version." in map(str, explained[1])) is named


@pytest.mark.parametrize(
    ("order", "phrase"),
    [("drain", "drained by anna"), ("maint", "taken out of service by anna"), ("weight 7", "set to weight 7 by anna")],
)
def test_override_is_explained_with_user_time_and_reason(order, phrase):
    real = server(1, order=order, ordered_by="anna", ordered_at=NOW - 720, order_reason="disk swap", weight=0)
    sentences = [str(sentence) for sentence in explain_server(real, NOW)]
    override = f"{phrase}, 12 min 0 s ago: disk swap"
    assert sentences[1] == f"It was {override}."
    assert sentences[2].endswith("until you run relevo server … ready.")
    assert list(map(str, remarks(real, NOW))) == [override]
    ((_, sentences),) = explain(node(service(real, server(2))), "192.0.2.80:80")
    assert str(sentences[-1]) == f"1 of 2 servers receive no new connections: 10.0.0.1:80 {override}."


def test_sorry_server_is_not_counted_among_idle_servers():
    servers = [server(1, up=False, in_plane=False), server(9, sorry=True)]
    *_, last = explain_service(service(*servers, up=False, uses_sorry_server=True), BalancerSnapshot(), NOW)
    assert str(last) == "1 of 1 servers receive no new connections: 10.0.0.1:80 weight 0."


def test_override_without_reason_or_user_is_explained():
    real = server(1, order="drain", ordered_by="anna", ordered_at=NOW - 5)
    assert list(map(str, remarks(real, NOW))) == ["drained by anna, 5.0 s ago"]
    previous = server(1, order="drain")
    assert remarks(previous, NOW) == ["drain"]
    assert "It is set to drain by relevo server, which overrides its health checks." in map(str, explain_server(previous, NOW))


@pytest.mark.parametrize(
    ("shield", "said"),
    [
        (
            ShieldState(up=True, above=1000, since_at=NOW - 60, strangers_per_s=9),
            "The SYN challenge has been active for 1 min 0 s; unverified clients are sending 9 SYNs per second.",
        ),
        (
            ShieldState(up=False, above=1000, strangers_per_s=9),
            "The SYN challenge activates above 1000 SYNs per second from unverified clients; the current rate is 9.",
        ),
        (
            ShieldState(up=False, above=None, refused=9, refused_at=NOW, offenders=(OFFENDER,)),
            "New connections from sources that exceed their limits are rejected; top sources: 198.51.100.7.",
        ),
    ],
)
def test_flood_protection_is_explained(shield, said):
    ((_, sentences),) = explain(node(service(server(1), shield=shield)), "192.0.2.80:80")
    assert said in map(str, sentences)


BY_HEARTBEATS = {"takeover_s": 0.44, "takeover_by": "heartbeats"}
IN_FAULT = Reason(Why.PEER_NOT_READY, ("192.0.2.2",))
SILENT = SilentDirectorSnapshot(address="192.0.2.2", name="lb2", since_at=NOW)


def explain_instance(**changes):
    return explain(node(director=VrrpSnapshot(instances=(instance(**changes),))), "VI_1")


def explain_backup(**changes):
    return explain_instance(state="BACKUP", master_address="192.0.2.2", **changes)


def explain_route(**changes):
    route = BgpRouteSnapshot(prefix="198.51.100.0/24", since_at=NOW - 5, **changes)
    return explain(node(bgp=BgpSnapshot(routes=(route,))), route.prefix)


def explain_virtual(balancer=None, **changes):
    return explain(node(service(server(1), **changes), balancer=balancer), "192.0.2.80:80")


def explain_real(**changes):
    return explain(node(service(server(1, **changes))), "10.0.0.1:80")


def script(**changes):
    return (TrackerSnapshot(kind="script", name="well", weight=0, **changes),)


@pytest.mark.parametrize(
    ("explained", "otherwise", "sentence"),
    [
        (explain_backup(master_priority=149), explain_backup(master_priority=150), "will take over shortly"),
        (explain_backup(master_priority=149), explain_backup(master_priority=149, waiting="nopreempt"), "will take over shortly"),
        (explain_backup(master_priority=200), explain_instance(), "The master is 192.0.2.2, with priority 200."),
        (explain_backup(**BY_HEARTBEATS), explain_backup(), "by heartbeats and takes over within 0.44 s."),
        (explain_backup(), explain_backup(**BY_HEARTBEATS), "takes over 3.6 s after the last advert."),
        (explain_backup(takeover_s=3.6, takeover_by="fencing"), explain_backup(), "runs fence_script within 3.6 s"),
        (explain_instance(**BY_HEARTBEATS), explain_instance(), "by heartbeats and takes over within 0.44 s."),
        (explain_instance(takeover_s=3.8, takeover_by="vrrp"), explain_instance(), "highest priority takes over after 3.8 s."),
        (explain_instance(no_successor=IN_FAULT), explain_instance(), "No peer can take over now: peer 192.0.2.2 is in FAULT"),
        (explain_instance(), explain_instance(no_successor=IN_FAULT), "takes over"),
        (explain_instance(), explain(node(balancer={"silent_directors": (SILENT,)}), "VI_1"), "takes over"),
        (explain_instance(state="BACKUP", master_address=""), explain_backup(), "No master has been detected yet"),
        (explain_instance(state="FAULT", reason="no carrier"), explain_backup(), "when the fault clears: no carrier."),
        (explain_instance(priority=140, trackers=script(value=0, contribution=-10)), explain_instance(), "140 = 150 "),
        (explain_instance(trackers=script()), explain_instance(trackers=script(value=1)), "well has no result and is ignored"),
        (
            explain_instance(trackers=script(value=0, fault=True)),
            explain_instance(trackers=script(value=0)),
            "well is down, which causes FAULT state",
        ),
        (
            explain_route(announced=False, detail="no quorum"),
            explain_route(announced=True),
            "WITHHELD for 5.0 s. It will be announced when",
        ),
        (
            explain_route(announced=True),
            explain_route(announced=True, neighbours=("a",)),
            "It has not been exported to any BGP neighbour yet.",
        ),
        (explain_route(announced=True, neighbours=("a", "b")), explain_route(announced=True), "is announced to a, b."),
        (explain_virtual(waits=True), explain_virtual(), "until the first health check results"),
        (explain_virtual(up=False), explain_virtual(up=False, uses_sorry_server=True), "there is no sorry server"),
        (explain_virtual(listening="in use"), explain_virtual(), "It is not listening: in use."),
        (explain_virtual({"plane_error": "gone"}), explain_virtual(), "The data plane has failed: gone."),
        (explain_virtual({"packets": {"drop_filtered": 3}}), explain_virtual(), "at an unknown time (packets dropped: 3)"),
        (explain_real(source="dns"), explain_real(), "discovered through dns"),
        (explain_real(sorry=True), explain_real(), "It is the sorry server"),
        (explain_real(kept=True), explain_real(), "max_unavailable"),
        (explain_real(grows=True), explain_real(), "slow_start"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_sentence_appears_only_when_it_applies(explained, otherwise, sentence):
    said = [" ".join(str(line) for _, lines in things for line in lines) for things in (explained, otherwise)]
    assert [sentence in text for text in said] == [True, False], said


def test_retrying_check_is_explained_as_failed():
    retrying = msgspec.structs.replace(REFUSED, up=True, state="retrying", failures=1)
    *_, last = explain_server(server(1, checks=(retrying,)), NOW)
    assert str(last) == "TCP_CHECK x failed 0.0 s ago: connection refused. Consecutive failures: 1."


@pytest.mark.parametrize(
    ("kind", "value", "said"),
    [("script", 0, "is down"), ("script", 1, "is up"), ("file", 0, "has the value 0"), ("file", -7, "has the value -7")],
)
def test_faulting_tracker_is_explained_with_its_value(kind, value, said):
    tracker = TrackerSnapshot(kind=kind, name="t", weight=0, reverse=value == 1, value=value, fault=True)
    ((_, sentences),) = explain(node(director=VrrpSnapshot(instances=(instance(trackers=(tracker,)),))), "VI_1")
    assert str(sentences[-1]) == f"track_{kind} t {said}, which causes FAULT state."
