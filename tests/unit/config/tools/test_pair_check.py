"""Mismatches between the configuration files of two nodes."""

from __future__ import annotations

import random
from collections import Counter
from pathlib import Path

import pytest

from relevo.config import PositionIndex, compile_text, render
from relevo.config.tools.pair_check import Node, check_pair
from relevo.fsm.tracker_weights import evaluate
from relevo.fsm.vrrp.machine import VrrpMachine
from relevo.model import VrrpInstance
from relevo.node.cluster.config_consistency import declared_digest
from relevo.node.vrrp.build_and_check_adverts import AdvertCodec
from relevo.wire.vrrp import Advert, Envelope

EXAMPLES = Path(__file__).parents[4] / "examples"

ONE = """\
global_defs {
router_id A
}
vrrp_instance VI_1 {
state MASTER
interface eth0
virtual_router_id 51
priority 150
authentication {
auth_type PASS
auth_pass hush
}
virtual_ipaddress {
192.0.2.10
}
}
virtual_server 192.0.2.10 80 {
protocol TCP
lb_algo rr
real_server 10.0.0.1 80 {
}
}
"""
OTHER = ONE.replace("router_id A", "router_id B").replace("state MASTER", "state BACKUP").replace("150", "100")


def node(file: str, text: str) -> Node:
    places = PositionIndex()
    return Node(file, compile_text(text, file, positions=places), places)


def mismatches(one: str, other: str) -> list[str]:
    diagnostics = check_pair(node("one", one), node("other", other))
    return [f"{f.position.file}:{f.position.line}: {f.severity.value}: {f.message}" for f in diagnostics.in_order()]


def changed(old: str, new: str, text: str = OTHER) -> str:
    assert old in text
    return text.replace(old, new, 1)


def test_matching_files_have_no_diagnostics() -> None:
    assert mismatches(ONE, OTHER) == []


@pytest.mark.parametrize("name", ["two-node-nat", "track-script"])
def test_the_examples_agree(name: str) -> None:
    one, other = (node(each, (EXAMPLES / name / each).read_text()) for each in ("master.conf", "backup.conf"))
    assert not list(check_pair(one, other))


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (
            "virtual_router_id 51",
            "virtual_router_id 52",
            "other:7: error: virtual_router_id of 'VI_1' is 52 here but 51 at one:7: the nodes ignore each other's "
            "adverts, so both become master",
        ),
        (
            "auth_pass hush",
            "auth_pass rush",
            "other:9: error: auth_pass of 'VI_1' differs from the one at one:9: adverts are dropped, so both nodes become master",
        ),
        (
            "priority 100",
            "priority 150",
            "other:8: warning: priority of 'VI_1' is 150 both here and at one:8: the node with the higher IP address "
            "becomes master",
        ),
        (
            "192.0.2.10\n}",
            "192.0.2.11\n}",
            "other:13: warning: virtual_ipaddress of 'VI_1' is 192.0.2.11 here but 192.0.2.10 at one:13: after a "
            "failover, VIPs are missing or duplicated",
        ),
        (
            "state BACKUP",
            "state MASTER",
            "other:5: note: 'VI_1' has state MASTER on both nodes: the priority alone decides which one is master",
        ),
        ("router_id B", "router_id A", "other:2: note: both nodes have router_id 'A': their emails cannot be distinguished"),
        (
            "lb_algo rr",
            "lb_algo wlc",
            "other:19: warning: lb_algo of virtual server [192.0.2.10]:tcp:80 is wlc here but rr at one:19: after a "
            "failover, clients may reach a different real server",
        ),
        (
            "real_server 10.0.0.1",
            "real_server 10.0.0.2",
            "other:20: warning: real_server of virtual server [192.0.2.10]:tcp:80 differs from the one at one:20: after a "
            "failover, clients may reach a different real server",
        ),
    ],
)
def test_mismatch_is_reported_at_its_line_in_the_second_file(old: str, new: str, expected: str) -> None:
    assert mismatches(ONE, changed(old, new)) == [expected]


@pytest.mark.parametrize(("version", "severity"), [("", "error"), ("version 3\n", "warning")])
def test_advert_int_mismatch_is_an_error_in_v2_and_a_warning_in_v3(version: str, severity: str) -> None:
    v = f"interface eth0\n{version}"
    texts = (changed("interface eth0\n", v, ONE), changed("interface eth0\n", v + "advert_int 2\n"))
    found = mismatches(*(text.replace("authentication {\nauth_type PASS\nauth_pass hush\n}\n", "") for text in texts))
    assert len(found) == 1
    assert f": {severity}: advert_int of 'VI_1' is 2 s here but 1 s at one" in found[0]


