import msgspec
import pytest

from relevo.config import Severity
from relevo.model import (
    Authentication,
    AuthenticationType,
    AuthHmac,
    GarpPolicy,
    HmacKey,
    HmacMode,
    LinkDelay,
    Script,
    SyncDaemon,
    Tracked,
    TrackerKind,
    VirtualAddress,
    VrrpNotify,
    VrrpTransport,
)
from relevo.model.vrrp import PeerLimits
from tests.unit.config.compile_shortcuts import INSTANCE, SECURED, Like, compiled, instance, messages, with_instance

A = VirtualAddress(address="192.0.2.1")
BARE = VirtualAddress(address="10.0.0.1")


def bare(body, before=""):
    return compiled(f"{before}vrrp_instance A {{\ninterface eth0\nvirtual_router_id 9\n{body}\n}}")


def link(name, weight=0, reverse=False):
    return Tracked(TrackerKind.INTERFACE, name, weight, reverse)


@pytest.mark.parametrize(
    ("body", "field", "value"),
    [
        ("interface eth7", "interface", "eth7"),
        ("virtual_router_id 255", "virtual_router_id", 255),
        ("priority 1", "priority", 1),
        ("", "priority", 100),
        ("state MASTER", "priority", 255),
        ("state MASTER", "starts_as_master", True),
        ("state MASTER\npriority 150", "priority", 150),
        ("state BACKUP", "starts_as_master", False),
        ("priority 255", "starts_as_master", True),
        ("version 3", "version", 3),
        ("advert_int 5", "advert_interval_s", 5.0),
        ("version 3\nadvert_int 0.25", "advert_interval_s", 0.25),
        ("unicast_src_ip 10.0.0.1", "source_address", "10.0.0.1"),
        ("mcast_src_ip 10.0.0.1", "source_address", "10.0.0.1"),
        ("mcast_dst_ip 224.0.0.99", "multicast_group", "224.0.0.99"),
        ("", "multicast_group", "224.0.0.18"),
        ("unicast_peer {\n10.0.0.2\n10.0.0.3\n10.0.0.2\n}", "unicast_peers", ("10.0.0.2", "10.0.0.3")),
        ("vrrp_transport ip", "transport", VrrpTransport(0)),
        ("nopreempt", "preempt", False),
        ("nopreempt\npreempt", "preempt", True),
        ("preempt_delay 1.5", "preempt_delay_s", 1.5),
        ("down_timer_adverts 100", "down_timer_adverts", 100),
        ("dont_track_primary", "track_primary", False),
        ("", "track_primary", True),
        ("lower_prio_no_advert", "lower_prio_no_advert", True),
        ("higher_prio_send_advert", "higher_prio_send_advert", True),
        ("skip_check_adv_addr", "skip_check_adv_addr", True),
        ("old_unicast_checksum", "old_unicast_checksum", True),
        ("old_unicast_checksum never", "old_unicast_checksum", False),
        ("timer_expired_backup", "backup_after_stall", True),
        ("garp_extra_if all 30", "garp", GarpPolicy(elsewhere_s=30.0)),
        ("v3_checksum_as_v2", "checksum_with_pseudo_header", False),
        ("v3_checksum_as_v2 off", "checksum_with_pseudo_header", True),
        ("smtp_alert", "smtp_alert", True),
        ("", "smtp_alert", False),
        (
            "track_interface {\neth1\neth2 weight -253 reverse\n}\ntrack_interface {\neth3\n}",
            "tracked",
            (link("eth1"), link("eth2", -253, True), link("eth3")),
        ),
        (
            "authentication {\nauth_type PASS\nauth_pass 12345678\n}",
            "authentication",
            Authentication(AuthenticationType.PASS, "12345678"),
        ),
        (
            "notify_master /m\nnotify_backup /b\nnotify_fault /f\nnotify_stop /s\nnotify /n",
            "notify",
            VrrpNotify(
                master=Script(("/m",)), backup=Script(("/b",)), fault=Script(("/f",)), stop=Script(("/s",)), any=Script(("/n",))
            ),
        ),
    ],
)
def test_instance_keyword_sets_model_field(body, field, value):
    assert messages(with_instance(body, SECURED)) == []
    assert getattr(instance(body), field) == value


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("10.0.0.1", BARE),
        ("10.0.0.1/0", VirtualAddress(address="10.0.0.1", prefix_length=0)),
        ("10.0.0.1/32", BARE),
        ("10.0.0.1 dev eth1 label eth1:0", VirtualAddress(address="10.0.0.1", device="eth1", label="eth1:0")),
        (
            "10.0.0.1/24 scope link brd +",
            VirtualAddress(address="10.0.0.1", prefix_length=24, scope="link", broadcast="10.0.0.255"),
        ),
        ("10.0.0.9/30 brd +", VirtualAddress(address="10.0.0.9", prefix_length=30, broadcast="10.0.0.11")),
        ("10.0.0.9/30 brd -", VirtualAddress(address="10.0.0.9", prefix_length=30, broadcast="10.0.0.8")),
        ("10.0.0.1/0 brd +", VirtualAddress(address="10.0.0.1", prefix_length=0, broadcast="255.255.255.255")),
        ("10.0.0.1 scope 99", VirtualAddress(address="10.0.0.1", scope="99")),
        ("10.0.0.1 scope 253", VirtualAddress(address="10.0.0.1", scope="link")),
        ("10.0.0.1 scope 0", VirtualAddress(address="10.0.0.1", scope="global")),
        ("10.0.0.1 scope 255", VirtualAddress(address="10.0.0.1", scope="nowhere")),
        ("10.0.0.1 label fifteen-letters", VirtualAddress(address="10.0.0.1", label="fifteen-letters")),
        ("10.0.0.1 broadcast 10.0.0.255", VirtualAddress(address="10.0.0.1", broadcast="10.0.0.255")),
        ("2001:DB8::1", VirtualAddress(address="2001:db8::1", prefix_length=128, deprecated=True)),
        ("2001:DB8::1 preferred_lft forever", VirtualAddress(address="2001:db8::1", prefix_length=128)),
        ("2001:DB8::1/64 preferred_lft 0", VirtualAddress(address="2001:db8::1", prefix_length=64, deprecated=True)),
        (
            "2001:DB8::1/64 home mngtmpaddr noprefixroute autojoin home",
            VirtualAddress(address="2001:db8::1", prefix_length=64, options=("home", "mngtmpaddr", "noprefixroute", "autojoin")),
        ),
        ("10.0.0.1 peer 10.0.0.2", VirtualAddress(address="10.0.0.1", prefix_length=32, peer="10.0.0.2")),
        ("10.0.0.1/24 peer 10.9.0.2/16", VirtualAddress(address="10.0.0.1", prefix_length=16, peer="10.9.0.2")),
        ("10.0.0.1 dev eth1 no_track", VirtualAddress(address="10.0.0.1", device="eth1", tracked=False)),
        ("10.0.0.1 noprefixroute", VirtualAddress(address="10.0.0.1", options=("noprefixroute",))),
        ("2001:DB8::1/64", VirtualAddress(address="2001:db8::1", prefix_length=64)),
    ],
)
def test_vip_line_is_parsed(line, value):
    result = with_instance(f"virtual_ipaddress_excluded {{\n{line}\n}}")
    assert messages(result) == []
    assert result.configuration.vrrp_instances[0].excluded_addresses == (value,)


