"""What ``relevo explain`` says of one thing of a running daemon: by which names it is found."""

import msgspec
import pytest

from relevo.model.service_table import ShieldState
from relevo.observe.explain import explain, ordered
from relevo.observe.explain import server as explain_server
from relevo.observe.explain import service as explain_service
from relevo.observe.snapshot import (
    BalancerSnapshot,
    BgpRouteSnapshot,
    BgpSnapshot,
    DirectorSnapshot,
    DroppedSnapshot,
    TrackerSnapshot,
)
from tests.unit.observe.test_health import NOW, OFFENDER, REFUSED, instance, node, server, service
from tests.unit.web.fake_client import snapshot


def test_a_port_at_an_ipv6_address_is_found_as_it_is_shown():
    shown = snapshot()
    (virtual,) = shown.balancer.services
    servers = (msgspec.structs.replace(virtual.servers[1], address="2001:db8::2"),)
    virtual = msgspec.structs.replace(virtual, address="2001:db8::1", servers=servers)
    shown = msgspec.structs.replace(shown, balancer=msgspec.structs.replace(shown.balancer, services=(virtual,)))
    names = [[name for name, _ in explain(shown, f"[2001:db8::{number}]:80")] for number in (1, 2)]
    assert names == [["TCP [2001:db8::1]:80"], ["[2001:db8::2]:80 of TCP [2001:db8::1]:80"]]


def test_who_sends_adverts_that_are_dropped_is_named_while_it_matters():
    shown = snapshot()
    (router, *others) = shown.director.instances
    for ago, named in ((2.0, True), (3600.0, False)):
        dropped = DroppedSnapshot("10.0.0.2", "version", shown.taken_at - ago)
        instances = (msgspec.structs.replace(router, dropped=dropped), *others)
        (explained, *_) = explain(
            msgspec.structs.replace(shown, director=msgspec.structs.replace(shown.director, instances=instances)), router.name
        )
        assert ("Adverts of 10.0.0.2 are dropped, the last one 2.0 s ago: version." in map(str, explained[1])) is named


@pytest.mark.parametrize(
    ("order", "said"),
    [("drain", "Drained by anna"), ("maint", "Taken out of service by anna"), ("weight 7", "Given weight 7 by anna")],
)
def test_who_ordered_what_a_server_does_is_named_with_time_and_reason(order, said):
    real = server(1, order=order, ordered_by="anna", ordered_at=NOW - 720, order_reason="disk swap", weight=0)
    sentences = [str(sentence) for sentence in explain_server(real, NOW)]
    assert sentences[1] == f"{said}, 12 min 0 s ago: disk swap."
    assert sentences[2].endswith("relevo server … ready ends that.")
    assert ordered(real, NOW) == f"{said[0].lower()}{said[1:]}, 12 min 0 s ago: disk swap"
    ((_, sentences),) = explain(node(service(real, server(2))), "192.0.2.80:80")
    assert str(sentences[-1]) == f"1 of 2 servers get no new connections: 10.0.0.1:80 {ordered(real, NOW)}."


def test_the_sorry_server_is_none_of_those_that_are_counted():
    servers = [server(1, up=False, in_plane=False), server(9, sorry=True)]
    *_, last = explain_service(service(*servers, up=False, uses_sorry_server=True), BalancerSnapshot(), NOW)
    assert str(last) == "1 of 1 servers get no new connections: 10.0.0.1:80 weight 0."


def test_an_order_without_a_reason_or_a_person_is_told_as_far_as_it_is_known():
    real = server(1, order="drain", ordered_by="anna", ordered_at=NOW - 5)
    assert ordered(real, NOW) == "drained by anna, 5.0 s ago"
    former = server(1, order="drain")
    assert ordered(former, NOW) == "drain"
    assert "An administrator said drain (relevo server), whatever its checks say." in map(str, explain_server(former, NOW))


@pytest.mark.parametrize(
    ("shield", "said"),
    [
        (
            ShieldState(up=True, above=1000, since_at=NOW - 60, strangers_per_s=9),
            "Its shield has been up for 1 min 0 s: unknown clients, who send 9 SYNs a second, must first prove their address.",
        ),
        (
            ShieldState(up=False, above=1000, strangers_per_s=9),
            "Its shield goes up when unknown clients send more than 1000 SYNs a second; now it is 9.",
        ),
        (
            ShieldState(up=False, above=None, refused=9, refused_at=NOW, offenders=(OFFENDER,)),
            "Sources above their limits get no new connections, most often 198.51.100.7.",
        ),
    ],
)
def test_a_shield_is_explained(shield, said):
    ((_, sentences),) = explain(node(service(server(1), shield=shield)), "192.0.2.80:80")
    assert said in map(str, sentences)