def test_two_address_owners_are_an_error_with_a_hint() -> None:
    one, other = (
        node(file, changed(old, "priority 255", text))
        for file, old, text in (("one", "priority 150", ONE), ("other", "priority 100", OTHER))
    )
    (found,) = [each for each in check_pair(one, other) if each.keyword == "priority"]
    assert (
        found.message
        == "priority of 'VI_1' is 255 both here and at one:8: both nodes are the address owner, so both become master"
    )
    assert (found.severity.value, found.hint) == ("error", "give the preferred master a higher priority")


def test_unicast_peer_must_list_the_other_nodes_source_address() -> None:
    one = changed("priority 150", "priority 150\nunicast_src_ip 10.1.0.1\nunicast_peer {\n10.1.0.2\n}", ONE)
    other = changed("priority 100", "priority 100\nunicast_src_ip 10.1.0.2\nunicast_peer {\n10.1.0.9\n}")
    assert mismatches(one, other) == [
        "other:10: error: unicast_peer of 'VI_1' does not list 10.1.0.1, the other node's unicast_src_ip"
    ]
    (found,) = mismatches(one, OTHER)
    assert "one node uses unicast and the other multicast" in found


def test_block_on_only_one_node_is_reported_in_that_file() -> None:
    service = OTHER[OTHER.index("virtual_server") :]
    assert mismatches(ONE, OTHER.replace(service, "")) == [
        "one:17: warning: virtual server [192.0.2.10]:tcp:80 is missing from other: it is unavailable after a failover "
        "to that node"
    ]
    assert mismatches(ONE.replace(ONE[ONE.index("vrrp_instance") : ONE.index("virtual_server")], ""), OTHER) == [
        "other:4: warning: vrrp_instance 'VI_1' is missing from one: it cannot fail over"
    ]


def test_differently_named_instances_are_paired_by_virtual_router_id() -> None:
    assert mismatches(ONE, OTHER.replace("VI_1", "BACKUP_1")) == []


def test_instances_are_paired_by_name_first() -> None:
    text = "vrrp_instance {} {{\ninterface {}\nvirtual_router_id 51\npriority {}\nvirtual_ipaddress {{\n192.0.2.{}\n}}\n}}\n"
    one = text.format("A", "eth0", 150, 10) + text.format("B", "eth1", 150, 11)
    other = text.format("B", "eth1", 100, 11) + text.format("C", "eth0", 100, 10)
    assert mismatches(one, other) == []


def test_a_multicast_group_is_compared_by_its_keyword() -> None:
    texts = (
        changed("interface eth0", f"interface eth0\nmcast_dst_ip 224.0.0.{end}", text) for end, text in ((18, ONE), (19, OTHER))
    )
    (found,) = mismatches(*texts)
    assert found.startswith("other:7: error: mcast_dst_ip of 'VI_1' is 224.0.0.19 here but 224.0.0.18 at one:7")


def test_connection_sync_settings_must_match() -> None:
    daemon = "global_defs {\nlvs_sync_daemon eth0 VI_1 id 5\n"
    assert "connections do not survive" in mismatches(changed("global_defs {\n", daemon, ONE), OTHER)[0]
    both = changed("global_defs {\n", daemon, ONE), changed("global_defs {\n", daemon.replace("id 5", "id 6"))
    assert mismatches(*both) == ["other:2: error: lvs_sync_daemon id is 6 here but 5 at one:2: connections are not synchronised"]


@pytest.mark.parametrize(("written", "diagnostics"), [("id 5", 1), ("id 51", 0)])
def test_omitted_sync_id_defaults_to_the_virtual_router_id(written: str, diagnostics: int) -> None:
    daemon = "global_defs {\nlvs_sync_daemon eth0 VI_1 "
    one, other = changed("global_defs {", daemon + written, ONE), changed("global_defs {", daemon)
    assert len(mismatches(one, other)) == diagnostics