@pytest.mark.parametrize(
    ("line", "reported", "value"),
    [
        ("10.0.0.1/", "warning: missing prefix length after '/': /32 is used, whereas keepalived uses /0", BARE),
        ("10.0.0.1/33", "error: invalid prefix length '/33': /32 is used, as in keepalived", BARE),
        pytest.param(f"10.0.0.1/{'9' * 5000}", "error: invalid prefix length …", BARE, id="very long"),
        ("10.0.0.1/٣", "error: invalid prefix length '/٣': /32 …", BARE),
        ("10.0.0.1/x", "error: invalid prefix length '/x': /32 …", BARE),
        ("10.0.0.1/-1", "error: invalid prefix length '/-1': /32 …", BARE),
        ("10.0.0.1/255.255.255.0", "error: invalid prefix length '/255.255.255.0': /32 …", BARE),
        ("10.0.0.1 home", "warning: 'home' applies only to IPv6: ignored", BARE),
        ("10.0.0.1 preferred_lft 0", "warning: preferred_lft applies only to IPv6: ignored", BARE),
        (
            "2001:db8::1/64 preferred_lft 600",
            "warning: preferred_lft 600 is not supported because a VIP does not expire: 'forever' is used",
            VirtualAddress(address="2001:db8::1", prefix_length=64),
        ),
        (
            "2001:db8::1/64 preferred_lft soon",
            "error: invalid lifetime 'soon': ignored",
            VirtualAddress(address="2001:db8::1", prefix_length=64),
        ),
        (
            "2001:db8::1/129",
            "error: invalid prefix length '/129': /128 …",
            VirtualAddress(address="2001:db8::1", prefix_length=128, deprecated=True),
        ),
        (
            "10.0.0.1 label sixteen-letters0",
            "warning: label 'sixteen-letters0' is too long: Relevo ignores the label, keepalived the whole address",
            BARE,
        ),
        (
            "10.0.0.1 track_group G",
            "note: 'track_group' has no effect: it applies only to static addresses, routes and rules",
            BARE,
        ),
        ("10.0.0.1 metric", "warning: unknown address option 'metric': ignored", BARE),
        ("10.0.0.1 scope near", "error: invalid scope 'near': ignored", BARE),
        ("10.0.0.1 scope 256", "error: invalid scope '256': ignored", BARE),
        ("10.0.0.1 brd +", "warning: a /32 has no broadcast address: the option is ignored", BARE),
        ("10.0.0.1/31 brd -", "warning: a /31 has no broadcast …", VirtualAddress(address="10.0.0.1", prefix_length=31)),
        (
            "10.0.0.1 brd all",
            "error: 'all' is not a broadcast address (Relevo ignores the option, keepalived the whole address)",
            BARE,
        ),
        ("10.0.0.1 brd ::1", "error: '::1' is not a broadcast …", BARE),
        (
            "2001:db8::1/64 dev eth1 label x",
            "warning: label, scope and broadcast apply only to IPv4: ignored",
            VirtualAddress(address="2001:db8::1", prefix_length=64, device="eth1"),
        ),
        (
            "2001:db8::1/64 label x preferred_lft 0 home",
            "warning: label, …",
            VirtualAddress(address="2001:db8::1", prefix_length=64, deprecated=True, options=("home",)),
        ),
        (
            "10.0.0.1 dev eth1 dev eth2",
            "warning: duplicate option 'dev': the first value is used",
            VirtualAddress(address="10.0.0.1", device="eth1"),
        ),
    ],
)
def test_invalid_vip_option_is_reported_and_address_remains(line, reported, value):
    result = with_instance(f"virtual_ipaddress_excluded {{\n{line}\n}}")
    assert messages(result) == [Like(reported)]
    assert result.configuration.vrrp_instances[0].excluded_addresses == (value,)