def of_instance(**changes):
    return explain(node(director=DirectorSnapshot(instances=(instance(**changes),))), "VI_1")


def of_backup(**changes):
    return of_instance(state="BACKUP", master_address="192.0.2.2", **changes)


def of_route(**changes):
    route = BgpRouteSnapshot(prefix="198.51.100.0/24", since_at=NOW - 5, **changes)
    return explain(node(bgp=BgpSnapshot(routes=(route,))), route.prefix)


def of_service(balancer=None, **changes):
    return explain(node(service(server(1), **changes), balancer=balancer), "192.0.2.80:80")


def of_server(**changes):
    return explain(node(service(server(1, **changes))), "10.0.0.1:80")


def script(**changes):
    return (TrackerSnapshot(kind="script", name="well", weight=0, **changes),)


@pytest.mark.parametrize(
    ("explained", "otherwise", "sentence"),
    [
        (of_backup(master_priority=149), of_backup(master_priority=150), "It takes over soon"),
        (of_backup(master_priority=149), of_backup(master_priority=149, waiting="nopreempt"), "It takes over soon"),
        (of_backup(master_priority=200), of_instance(), "The master is 192.0.2.2, with priority 200."),
        (of_instance(state="BACKUP", master_address=""), of_backup(), "It has heard no master yet"),
        (of_instance(state="FAULT", reason="no carrier"), of_backup(), "when this is over: no carrier."),
        (of_instance(priority=140, trackers=script(value=0, contribution=-10)), of_instance(), "140 = 150 "),
        (of_instance(trackers=script()), of_instance(trackers=script(value=1)), "well is unknown, and not counted"),
        (
            of_instance(trackers=script(value=0, fault=True)),
            of_instance(trackers=script(value=0)),
            "well is down, which is a fault",
        ),
        (of_route(announced=False, detail="no quorum"), of_route(announced=True), "WITHHELD for 5.0 s. It is announced when"),
        (of_route(announced=True), of_route(announced=True, neighbours=("a",)), "No neighbour is told so far."),
        (of_route(announced=True, neighbours=("a", "b")), of_route(announced=True), "a, b are told"),
        (of_service(waits=True), of_service(), "it waits for the first results"),
        (of_service(up=False), of_service(up=False, uses_sorry_server=True), "it has no sorry server"),
        (of_service(listening="in use"), of_service(), "It does not listen: in use."),
        (of_service({"plane_error": "gone"}), of_service(), "The data plane fails: gone."),
        (of_service({"packets": {"drop_filtered": 3}}), of_service(), "(3 in all); when is not known"),
        (of_server(source="dns"), of_server(), "comes from dns"),
        (of_server(sorry=True), of_server(), "It is the sorry server"),
        (of_server(kept=True), of_server(), "max_unavailable"),
        (of_server(grows=True), of_server(), "slow_start"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_sentence_is_said_where_it_is_true(explained, otherwise, sentence):
    said = [" ".join(str(line) for _, lines in things for line in lines) for things in (explained, otherwise)]
    assert [sentence in text for text in said] == [True, False], said


def test_a_check_that_retries_has_not_succeeded():
    retrying = msgspec.structs.replace(REFUSED, up=True, state="retrying", failures=1)
    *_, last = explain_server(server(1, checks=(retrying,)), NOW)
    assert str(last) == "TCP_CHECK x fails, 1 times in a row, last 0.0 s ago: connection refused."


@pytest.mark.parametrize(
    ("kind", "value", "said"),
    [("script", 0, "is down"), ("script", 1, "is up"), ("file", 0, "has the number 0"), ("file", -7, "has the number -7")],
)
def test_a_tracker_that_is_a_fault_is_told_as_it_is(kind, value, said):
    tracker = TrackerSnapshot(kind=kind, name="t", weight=0, reverse=value == 1, value=value, fault=True)
    ((_, sentences),) = explain(node(director=DirectorSnapshot(instances=(instance(trackers=(tracker,)),))), "VI_1")
    assert str(sentences[-1]) == f"track_{kind} t {said}, which is a fault."