def test_sync_groups_must_have_the_same_members() -> None:
    second = "vrrp_instance VI_2 {\ninterface eth0\nvirtual_router_id 52\npriority {}\nvirtual_ipaddress {\n192.0.2.12\n}\n}\n"
    group = "vrrp_sync_group G {\ngroup {\nVI_1\n}\n}\n"
    one = ONE + second.replace("{}", "150") + group
    other = OTHER + second.replace("{}", "100") + group.replace("VI_1\n", "VI_1\nVI_2\n")
    assert ["they do not fail over together" in each for each in mismatches(one, other)] == [True]
    assert mismatches(one, OTHER + second.replace("{}", "100") + group.replace(" G ", " H ")) == []
    (alone,) = mismatches(one, OTHER + second.replace("{}", "100"))
    assert alone.startswith("one:")


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        ("key 1 hex:{a}\nactive_key 1", "key 1 hex:{a}\nkey 2 hex:{b}\nactive_key 1", []),
        ("key 1 hex:{a}\nactive_key 1", "key 1 file:/etc/key\nactive_key 1", []),
        ("key 1 hex:{a}\nactive_key 1", "key 1 hex:{b}\nactive_key 1", ["key 1 differs", "key 1 differs"]),
        (
            "key 1 hex:{a}\nactive_key 1",
            "key 1 hex:{a}\nkey 2 hex:{b}\nactive_key 2",
            ["they are signed with key 2, which this node does not have"],
        ),
        ("", "key 1 hex:{a}\nactive_key 1\nmode receive-only", []),
        ("", "key 1 hex:{a}\nactive_key 1", ["they are signed, but this node has no auth_hmac", "they are not signed"]),
    ],
)
def test_each_node_must_accept_the_others_hmac_signatures(one: str, other: str, expected: list[str]) -> None:
    without = "authentication {\nauth_type PASS\nauth_pass hush\n}"

    def signed(text: str, body: str) -> str:
        block = f"auth_hmac {{\n{body.format(a='a1' * 32, b='b2' * 32)}\n}}" if body else ""
        return text.replace(without, block)

    found = mismatches(signed(ONE, one), signed(OTHER, other))
    assert sorted(line.rpartition(": ")[2] for line in found) == sorted(expected)


def test_a_secret_is_not_shown() -> None:
    diagnostics = check_pair(node("one", ONE), node("other", changed("auth_pass hush", "auth_pass rush")))
    text = "\n".join(render(diagnostic, diagnostics.sources) for diagnostic in diagnostics)
    assert "hush" not in text
    assert "rush" not in text


def tracking(text: str, *weights: str, more: str = "") -> str:
    lines = "".join(f"eth{number} weight {weight}\n" for number, weight in enumerate(weights, 1))
    return changed("interface eth0\n", f"interface eth0\n{more}\ntrack_interface {{\n{lines}}}\n", text)


@pytest.mark.parametrize("weight", [-51, -50, -5, 5, 50, 51, 200])
@pytest.mark.parametrize("reverse", ["", " reverse"])
def test_weight_is_reported_if_the_tracker_would_cause_no_failover(weight: int, reverse: str) -> None:
    texts = [tracking(text, f"{weight}{reverse}") for text in (ONE, OTHER)]
    first, second = (
        sorted(evaluate(instance.priority, instance.tracked, lambda _, up=up: up).priority for up in (0, 1))
        for text in texts
        for instance in node("f", text).configuration.vrrp_instances
    )
    stays = f"one:9: warning: if 'eth1' fails, 'VI_1' has priority {first[0]} and the peer has {second[1]}: no failover occurs"
    assert [line for line in mismatches(*texts) if line.startswith("one")] == [stays] * (first[0] >= second[1])


def test_weights_that_only_suffice_together_are_notes() -> None:
    lines = mismatches(tracking(ONE, "-30", "-30"), tracking(OTHER, "-30", "-30"))
    assert [line.partition(", ")[0] for line in lines] == [
        "one:9: note: if only 'eth1' fails",
        "one:10: note: if only 'eth2' fails",
    ]


def test_nopreempt_on_the_peer_makes_the_weight_ineffective() -> None:
    (line,) = mismatches(tracking(ONE, "-60"), tracking(OTHER, "-60", more="nopreempt"))
    assert line.startswith("one:9: warning: the weight of 'eth1' causes no failover with nopreempt")