@pytest.mark.parametrize(
    ("lines", "devices"),
    [
        ("10.0.0.1 dev eth1\n10.0.0.1 dev eth2", ["eth1", "eth2"]),
        ("10.0.0.1\n10.0.0.1 dev eth1", ["", "eth1"]),
        ("10.0.0.1 dev eth1\n10.0.0.1/24 dev eth1", ["eth1"]),
        ("10.0.0.1 dev eth0\n10.0.0.1", ["eth0"]),
    ],
)
def test_an_address_may_be_on_two_devices_but_not_twice_on_one(lines, devices):
    result = with_instance(f"virtual_ipaddress_excluded {{\n{lines}\n}}")
    assert [found.device for found in result.configuration.vrrp_instances[0].excluded_addresses] == devices
    count = len(lines.split("\n")) - len(devices)
    assert messages(result) == ["warning: duplicate address 10.0.0.1: ignored"] * count
    assert all(found.position.line == 9 for found in result.diagnostics)


def test_an_address_is_not_both_advertised_and_excluded():
    result = with_instance("virtual_ipaddress_excluded {\n192.0.2.1\n}")
    assert messages(result) == [Like("warning: duplicate address 192.0.2.1…")]
    assert result.configuration.vrrp_instances[0].excluded_addresses == ()


def test_repeated_lists_are_merged():
    body = "virtual_ipaddress {\n192.0.2.2\n}\nunicast_peer {\n10.0.0.2\n}\nunicast_peer {\n10.0.0.3\n}"
    found = instance(body)
    assert [address.address for address in found.addresses] == ["192.0.2.1", "192.0.2.2"]
    assert found.unicast_peers == ("10.0.0.2", "10.0.0.3")


def test_unicast_peer_has_ttl_limits():
    found = instance("unicast_peer {\n10.0.0.2 min_ttl 250\n10.0.0.3\n10.0.0.4 min_ttl 9 max_ttl 3\n}")
    assert found.unicast_peers == ("10.0.0.2", "10.0.0.3", "10.0.0.4")
    assert found.peer_limits == (PeerLimits("10.0.0.2", 250, 255),)


def test_ttl_limits_are_ignored_with_udp_transport():
    result = with_instance("vrrp_transport udp 1985\nunicast_src_ip 10.0.0.1\nunicast_peer {\n10.0.0.2 min_ttl 250\n}")
    (found,) = result.configuration.vrrp_instances
    assert (found.unicast_peers, found.peer_limits) == (("10.0.0.2",), ())
    assert any("min_ttl and max_ttl have no effect with the UDP transport" in message for message in messages(result))


@pytest.mark.parametrize(
    ("line", "reported"),
    [
        ("10.0.0/24", "error: '10.0.0' is not an IP address"),
        ("10.0.0.1 dev", "error: 'dev' needs an interface: ignored"),
        ("10.0.0.1 peer", "error: 'peer' needs an address: ignored"),
    ],
)
def test_invalid_address_is_ignored_and_others_remain(line, reported):
    result = with_instance(f"virtual_ipaddress_excluded {{\n{line}\n10.9.9.9\n}}")
    assert messages(result) == [reported]
    assert result.configuration.vrrp_instances[0].excluded_addresses == (VirtualAddress(address="10.9.9.9"),)


