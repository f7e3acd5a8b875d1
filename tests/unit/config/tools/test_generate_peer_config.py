"""Generation of the peer's configuration file with ``generate_peer``."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from relevo.cli.pair import pair
from relevo.config import HostEnvironment, Included, Severity, compile_text
from relevo.config.tools.generate_peer_config import generate_peer, other_name
from relevo.model.config_diff import differences
from tests.unit.config.compile_shortcuts import Like

EXAMPLES = Path(__file__).parents[4] / "examples"
INSTANCE = "vrrp_instance V {{\n  interface eth0\n  virtual_router_id 1\n{}\n  virtual_ipaddress {{\n    10.0.0.1\n  }}\n}}\n"


def instance(text: str):
    (found,) = compile_text(text, "f").configuration.vrrp_instances
    return found


def messages(text: str) -> list[str]:
    return [diagnostic.message for diagnostic in generate_peer(text, "f").diagnostics.in_order()]


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("two-node-nat/master", "two-node-nat/backup"),
        ("two-node-nat/backup", "two-node-nat/master"),
        ("track-script/master", "track-script/backup"),
    ],
)
def test_generated_peer_matches_the_example_files(one, other):
    texts = [(EXAMPLES / f"{name}.conf").read_text() for name in (one, other)]
    assert differences(*(compile_text(text, "f").configuration for text in (generate_peer(texts[0], "f").text, texts[1]))) == []


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("state MASTER\npriority 150", (False, 100)),
        ("state BACKUP\npriority 100", (True, 150)),
        ("state MASTER", (False, 50)),
        ("", (False, 150)),
        ("priority 200", (False, 150)),
        ("state MASTER\npriority 255", (False, 205)),
        ("state MASTER\npriority 20", (False, 1)),
        ("state BACKUP\nnopreempt\npriority 150", (False, 100)),
        ("state MASTER\nnopreempt\npriority 150", (False, 100)),
        ("state BACKUP\npriority 90 # low", (True, 140)),
    ],
)
def test_state_and_priority_are_swapped(body, expected):
    found = instance(generate_peer(INSTANCE.format(body), "f").text)
    assert (found.starts_as_master, found.priority) == expected


def test_unicast_addresses_are_swapped():
    text = INSTANCE.format("unicast_src_ip 10.0.0.2 # mine\nunicast_peer {\n10.0.0.3 # yours\n10.0.0.4\n}")
    generated = generate_peer(text, "f").text
    found = instance(generated)
    assert (found.source_address, found.unicast_peers) == ("10.0.0.3", ("10.0.0.2", "10.0.0.4"))
    assert "10.0.0.3 # mine" in generated, "comments stay"


def test_invalid_unicast_addresses_are_swapped_too():
    generated = generate_peer(INSTANCE.format("unicast_src_ip left\nunicast_peer {\nright\n}"), "f").text
    assert "unicast_src_ip right\nunicast_peer {\nleft\n}" in generated


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("unicast_peer {\n10.0.0.3\n}", "cannot determine this node's address without unicast_src_ip"),
        ("unicast_src_ip 10.0.0.3\nunicast_peer {\n10.0.0.3\n}", "the first peer is this node itself"),
        ("mcast_src_ip 10.0.0.2", "mcast_src_ip 10.0.0.2 is an address of this node: the peer needs a different address"),
    ],
)
def test_unknown_peer_address_gets_a_warning(body, message):
    assert messages(INSTANCE.format(body)) == [message]


def test_included_and_generated_lines_are_reported_and_unchanged():
    shared = INSTANCE.format("  include role")

    def reader(pattern, including):
        return [Included("role", "state MASTER\npriority 150\n")]

    generated = generate_peer(shared, "f", reader)
    assert generated.text == shared
    assert len(generated.diagnostics) == 2
    assert messages("$P=150\n" + INSTANCE.format("priority $P")) == [
        "the peer needs '100' here, but the line comes from an include or a macro"
    ]


def test_missing_priority_of_included_instance_is_not_inserted_elsewhere():
    text = "include role\nglobal_defs {\n}\n"
    generated = generate_peer(text, "f", lambda pattern, including: [Included("role", INSTANCE.format(""))])
    assert generated.text == text
    assert [diagnostic.message for diagnostic in generated.diagnostics] == [Like("the peer needs 'priority 150' … include …")]


def test_name_with_spaces_keeps_its_quotes():
    assert generate_peer('global_defs {\nrouter_id "gate 1"\n}', "f").text == 'global_defs {\nrouter_id "gate 2"\n}'


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("LVS_EXAMPLE_01", "LVS_EXAMPLE_02"), ("lb2", "lb1"), ("lb0", "lb1"), ("node10", "node9"), ("DIRECTOR_A", "DIRECTOR_B"),
        ("lb-master", "lb-backup"), ("LB_PRIMARY", "LB_SECONDARY"), ("gate", "gate-2"), ("", "-2"),
    ],
)  # fmt: skip
def test_the_other_node_has_another_name(name, expected):
    assert other_name(name) == expected


@given(st.text(max_size=30))
def test_a_name_is_never_kept(name):
    assert other_name(name) != name


def test_conditional_lines_are_unchanged():
    text = INSTANCE.format("@a priority 150\n@b priority 100\n@a unicast_src_ip 10.0.0.2\nunicast_peer {\n10.0.0.3\n}")
    generated = generate_peer(text, "f", environment=HostEnvironment(config_id="a"))
    assert "@a priority 150\n@b priority 100\n@a unicast_src_ip 10.0.0.2" in generated.text
    assert [found.severity for found in generated.diagnostics.items] == [Severity.WARNING] * 2


def test_pair_command_accepts_a_config_id(tmp_path):
    file = tmp_path / "a.conf"
    file.write_text(INSTANCE.format("@a priority 150"))
    generated = [CliRunner().invoke(pair, ["-i", name, str(file)]).stdout for name in ("a", "b")]
    assert [text.count("priority") for text in generated] == [1, 2], "node b has none yet"


WORDS = st.sampled_from(
    [
        "state",
        "MASTER",
        "priority",
        "150",
        "unicast_src_ip",
        "unicast_peer",
        "{",
        "}",
        "10.0.0.1",
        "peer",
        "\n",
        '"',
        "#",
        "$A",
        "$A=1",
    ]
)


@given(st.lists(WORDS, max_size=30).map(" ".join))
def test_no_text_raises(text):
    generate_peer(f"vrrp_instance V {{\n{text}\n}}\n", "f")


CHECKED = "virtual_server 10.0.0.1 80 {{\nreal_server 10.0.1.1 80 {{\nTCP_CHECK {{\n{}\n}}\n}}\n}}\n"
UNICAST = INSTANCE.format("unicast_src_ip 10.0.0.2\nunicast_peer {\n10.0.0.3\n}")
NODE_SPECIFIC_BLOCKS = [
    "web {{\nlisten {} 9112\n}}\n",
    CHECKED.replace("{}", "bindto {}"),
    "bfd_instance B {{\nsource_ip {}\n}}\n",
    "bfd_instance B {{\nneighbor_ip {}\n}}\n",
    "global_defs {{\nlvs_sync_daemon eth0 V peer {}\n}}\n",
    "static_ipaddress {{\n{}/24 dev eth0\n}}\n",
    "static_routes {{\n10.9.0.0/16 via 10.0.0.254 src {}\n}}\n",
    "local_address_group G {{\n{}\n}}\n",
]


@pytest.mark.parametrize("block", NODE_SPECIFIC_BLOCKS)
def test_node_specific_address_is_swapped_if_known_else_reported(block):
    for known in (UNICAST, "global_defs {\ndirectors 10.0.0.2 10.0.0.3\n}\n"):
        peer = generate_peer(known + block.format("10.0.0.2"), "f")
        assert peer.text.endswith(block.format("10.0.0.3"))
        assert not peer.diagnostics
    (message,) = messages(UNICAST + block.format("10.0.7.2"))
    assert "10.0.7.2" in message


@pytest.mark.parametrize("address", ["10.0.0.1", "127.0.0.1", "0.0.0.0", "::"])
def test_shared_address_is_unchanged(address):
    block = f"web {{\nlisten {address}\n}}\n"
    peer = generate_peer(UNICAST + block, "f")
    assert peer.text.endswith(block)
    assert not peer.diagnostics


def test_node_names_are_replaced_and_node_specific_files_reported():
    text = (
        "global_defs {{\nrouter_id {0}\nsmtp_helo_name {0}.example.com\nnotification_email_from {0}@example.com\n}}\n"
        "web {{\nhost_name {0}.example.com lb10\ncertificate /etc/lb1.pem\nkey /etc/web.key\n}}\n"
    )
    assert generate_peer(text.format("lb1"), "f").text == text.format("lb2")
    assert messages(text.format("lb1")) == [
        "host_name lb10 may be specific to this node",
        "certificate /etc/lb1.pem may be specific to this node",
    ]


@pytest.mark.parametrize("body", ["priority 150", "priority 100"])
def test_weight_smaller_than_the_new_priority_gap_is_reported(body):
    tracking = body + "\ntrack_interface {{\neth1 weight {}\n}}"
    assert messages(INSTANCE.format(tracking.format(-20))) == [Like("if 'eth1' fails, 'V' … 130 … 100: no failover …")]
    assert messages(INSTANCE.format(tracking.format(-51))) == []


def test_directors_line_is_suggested_if_missing():
    assert generate_peer(UNICAST, "f").suggested_directors == "directors 10.0.0.2 10.0.0.3"
    peer = generate_peer(f"global_defs {{\ndirectors 10.0.0.2 10.0.0.3\n}}\n{UNICAST}", "f")
    assert (peer.suggested_directors, "directors 10.0.0.2 10.0.0.3" in peer.text) == ("", True)


@pytest.mark.parametrize("block", ["web {\ntoken_file /etc/lb1.token\n}", "SSL {\nca /etc/lb1.pem\nkey /etc/lb1.key\n}"])
def test_only_the_tls_files_of_the_dashboard_are_reported_as_node_specific(block):
    assert messages(f"global_defs {{\nrouter_id lb1\n}}\n{block}\n") == []