def test_preempt_failing_master_must_be_set_in_both_files() -> None:
    ours, theirs = "nopreempt\npreempt_failing_master", "nopreempt"
    one = ONE.replace("state MASTER", "state BACKUP")
    assert mismatches(tracking(one, "-5", more=ours), tracking(OTHER, "-5", more=ours)) == []
    lines = mismatches(tracking(one, "-5", more=ours), tracking(OTHER, "-5", more=theirs))
    assert [line.partition(":")[0] for line in lines if "causes no failover with nopreempt" in line] == ["one", "other"]


def test_excluded_addresses_are_compared_too() -> None:
    (line,) = mismatches(ONE, changed("interface eth0\n", "interface eth0\nvirtual_ipaddress_excluded {\n2001:db8::9\n}\n"))
    assert " with 2001:db8::9 here but " in line


def test_same_local_address_in_both_files_is_reported() -> None:
    bfd = "bfd_instance B {\nneighbor_ip 192.0.2.254\nsource_ip 192.0.2.1\n}\n"
    assert mismatches(bfd + ONE, bfd + OTHER) == [
        "other:3: warning: source_ip 192.0.2.1 is also used as a local address in one, but only one node can have it"
    ]
    assert mismatches(bfd + ONE, bfd.replace("2.1\n", "2.2\n") + OTHER) == []


@pytest.mark.parametrize(
    "line", ["directors 192.0.2.3", "directors_key file:/k", "witness 192.0.2.9", "no_quorum_policy yield", "fence_timeout 5"]
)
def test_quorum_settings_must_match(line):
    both = "global_defs {{\ndirectors 192.0.2.1 192.0.2.2\n{}\n}}\n"
    (diagnostic,) = mismatches(ONE + both.format(""), OTHER + both.format(line))
    assert f": warning: {line.split()[0]} " in diagnostic


def unicast(text: str, own: int, peer: str, more: str = "") -> str:
    source = f"unicast_src_ip 10.1.0.{own}\n" if own else ""
    return changed("interface eth0\n", f"interface eth0\n{source}unicast_peer {{\n10.1.0.{peer}\n}}\n{more}\n", text)


@pytest.mark.parametrize(
    ("source", "ttl", "peers", "expected"),
    [
        (1, 64, "1 min_ttl 255", "TTL 64, which is below min_ttl 255"),
        (0, 64, "1 min_ttl 255", "TTL 64, which is below min_ttl 255"),
        (1, 255, "1 max_ttl 64", "TTL 255, which is above max_ttl 64"),
        (1, 255, "1 min_ttl 254 max_ttl 254", ""),  # one router between the nodes
        (1, 64, "1\n10.1.0.3 min_ttl 255", ""),
        (0, 64, "1\n10.1.0.3 min_ttl 255", ""),
    ],
)
def test_ttl_is_reported_only_if_no_path_can_bring_it_into_range(source: int, ttl: int, peers: str, expected: str) -> None:
    found = mismatches(unicast(ONE, source, "2", f"unicast_ttl {ttl}"), unicast(OTHER, 2, peers))
    assert [line.rpartition("sent with ")[2] for line in found] == ([expected] if expected else [])


def test_copied_unicast_peer_without_source_address_is_reported() -> None:
    assert mismatches(unicast(ONE, 0, "2"), unicast(OTHER, 0, "1")) == []
    assert "lists only 10.1.0.2 on both nodes" in mismatches(unicast(ONE, 0, "2"), unicast(OTHER, 0, "2"))[0]


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        ("peer 10.1.0.2", "peer 10.1.0.1 group 224.0.0.82", ""),
        ("peer 10.1.0.2", "", "is multicast to 224.0.0.81 here but unicast"),
        ("peer 10.1.0.2", "peer 10.1.0.2", "has only the peer 10.1.0.2 on both nodes"),
        ("", "port 8849", "port is 8849 here but 8848"),
    ],
)
def test_connection_sync_destinations_must_fit(one: str, other: str, expected: str) -> None:
    daemon = "global_defs {{\nlvs_sync_daemon eth0 VI_1 {}\n}}\n"
    found = "".join(mismatches(ONE + daemon.format(one), OTHER + daemon.format(other)))
    assert expected in found
    assert bool(found) == bool(expected)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("lb_algo rr", "lb_algo sh\nsh-port"),
        ("lb_algo rr", "lb_algo rr\npersistence_timeout 5"),
        ("10.0.0.1 80 {", "10.0.0.1 80 {\nweight 2"),
        ("10.0.0.1 80 {", "10.0.0.1 80 {\nlvs_method TUN"),
        ("lb_algo rr", "lb_algo rr\ndiscover file /servers"),
    ],
)
def test_difference_that_the_running_nodes_would_report_is_found(old: str, new: str) -> None:
    directors = "global_defs {\ndirectors 192.0.2.1 192.0.2.2\n}\n"
    one, other = ONE + directors, changed(old, new) + directors
    assert declared_digest(node("one", one).configuration) != declared_digest(node("other", other).configuration)
    assert len(mismatches(one, other)) == 1