@pytest.mark.parametrize(
    ("body", "reported", "field", "value"),
    [
        ("state SLAVE", "error: unknown state 'SLAVE': BACKUP is used", "starts_as_master", False),
        ("state master", "error: unknown state 'master': BACKUP is used", "starts_as_master", False),
        ("priority 0", "error: 0 is out of range: using 100", "priority", 100),
        ("priority 256", "error: 256 is out of range: using 100", "priority", 100),
        ("state MASTER\npriority 300", "error: 300 is out of range: using 100", "priority", 100),
        ("priority 150x", "error: '150x' is not a priority: using 100", "priority", 100),
        (
            "state MASTER\nstate BACKUP",
            "warning: state is already MASTER: BACKUP is ignored, as in keepalived",
            "starts_as_master",
            True,
        ),
        ("version 3\nversion 2", "warning: duplicate 'version' … first …", "version", 3),
        ("unicast_src_ip 10.0.0.9/24", "warning: '/24' … 10.0.0.9 …", "source_address", "10.0.0.9"),
        ("unicast_peer {\n10.0.0.8/24\n}", "warning: '/24' … 10.0.0.8 …", "unicast_peers", ("10.0.0.8",)),
        (
            "unicast_peer 10.0.0.2",
            "error: 'unicast_peer' requires a block: without peers, adverts are sent to the multicast group",
            "unicast_peers",
            (),
        ),
        (
            "unicast_peer {\nfd00::2\n10.0.0.2\n}",
            "error: peer fd00::2 has a different IP version than the VIPs: ignored",
            "unicast_peers",
            ("10.0.0.2",),
        ),
        ("unicast_src_ip fd00::1", "error: source address fd00::1 … IP version …: ignored", "source_address", ""),
        ("mcast_dst_ip 10.0.0.1", "error: '10.0.0.1' is not a multicast address", "multicast_group", "224.0.0.18"),
        ("skip_check_adv_addr off", "warning: 'skip_check_adv_addr off' means off …", "skip_check_adv_addr", False),
        (
            "nopreempt off",
            "warning: 'nopreempt' takes no argument: 'off' is ignored, as in keepalived",
            "preempt",
            False,
        ),
        ("dont_track_primary yes", "note: 'dont_track_primary' … 'yes' …", "track_primary", False),
        (
            "authentication {\nauth_type PASS\nauth_pass x\n}\ngarp_master_repeat 0",
            "warning: … at least 1: using 1",
            "garp",
            GarpPolicy(repeat=1),
        ),
        ("garp_master_refresh 1.5", "warning: '.5' … 1 …", "garp", GarpPolicy(refresh_s=1)),
        ("garp_master_refresh x", "error: 'x' is not an interval: using 0…", "garp", GarpPolicy()),
        (
            "interface sixteen-letters0",
            "error: invalid interface name 'sixteen-letters0'",
            "interface",
            "eth0",
        ),
        ("version 4", "error: 4 is out of range", "version", 2),
        ("advert_int 0", "error: 0 is out of range", "advert_interval_s", 1.0),
        ("advert_int 256", "error: 256 is out of range", "advert_interval_s", 1.0),
        ("advert_int 0.4", "warning: VRRPv2 cannot encode an advert interval of 0.4 s: 1 s is used", "advert_interval_s", 1.0),
        ("advert_int 1.5", "warning: VRRPv2 … 1.5 s: 2 s is used", "advert_interval_s", 2.0),
        ("advert_int 2.4", "warning: VRRPv2 … 2.4 s: 2 s is used", "advert_interval_s", 2.0),
        ("advert_int 0.256\nversion 3", "warning: VRRPv3 … 0.256 s: 0.26 s is used", "advert_interval_s", 0.26),
        ("advert_int 41\nversion 3", "warning: VRRPv3 … 41 s: 40.95 s is used", "advert_interval_s", 40.95),
        (
            "authentication {\nauth_type PASS\n}",
            "error: the authentication block has no auth_pass: adverts are not authenticated",
            "authentication",
            None,
        ),
        (
            "authentication {\nauth_pass x\n}",
            "error: the authentication block has no valid auth_type: adverts are not authenticated",
            "authentication",
            None,
        ),
        (
            "authentication {\nauth_type PASS\nauth_pass éééééé\n}",
            "warning: only the first 8 bytes of auth_pass are used, as in keepalived",
            "authentication",
            Authentication(AuthenticationType.PASS, "éééééé"),
        ),
        (
            "version 3\nauthentication {\nauth_type AH\nauth_pass x\n}",
            "warning: VRRPv3 has no authentication: the block is ignored",
            "authentication",
            None,
        ),
        ("state MASTER\nnopreempt", "warning: nopreempt has no effect with state MASTER: ignored", "preempt", True),
        ("priority 255\nnopreempt", "warning: nopreempt has no effect …", "preempt", True),
        (
            "state MASTER\npreempt_delay 5",
            "warning: preempt_delay has no effect with state MASTER or nopreempt: ignored",
            "preempt_delay_s",
            0.0,
        ),
        ("nopreempt\npreempt_delay 5", "warning: preempt_delay has no effect …", "preempt_delay_s", 0.0),
        ("unicast_peer {\nhost\n10.0.0.2\n}", "error: 'host' is not a peer's address", "unicast_peers", ("10.0.0.2",)),
        (
            "unicast_peer {\n10.0.0.1 ttl 3\n10.0.0.2\n}",
            "error: 'ttl' is not a peer option",
            "unicast_peers",
            ("10.0.0.1", "10.0.0.2"),
        ),
        ("track_interface {\neth1 wait 3\neth2\n}", "error: 'wait' is not a tracking …", "tracked", (link("eth2"),)),
        ("track_interface {\neth1 weight 254\neth2\n}", "warning: …: 253 is used", "tracked", (link("eth1", 253), link("eth2"))),
        ("track_interface {\neth1\neth1 weight 5\n}", "warning: eth1 is already tracked…", "tracked", (link("eth1"),)),
        (
            "track_interface {\neth1 reverse\n}",
            "error: 'reverse' has no weight before it: the line is ignored, as in keepalived",
            "tracked",
            (),
        ),
        ("track_interface eth1", "error: 'track_interface' needs a block", "tracked", ()),
        (
            "virtual_ipaddress {\n2001:db8::1\n}",
            "error: virtual_ipaddress mixes IP versions: 1 address(es) of the other version are ignored",
            "addresses",
            (A,),
        ),
        ("virtual_ipaddress {\n192.0.2.1/24\n}", "warning: duplicate address 192.0.2.1…", "addresses", (A,)),
        (
            "lvs_sync_daemon_inteface eth0",
            "warning: 'lvs_sync_daemon_inteface' is a typo that keepalived ignores; "
            "Relevo treats it as 'lvs_sync_daemon_interface'",
            "name",
            "VI",
        ),
    ],
)
def test_invalid_instance_line_is_reported_and_other_settings_apply(body, reported, field, value):
    result = with_instance(body)
    assert messages(result) == [Like(reported)]
    assert getattr(result.configuration.vrrp_instances[0], field) == value


