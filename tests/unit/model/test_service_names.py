"""Tests of name matching: a name from any output is accepted by every command."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import asdict, replace

from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_names import all_names, is_same, is_substring, similar
from relevo.model.snapshot import CheckSnapshot, UnreachableDirectorSnapshot, VrrpSnapshot, WorkerSnapshot
from relevo.observe.event_history import EventKind, History
from relevo.observe.health import health_of
from relevo.observe.resolve_names import ServerIndex, SubjectNames, owned, resolve, subjects_of
from relevo.observe.snapshot_filter import event_filter, event_label, select
from tests.unit.observe.related_objects import cluster
from tests.unit.observe.snapshots import EXPIRED, MISSING, NOW, STUCK, instance, node, server, service

SILENT = UnreachableDirectorSnapshot(address="192.0.2.2", since_at=NOW)


@pytest.mark.parametrize("subject", ["[192.0.2.80]:tcp:80", "TCP 192.0.2.80:80", "tcp 192.0.2.80:80", "192.0.2.80:80"])
@pytest.mark.parametrize("name", ["[192.0.2.80]:tcp:80", "TCP 192.0.2.80:80"])
def test_all_service_name_formats_match(subject: str, name: str) -> None:
    assert is_same(subject, name)
    other = name.replace("tcp", "udp").replace("TCP", "UDP")
    assert is_same(subject, other) is (subject == "192.0.2.80:80")  # this form has no protocol
    assert not is_same(subject, name.replace("192.0.2.80", "192.0.2.8"))


@pytest.mark.parametrize(
    ("subject", "name"),
    [
        ("[shop]:0", "shop"),
        ("FWM 5 IPv6", "mark 5"),
        ("VS [2001:DB8:0::1]:tcp:80", "TCP [2001:db8::1]:80"),
        ("[2001:db8::1]", "2001:db8::1"),
        ("(VI_1)", "VI_1"),
        ("VRRP_Group(VG_1)", "VG_1"),
    ],
)
def test_log_decoration_around_name_is_ignored(subject: str, name: str) -> None:
    assert is_same(subject, name)
    assert not is_same(subject, name + "0")


def test_substring_matches_and_typo_gets_suggestion() -> None:
    assert is_substring("2.80", "[192.0.2.80]:tcp:80")
    assert not is_substring("udp 192.0.2.80", "[192.0.2.80]:tcp:80")
    assert similar("VI_2", ["VI_1", "TCP 192.0.2.80:80"]) == ["VI_1"]


def test_selection_health_ignores_unrelated_problems() -> None:
    """The health of a virtual server depends only on its servers and the data plane, not on other problems of the node."""
    shown = node(
        service(server(1)),
        balancer={"plane_error": "gone", "unreachable_directors": (SILENT,), "certificates": (EXPIRED,)},
        vrrp=VrrpSnapshot(instances=(instance(state="FAULT"),), missing_peers=(MISSING,)),
        workers=(WorkerSnapshot(role="vrrp", pid=2, restarts=0, since_at=NOW, answered=False),),
        reload_error="line 3",
        mail=STUCK,
        web_certificate=EXPIRED,
    )
    assert len(health_of(shown).problems) == 9
    assert kinds(select(shown, "TCP 192.0.2.80:80")) == ["plane_failed"]
    assert kinds(select(replace(shown, balancer=replace(shown.balancer, plane_error="")), "TCP 192.0.2.80:80")) == []


def kinds(selected):
    return sorted(problem.kind for problem in health_of(selected).problems)


def test_raised_problem_is_selected_with_its_subject() -> None:
    raised = (Problem.of(Level.WARNING, Kind.FIFO_FAILS, "/run/events", "full"),)
    shown = node(service(server(1)), raised_problems=raised, mail=STUCK)
    assert [kinds(select(shown, name)) for name in ("/run/events", "mails", "VI_1")] == [["fifo_fails"], ["alerts_stuck"], []]


def test_unknown_name_reports_unresponsive_worker() -> None:
    silent = WorkerSnapshot(role="vrrp", pid=2, restarts=0, since_at=NOW, answered=False)
    assert kinds(select(node(vrrp=VrrpSnapshot(), workers=(silent,)), "VI_1")) == ["process_unresponsive"]


def test_selection_has_only_the_named_objects() -> None:
    shop, others = select(NODE, "shop"), [select(NODE, name).balancer for name in ("web1", "lb2", "192.0.2.3", "2001:db8::9")]
    assert (shop.balancer.services, shop.vrrp, shop.bgp.routes) == (NODE.balancer.services[:1], VrrpSnapshot(), ())
    parts = [(each.servers, each.directors, each.unreachable_directors, each.other_services) for each in others]
    assert [[*map(len, each)] for each in parts] == [[1, 0, 0, 0], [0, 2, 0, 0], [0, 0, 1, 0], [0, 0, 0, 1]]


BFD_CHECK = CheckSnapshot(kind="BFD_CHECK", target="uplink", up=True, state="up")
NODE = cluster(
    shop={"sorry_server": "10.0.0.9:80"}, web1={"checks": (BFD_CHECK,)},
    vi_1={"master_address": "192.0.2.7", "took_over": Reason(ReasonKind.MASTER_LOWER, ("192.0.2.8", "9")), "interface": "eth1"},
    balancer={"other_services": ("UDP [2001:db8::9]:53",), "unreachable_directors": (replace(SILENT, address="192.0.2.3"),)},
)  # fmt: skip
MARKS = [
    service(server(7, port=0, display_name="any"), name=name, address="::", port=0, mark=5) for name in ("FWM 5 IPv6", "[g]:0")
]
NODE = replace(NODE, balancer=replace(NODE.balancer, services=(*NODE.balancer.services, *MARKS)))


def found(resolved):
    """Return the position in the snapshot of each object; for a server, that of its service."""
    vrrp, balancer = NODE.vrrp, NODE.balancer
    lists = vrrp.instances, vrrp.groups, vrrp.sessions, NODE.bgp.routes, balancer.directors, balancer.unreachable_directors
    lists += (*[balancer.services] * 3, balancer.other_services)
    fields = zip(asdict(replace(resolved, servers=[each.service for each in resolved.servers])).items(), lists, strict=True)
    return " ".join(f"{field}{everything.index(each)}" for (field, objects), everything in fields for each in objects)


NAMES = {
    "instances0": "VI_1, eth1, 192.0.2.80/24, 192.0.2.7, 192.0.2.8",
    "instances0 instances1": "chk, 192.0.2.1",
    "instances0 instances1 groups0": "G, group G",
    "instances0 sessions0": "uplink, bfd uplink",
    "instances1": "192.0.2.81",
    "sessions0": "192.0.2.254",
    "routes0": "198.51.100.1, 198.51.100.1/32",
    "peers1": "lb2, 192.0.2.2, lb2 (192.0.2.2), peer lb2",
    "unreachable_peers0": "192.0.2.3, peer 192.0.2.3",
    "services0": "shop, 192.0.2.80, shop (TCP 192.0.2.80:80), [192.0.2.80]:tcp:80",
    "services1": "mail, 2001:DB8:0::1, [2001:db8::1], [2001:db8::1]:80",
    "services2 services3": "mark 5, FWM 5, fwmark 5",
    "servers0": "WEB1, 10.0.0.1, web1 (10.0.0.1:80), [10.0.0.1]:tcp:0, 10.0.0.2:80 · shop, web1 of VS shop",
    "servers1": "10.0.0.7:80, 10.0.0.7 of mail",
    "servers1 servers2 servers3": "10.0.0.7",
    "sorry0": "10.0.0.9, 10.0.0.9:80, [10.0.0.9]:tcp:0, 10.0.0.9 of shop",
    "unmanaged0": "2001:db8::9, [2001:db8::9]:53",
    "": "::, 9, 24, sho, web, web of shop, web1 of sho, web1 of mail, UDP 10.0.0.1:80, director, 10.0.0.9 of mail",
}  # fmt: skip
PARTS = {"sho": "services0", "web": "servers0", "web of sho": "servers0", "10.0.0.9 of sho": "sorry0", "mx1": "servers1"}


def test_each_name_finds_exactly_its_objects() -> None:
    expected = {name: objects for objects, names in NAMES.items() for name in names.split(", ")}
    assert {name: found(resolve(NODE, name)) for name in expected} == expected
    assert {name: found(resolve(NODE, name, substrings=True)) for name in PARTS} == PARTS
    index, names = ServerIndex(NODE.balancer.services), ("web", "web1 of sho", "web1 of shop", "web1")
    assert [len(index.resolve(name, substrings=each)) for each in (False, True) for name in names] == [0, 0, 1, 1, 1, 1, 1, 1]
    assert [select(node(mail=STUCK), "mai", substrings=each) is None for each in (False, True)] == [True, False]
    assert " | ".join(dict.fromkeys(all_names(NODE))) == (
        "VI_1 | VI_2 | VI_3 | G | 198.51.100.1/32 | TCP 192.0.2.80:80 | 192.0.2.80 | shop | shop (TCP 192.0.2.80:80) | "
        "10.0.0.1:80 | 10.0.0.2:80 | web1 | TCP [2001:db8::1]:80 | 2001:db8::1 | mail | mail (TCP [2001:db8::1]:80) | "
        "10.0.0.7:80 | mx1 | mark 5 IPv6 | 10.0.0.7:0 | any | mark 5 | UDP [2001:db8::9]:53"
    )  # fmt: skip


@pytest.mark.parametrize(
    ("name", "objects", "subjects"),
    [
        ("VI_1", "instances0 instances1 groups0 sessions0 servers0",
         "address 192.0.2.1; address 192.0.2.80; bfd uplink; group G; instance VI_1; script chk"),
        ("web1", "instances0 sessions0 servers0",
         "bfd uplink; check BFD_CHECK; check BFD_CHECK uplink; server 10.0.0.1:0; server 10.0.0.1:0 TCP 192.0.2.80:80; server "
         "10.0.0.1:80; server 10.0.0.1:80 TCP 192.0.2.80:80"),
        ("10.0.0.9", "services0", "service TCP 192.0.2.80:80"),
        ("mark 5", "services2 services3 servers1 servers2 servers3",
         "server 10.0.0.7:0; server 10.0.0.7:0 [g]:0; server 10.0.0.7:0 mark 5 IPv6; service [g]:0; service mark 5; service "
         "mark 5 IPv6"),
        ("lb2", "peers1", "peer 192.0.2.2; peer lb2"),
        ("192.0.2.3", "unreachable_peers0", "peer 192.0.2.3"),
        ("198.51.100.1", "routes0", "route 198.51.100.1/32"),
    ],
)  # fmt: skip
def test_objects_have_exactly_their_subjects_which_lead_back_to_them(name: str, subjects: str, objects: str) -> None:
    of_name = subjects_of(NODE, resolve(NODE, name))
    assert "; ".join(sorted(f"{each.kind} {each.name} {each.service}".strip() for each in of_name)) == subjects
    assert found(owned(NODE, of_name)) == objects


def test_events_are_labelled_and_found_by_the_names_of_their_objects() -> None:
    add, shop = partial(History().add, NOW, state=""), "[192.0.2.80]:tcp:80"
    events = [
        add(EventKind(kind), name)
        for kind, name in (("bfd", "uplink"), ("group", "G"), ("flood_protection", shop), ("daemon", "x"))
    ]
    events += add(EventKind.SERVER, shop, server="[10.0.0.1]:tcp:80"), add(EventKind.SERVER, "FWM 9", server="[10.0.0.1]:tcp:80")
    events += add(EventKind.PROBLEM, "flood", owners=events[2].subjects), add(EventKind.ROUTE, "198.51.100.1/32")
    both = "shop (TCP 192.0.2.80:80)"
    labels = [
        "uplink", "G", both, "x", f"web1 (10.0.0.1:80) of {both}", "10.0.0.1:80 of mark 9", "flood (shop)", "198.51.100.1/32",
    ]  # fmt: skip
    assert [event_label(event, SubjectNames(NODE)) for event in events] == labels
    numbers = {
        "192.0.2.254": [1], "VI_1": [], "G": [2], "shop": [3, 5, 7], "web1": [5], "10.0.0.1:80": [5, 6], "198.51.100.1": [8],
    }  # fmt: skip
    numbers |= {"10.0.0.1:80 of mark 9": [6], "mark 9": [6], "mark": []}
    assert {
        name: [each.number for each in filter(event_filter(NODE, [name], substrings=False), events)] for name in numbers
    } == numbers
    assert [each.number for each in filter(event_filter(None, [], ["group", "route"]), events)] == [2, 8]


@pytest.mark.parametrize(
    ("name", "matching", "other"),
    [
        ("TCP 192.0.2.80:80", "[192.0.2.80]:tcp:80", "[192.0.2.80]:tcp:8080"),
        ("10.0.0.1", "10.0.0.1:8080 of mark 9", "10.0.0.10:80 of mark 9"),
        ("VI_1", "failover VI_1", "failover VI_10"),
        ("VI_", "VI_10", "VI"),
    ],
)
def test_whole_name_does_not_match_the_events_of_a_longer_one(name: str, matching: str, other: str) -> None:
    events = [History().add(NOW, EventKind.REQUEST, text, "done") for text in (matching, other)]
    assert [event.name for event in filter(event_filter(NODE, [name]), events)] == [matching]