def test_weights_may_differ_without_directors() -> None:
    assert mismatches(ONE, changed("10.0.0.1 80 {", "10.0.0.1 80 {\nweight 2")) == []


# -- comparison with the code that sends and receives adverts ------------------------------------------------------------

ADVERT_SETTINGS = (
    ("", "version 3"),
    ("", "advert_int 2"),
    ("", "unicast_ttl 64", "unicast_ttl 0"),
    ("", "old_unicast_checksum"),
    ("", "v3_checksum_as_v2"),
    ("", "check_unicast_src"),
    ("", "vrrp_transport udp 8112"),
    ("", *(f"authentication {{\nauth_type PASS\nauth_pass {word}\n}}" for word in ("hush", "12345678a", "12345678b"))),
    ("", *(f"auth_hmac {{\nkey 1 hex:{byte * 32}\nactive_key 1\nmode permissive\n}}" for byte in ("a1", "b2"))),
    ("", *(f"unicast_peer {{\nPEER {limit}\n}}" for limit in ("", "", "min_ttl 255", "min_ttl 64", "max_ttl 254"))),
)


def accepts(receiver: VrrpInstance, sender: VrrpInstance) -> bool:
    """Whether a node on the same link accepts an advert of the other."""
    sending, receiving = (AdvertCodec(VrrpMachine(each, each.source_address), lambda: 1e9) for each in (sender, receiver))
    (destination,) = sending.destinations
    ttl = None if sender.transport.udp_port else (sender.unicast_ttl or 1) if sender.unicast_peers else 255
    advert = receiving.decode(sending.packet(sender.priority, destination), Envelope(sender.source_address, destination, ttl))
    return sender.transport == receiver.transport and isinstance(advert, Advert)


def test_pair_has_an_error_exactly_if_a_node_drops_the_adverts_of_the_other() -> None:
    rng, outcomes = random.Random(1), Counter[bool]()
    for _ in range(400):
        lines = [rng.choice(choices) if rng.random() < 0.6 else "" for choices in ADVERT_SETTINGS[:-1]]
        lines.append(rng.choice(ADVERT_SETTINGS[-1]))
        others = [
            rng.choice(choices) if rng.random() < 0.2 else line for line, choices in zip(lines, ADVERT_SETTINGS, strict=True)
        ]
        texts = [
            f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\npriority {own}\nunicast_src_ip 10.1.0.{own}\n"
            + "\n".join(settings).replace("PEER", f"10.1.0.{3 - own}")
            + "\nvirtual_ipaddress {\n10.1.0.9/24\n}\n}\n"
            for own, settings in ((1, lines), (2, others))
        ]
        instances = [instance for text in texts for instance in node("f", text).configuration.vrrp_instances]
        if len(instances) == 2:  # the compiler rejects some combinations
            works = accepts(*instances) and accepts(*reversed(instances))
            assert works != any(": error: " in line for line in mismatches(*texts)), texts
            outcomes[works] += 1
    assert min(outcomes[True], outcomes[False]) > 80


def test_extensions_off_on_one_node_is_reported() -> None:
    (message,) = mismatches(ONE, changed("router_id B", "router_id B\nextensions off"))
    assert message.startswith("other:3: note: only this node has extensions off")
    directors = "directors 192.0.2.1 192.0.2.2\nrouter_id"
    one, other = changed("router_id", directors, ONE), changed("router_id", f"extensions off\n{directors}")
    assert any("global_defs differs" in message and message.endswith("extensions") for message in mismatches(one, other))


def test_equal_priorities_are_no_mistake_with_nopreempt_on_both_nodes() -> None:
    text = changed("priority 100", "priority 100\nnopreempt")
    assert mismatches(text.replace("router_id B", "router_id A"), text) == []