@pytest.mark.parametrize(
    ("text", "reported"),
    [
        ("vrrp_instance {\n}", "missing: 'vrrp_instance' needs a name"),
        ("vrrp_instance A", "error: 'vrrp_instance' needs a block"),
        ("vrrp_instance A {\ninterface eth0\n}", "error: vrrp_instance 'A' has no virtual_router_id: ignored"),
        ("vrrp_instance A {\nvirtual_router_id 9\n}", "error: vrrp_instance 'A' has no interface: ignored"),
        (
            "vrrp_instance A {\ninterface eth0\nvirtual_router_id 9\nvrrp_transport udp 1\nunicast_src_ip 10.0.0.1\n}",
            "error: vrrp_instance 'A' uses UDP, which requires unicast_src_ip and unicast_peer: ignored",
        ),
        (
            "vrrp_instance A {\ninterface eth0\nvirtual_router_id 9\nvrrp_transport udp 1\nunicast_peer {\n10.0.0.2\n}\n}",
            "error: vrrp_instance 'A' uses UDP…",
        ),
        (INSTANCE, "error: duplicate vrrp_instance 'VI': ignored"),
        (
            INSTANCE.replace("VI", "A"),
            "error: virtual_router_id 1 is already used by 'VI' on the same interface: this instance is ignored",
        ),
    ],
)
def test_unusable_instance_is_ignored_and_others_remain(text, reported):
    result = compiled(f"{INSTANCE}{text}")
    assert messages(result) == [Like(reported)]
    assert [found.name for found in result.configuration.vrrp_instances] == ["VI"]


@pytest.mark.parametrize("change", [("eth0", "eth1"), ("id 1", "id 2"), ("eth0", "eth0\nmcast_dst_ip 224.0.0.99")])
def test_instances_with_different_interface_vrid_or_group_coexist(change):
    result = compiled(INSTANCE + INSTANCE.replace("VI", "A").replace(*change))
    assert messages(result) == []
    assert len(result.configuration.vrrp_instances) == 2


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("", "version 3"),
        ("unicast_peer {\n10.0.0.2\n10.0.0.3\n}", "unicast_peer {\n10.0.0.3\n}"),
    ],
)
def test_duplicate_vrid_with_shared_destination_is_rejected(first, second):
    text = with_instance(first, INSTANCE.replace("VI", "A").replace("interface", f"{second}\ninterface"))
    assert [found.name for found in text.configuration.vrrp_instances] == ["VI"]


def test_an_instance_may_move_excluded_addresses_only():
    assert messages(bare("virtual_ipaddress_excluded {\n2001:db8::1\n}")) == []


UNICAST = "vrrp_instance A {\nvirtual_router_id 1\nunicast_peer {\n10.0.0.2\n}\nvirtual_ipaddress {\n%s\n}\n}"


@pytest.mark.parametrize(
    ("addresses", "interface"),
    [("192.0.2.1 dev eth1", "eth1"), ("192.0.2.1\n192.0.2.2 dev eth2\n192.0.2.3 dev eth3", "eth2")],
)
def test_unicast_instance_defaults_to_interface_of_first_vip_with_dev(addresses, interface):
    result = compiled(UNICAST % addresses)
    assert messages(result) == []
    assert result.configuration.vrrp_instances[0].interface == interface


@pytest.mark.parametrize("text", [UNICAST % "192.0.2.1", UNICAST.replace("10.0.0.2", "") % "192.0.2.1 dev eth1"])
def test_instance_without_interface_uses_the_subnet_of_its_vip(text):
    assert compiled(text).configuration.vrrp_instances[0].interface == "on the subnet of 192.0.2.1"


@pytest.mark.parametrize(("count", "advertised", "excluded"), [(255, 255, 1), (256, 255, 2), (300, 255, 46)])
def test_addresses_that_an_advert_cannot_hold_are_excluded(count, advertised, excluded):
    block = "\n".join(f"10.0.{number // 200}.{number % 200}" for number in range(count - 1))
    result = with_instance(f"virtual_ipaddress {{\n{block}\n}}\nvirtual_ipaddress_excluded {{\n10.9.9.9\n}}")
    (found,) = result.configuration.vrrp_instances
    assert (len(found.addresses), len(found.excluded_addresses)) == (advertised, excluded)
    assert found.excluded_addresses[-1].address == "10.9.9.9"
    assert [found.severity for found in result.diagnostics] == [Severity.WARNING] * (count > 255)


GARP = """
vrrp_garp_master_delay 1
vrrp_garp_master_repeat 2
vrrp_garp_master_refresh 3
vrrp_garp_master_refresh_repeat 4
vrrp_garp_interval 0.5
"""


@pytest.mark.parametrize(
    ("defaults", "body", "expected"),
    [
        ("", "", GarpPolicy()),
        (
            GARP,
            "",
            GarpPolicy(
                delay_s=1,
                repeat=2,
                refresh_s=3,
                refresh_repeat=4,
                lower_prio_delay_s=1,
                lower_prio_repeat=2,
                interval_s=0.5,
            ),
        ),
        ("vrrp_garp_master_delay 0", "garp_master_delay 7", GarpPolicy(delay_s=7, lower_prio_delay_s=0)),
        ("vrrp_garp_master_delay 7", "garp_master_delay 0", GarpPolicy(delay_s=0, lower_prio_delay_s=7)),
        ("", "garp_master_repeat 9\ngarp_lower_prio_repeat 0", GarpPolicy(repeat=9, lower_prio_repeat=0)),
        ("", "garp_master_repeat 9", GarpPolicy(repeat=9, lower_prio_repeat=5)),
        ("vrrp_garp_lower_prio_repeat 3", "", GarpPolicy(lower_prio_repeat=3)),
        ("vrrp_garp_lower_prio_delay 4", "", GarpPolicy(lower_prio_delay_s=4)),
        ("", "garp_lower_prio_delay 4\ngarp_master_refresh 60", GarpPolicy(lower_prio_delay_s=4, refresh_s=60)),
        ("", "garp_master_refresh_repeat 2", GarpPolicy(refresh_repeat=2)),
    ],
)
def test_garp_settings_are_own_or_inherited(defaults, body, expected):
    assert instance(body, f"global_defs {{\n{defaults}\n}}").garp == expected


@pytest.mark.parametrize(
    ("defaults", "body", "field", "value"),
    [
        ("vrrp_version 3", "", "version", 3),
        ("vrrp_version 3", "version 2", "version", 2),
        ("vrrp_mcast_group4 224.0.0.99", "", "multicast_group", "224.0.0.99"),
        ("vrrp_mcast_group4 224.0.0.99", "mcast_dst_ip 224.0.0.98", "multicast_group", "224.0.0.98"),
        ("vrrp_down_timer_adverts 5", "", "down_timer_adverts", 5),
        ("vrrp_down_timer_adverts 5", "down_timer_adverts 4", "down_timer_adverts", 4),
        ("vrrp_skip_check_adv_addr", "", "skip_check_adv_addr", True),
        ("vrrp_skip_check_adv_addr 0", "", "skip_check_adv_addr", True),
        ("vrrp_skip_check_adv_addr word", "", "skip_check_adv_addr", True),
        ("vrrp_skip_check_adv_addr off", "", "skip_check_adv_addr", False),
        ("vrrp_skip_check_adv_addr", "skip_check_adv_addr off", "skip_check_adv_addr", False),
        ("vrrp_lower_prio_no_advert", "", "lower_prio_no_advert", True),
        ("vrrp_higher_prio_send_advert", "", "higher_prio_send_advert", True),
        ("v3_checksum_as_v2", "", "checksum_with_pseudo_header", False),
        ("v3_checksum_as_v2", "v3_checksum_as_v2 off", "checksum_with_pseudo_header", True),
        ("smtp_alert", "", "smtp_alert", True),
        ("smtp_alert\nsmtp_alert_vrrp off", "", "smtp_alert", False),
        ("smtp_alert off\nsmtp_alert_vrrp", "", "smtp_alert", True),
        ("smtp_alert", "smtp_alert off", "smtp_alert", False),
    ],
)
def test_an_instance_inherits_global_settings_wherever_they_are_declared(defaults, body, field, value):
    assert getattr(instance(body, f"global_defs {{\n{defaults}\n}}"), field) == value


@pytest.mark.parametrize("keyword", ["lvs_sync_daemon_interface", "lvs_sync_daemon_inteface"])
def test_lvs_sync_daemon_interface_configures_sync_daemon(keyword):
    assert with_instance(f"{keyword} eth1").configuration.global_defs.lvs_sync_daemon == SyncDaemon(
        interface="eth1", instance="VI", accepts_any_id=True
    )


def test_an_instance_without_addresses_is_reported():
    assert messages(bare("virtual_ipaddress {\n}")) == ["warning: no virtual_ipaddress: the instance has no addresses"]


def test_a_weight_out_of_range_is_0_and_the_interface_is_tracked():
    result = with_instance("track_interface {\neth1 weight 300\n}")
    assert messages(result) == ["error: 300 is out of range", "warning: the weight is ignored, as in keepalived"]
    assert result.configuration.vrrp_instances[0].tracked == (link("eth1"),)


@pytest.mark.parametrize("kind", ["pass", "Pass", "ah"])
def test_auth_type_in_wrong_case_disables_authentication_as_in_keepalived(kind):
    result = with_instance(f"authentication {{\nauth_type {kind}\nauth_pass 12345678\n}}")
    assert messages(result) == [Like("error: … no valid auth_type…"), Like(f"error: '{kind}' is not … case-sensitive…")]
    assert result.configuration.vrrp_instances[0].authentication is None


@pytest.mark.parametrize("keyword", ["notify_master", "notify_backup", "notify_fault", "notify_stop", "notify"])
def test_first_of_duplicate_notify_scripts_wins(keyword):
    result = with_instance(f"{keyword} /first\n{keyword} /second", SECURED)
    assert messages(result) == [Like(f"warning: duplicate '{keyword}' … first …")]
    (found,) = [script for script in msgspec.structs.astuple(result.configuration.vrrp_instances[0].notify) if script]
    assert found.argv == ("/first",)


def test_global_sync_daemon_overrides_instance_keyword():
    result = with_instance("lvs_sync_daemon_interface eth1", "global_defs {\nlvs_sync_daemon eth2\n}")
    assert messages(result) == ["warning: connection sync is already configured: this line is ignored, as in keepalived"]
    assert result.configuration.global_defs.lvs_sync_daemon == SyncDaemon(interface="eth2")


# -- vrrp_sync_group --------------------------------------------------------------------------------------------------


def test_sync_group_has_members_scripts_and_alerts():
    result = with_instance("", SECURED + "vrrp_sync_group G {\ngroup {\nVI VI\n}\nsmtp_alert\nnotify_master /m\nnotify /n\n}")
    (group,) = result.configuration.sync_groups
    assert messages(result) == ["note: vrrp_sync_group 'G' has only one member: there is nothing to synchronise"]
    assert (group.name, group.members, group.smtp_alert) == ("G", ("VI",), True)
    assert group.notify == VrrpNotify(master=Script(("/m",)), any=Script(("/n",)))


@pytest.mark.parametrize(
    ("text", "reported"),
    [
        ("vrrp_sync_group G {\nVI\n}", ["error: vrrp_sync_group 'G' has no members: ignored", "warning: unknown keyword 'VI'"]),
        (
            "vrrp_sync_group G {\ngroup {\nA\n}\n}",
            ["error: vrrp_sync_group 'G' has no members", "error: vrrp_instance 'A' does not"],
        ),
        ("vrrp_sync_group F {\ngroup {\nVI\n}\n}", ["error: duplicate vrrp_sync_group 'F': ignored"]),
        (
            "vrrp_sync_group G {\ngroup {\nVI\n}\n}",
            ["error: vrrp_sync_group 'G' has no members", "error: 'VI' is already in group 'F'"],
        ),
        ("vrrp_sync_group G {\ngroup VI\n}", ["error: vrrp_sync_group 'G' has no members", "error: 'group' needs a block"]),
        ("vrrp_sync_group {\n}", ["missing: 'vrrp_sync_group' needs a name"]),
    ],
)
def test_invalid_sync_group_is_ignored(text, reported):
    result = with_instance("", f"vrrp_sync_group F {{\ngroup {{\nVI\n}}\n}}\n{text}")
    assert [group.name for group in result.configuration.sync_groups] == ["F"]
    found = [message for message in messages(result) if not message.startswith("note: vrrp_sync_group 'F' has only one member")]
    assert [message[: len(start)] for message, start in zip(found, reported, strict=True)] == reported


def test_sync_group_drops_ignored_instance():
    result = with_instance("", "vrrp_instance A {\n}\nvrrp_sync_group G {\ngroup {\nA\nVI\n}\n}")
    assert result.configuration.sync_groups[0].members == ("VI",)


@pytest.mark.parametrize(
    ("body", "outside"),
    [
        ("", 'vrrp_sync_group G {\ngroup {\n"VI"\n}\n}'),
        ('unicast_src_ip "10.0.0.1"', ""),
        ('unicast_peer {\n"10.0.0.1"\n}', ""),
    ],
)
def test_quoted_words_become_plain_text(body, outside):
    assert msgspec.json.encode(with_instance(body, outside).configuration)


@pytest.mark.parametrize("option", ["dev", "label"])
def test_an_empty_name_is_reported(option):
    assert len(with_instance(f'virtual_ipaddress_excluded {{\n192.0.2.9 {option} ""\n}}').diagnostics) == 1


# -- IPv6 and AH ------------------------------------------------------------------------------------------------------

SIX = "virtual_ipaddress {\nfe80::1\n}\n"


@pytest.mark.parametrize(
    ("body", "before", "group", "version", "reported"),
    [
        (SIX, "", "ff02::12", 3, []),
        (SIX, "global_defs {\nvrrp_mcast_group6 ff02::99\n}\n", "ff02::99", 3, []),
        (SIX + "mcast_dst_ip ff02::7", "", "ff02::7", 3, []),
        (
            SIX + "mcast_dst_ip 224.0.0.7",
            "",
            "ff02::12",
            3,
            [Like("error: multicast group 224.0.0.7 … IP version …: ff02::12 is used")],
        ),
        (SIX + "version 2", "", "ff02::12", 3, ["warning: VRRPv2 supports only IPv4: version 3 is used, unlike in keepalived"]),
        (SIX, "global_defs {\nvrrp_version 2\n}\n", "ff02::12", 3, []),
        (
            "virtual_ipaddress {\n2001:db8::1\nfe80::1\n}",
            "",
            "ff02::12",
            3,
            ["note: the first IPv6 address should be link-local, but 2001:db8::1 is not (RFC 9568 §5.2.9)"],
        ),
        ("virtual_ipaddress {\n2001:db8::1\n}\nunicast_peer {\n2001:db8::2\n}", "", "ff02::12", 3, []),
        ("no_virtual_ipaddress\nnative_ipv6", "", "ff02::12", 3, []),
        (
            "native_ipv6\nvirtual_ipaddress {\n10.0.0.1\nfe80::1\n}",
            "",
            "ff02::12",
            3,
            [Like("error: virtual_ipaddress mixes IP versions: 1 …")],
        ),
        ("no_virtual_ipaddress\nunicast_src_ip fe80::7\nunicast_peer {\nfe80::8\n}", "", "ff02::12", 3, []),
        ("no_virtual_ipaddress", "", "224.0.0.18", 2, []),
        (
            "native_ipv6\nvirtual_ipaddress {\n10.0.0.1\n}",
            "",
            "224.0.0.18",
            2,
            ["warning: native_ipv6 is ignored: the first address, 10.0.0.1, makes the adverts IPv4"],
        ),
    ],
)
def test_first_address_determines_ip_version(body, before, group, version, reported):
    result = bare(body, before)
    assert messages(result) == reported
    (found,) = result.configuration.vrrp_instances
    assert (found.multicast_group, found.version, found.is_ipv6) == (group, version, version == 3)


def test_ipv6_advert_is_limited_to_one_packet():
    listed = "\n".join(f"fe80::{number:x}" for number in range(1, 92))
    result = bare(f"virtual_ipaddress {{\n{listed}\n}}")
    assert messages(result) == ["warning: an advert holds at most 89 addresses: the rest are treated as excluded"]
    (found,) = result.configuration.vrrp_instances
    assert (len(found.addresses), len(found.excluded_addresses)) == (89, 2)


def test_ipv4_and_ipv6_instances_may_share_vrid():
    other = "vrrp_instance B {\ninterface eth0\nvirtual_router_id 9\nvirtual_ipaddress {\n10.0.0.1\n}\n}\n"
    assert [each.name for each in bare(SIX, other).configuration.vrrp_instances] == ["B", "A"]


AH = "authentication {\nauth_type AH\nauth_pass x\n}\nvirtual_ipaddress {\n10.0.0.1\n}\n"


@pytest.mark.parametrize(
    ("body", "kind", "master", "reported"),
    [
        (AH, AuthenticationType.AH, False, []),
        (AH + "priority 255", AuthenticationType.AH, True, []),
        (
            AH + "state MASTER\npriority 200",
            AuthenticationType.AH,
            False,
            [
                "warning: with auth_type AH a node must receive its peer's adverts before it becomes master: "
                "BACKUP is used, as in keepalived"
            ],
        ),
        (AH + "version 3", None, False, [Like("warning: VRRPv3 has no authentication…")]),
        (
            AH + "vrrp_transport udp 5\nunicast_src_ip 10.0.0.7\nunicast_peer {\n10.0.0.8\n}",
            None,
            False,
            ["error: auth_type AH cannot be used with the UDP transport: the block is ignored"],
        ),
    ],
)
def test_ah_authentication_constraints(body, kind, master, reported):
    result = bare(body)
    assert messages(result) == reported
    (found,) = result.configuration.vrrp_instances
    assert (found.authentication.type if found.authentication else None, found.starts_as_master) == (kind, master)


KEY = f"hex:{'5a' * 32}"


def test_auth_hmac_sets_key_mode_and_time_window():
    (key,) = (HmacKey(1, b"Z" * 32),)
    assert instance(f"auth_hmac {{\nkey 1 {KEY}\nactive_key 1\n}}").auth_hmac == AuthHmac((key,), 1)
    slow = instance(f"advert_int 4\nauth_hmac {{\nkey 1 {'Z' * 32}\nactive_key 1\nmode permissive\n}}").auth_hmac
    assert slow == AuthHmac((key,), 1, HmacMode.PERMISSIVE, 12)
    by_number = instance(f"auth_hmac {{\nkey 1 {KEY}\nactive_key 1\nanti_replay monotonic\n}}").auth_hmac
    assert by_number.time_window_s == 0


@pytest.mark.parametrize("body", [f"key 1 {KEY}", f"key 1 {KEY}\nactive_key 2", "key 1 short\nactive_key 1", ""])
def test_auth_hmac_without_usable_active_key_is_fatal(body):
    result = with_instance(f"auth_hmac {{\n{body}\n}}")
    assert Severity.FATAL in [found.severity for found in result.diagnostics]


def test_down_delay_is_capped_below_takeover_time():
    result = compiled(f"interface_up_down_delays {{\neth0 9 1\neth7 0.5\n}}\n{INSTANCE}")
    assert result.configuration.link_delays == (LinkDelay("eth0", 2.0, 1.0), LinkDelay("eth7", 0.5, 0.5))
    assert any(
        "down delay of eth0 is so long that a backup would take over first: 2 s is used" in message
        for message in messages(result)
    )


@pytest.mark.parametrize(
    ("everywhere", "own", "bursts"),
    [("", "", (1, 0, 1, 0)), ("vrrp_garp_master_repeat 3", "garp_master_delay 10", (3, 10, 3, 0))],
)
def test_min_garp_does_not_override_explicit_settings(everywhere: str, own: str, bursts: tuple[int, ...]) -> None:
    garp = instance(own, f"global_defs {{\n{everywhere}\nvrrp_min_garp\n}}").garp
    assert (garp.repeat, garp.delay_s, garp.lower_prio_repeat, garp.lower_prio_delay_s) == bursts


@pytest.mark.parametrize(
    ("lines", "advertised", "excluded", "links"),
    [
        ("", "192.0.2.1", "fe80::9", {""}),
        ("use_vmac", "192.0.2.1", "fe80::9", {"vrrp.1"}),
        ("unicast_peer {\n2001:db8::2\n}", "fe80::9", "192.0.2.1", {""}),
    ],
)
def test_dual_stack_keeps_the_addresses_that_adverts_cannot_list(lines, advertised, excluded, links):
    addresses = "virtual_ipaddress {\n192.0.2.1\nfe80::9\n}"
    result = compiled(f"vrrp_instance A {{\ninterface eth0\nvirtual_router_id 1\ndual_stack\n{lines}\n{addresses}\n}}")
    assert list(result.diagnostics) == []
    (dual,) = result.configuration.vrrp_instances
    assert [[virtual.address for virtual in kind] for kind in (dual.addresses, dual.excluded_addresses)] == [
        [advertised],
        [excluded],
    ]
    assert {virtual.device for virtual in (*dual.addresses, *dual.excluded_addresses)} == links


@pytest.mark.parametrize(
    ("lines", "ipv6", "source", "peers"),
    [
        ("unicast_src_ip 192.0.2.1\nunicast_peer {\nfd00::2\n192.0.2.2\n}", False, "192.0.2.1", ("192.0.2.2",)),
        ("native_ipv6\nunicast_src_ip 192.0.2.1\nunicast_peer {\n192.0.2.2\nfd00::2\n}", True, "", ("fd00::2",)),
    ],
)
def test_instance_without_vips_uses_one_ip_version_for_source_and_peers(lines, ipv6, source, peers):
    (router,) = bare(f"no_virtual_ipaddress\n{lines}").configuration.vrrp_instances
    assert (router.is_ipv6, router.source_address, router.unicast_peers) == (ipv6, source, peers)


def test_sync_daemon_with_unknown_instance_is_reported():
    result = with_instance("", "global_defs {\nlvs_sync_daemon eth0 V1\n}")
    assert messages(result) == [
        "error: lvs_sync_daemon refers to the unknown vrrp_instance 'V1': this node will never send its connections"
    ]


def test_ignored_instance_declares_no_sync_daemon():
    twin = INSTANCE.replace("VI {", "TWIN {\nlvs_sync_daemon_interface eth1")
    assert with_instance("", twin).configuration.global_defs.lvs_sync_daemon is None
