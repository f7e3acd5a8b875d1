from operator import attrgetter

import msgspec
import pytest

from relevo.config.global_defs.mail import looks_like_address
from relevo.model import Endpoint, GlobalDefs, PlaneTimeouts, SyncDaemon, VrrpTransport
from tests.unit.config.compile_shortcuts import Like, compiled, instance, messages, rendered, with_globals


def declared(body: str) -> GlobalDefs:
    result = with_globals(body)
    assert messages(result) == []
    return result.configuration.global_defs


@pytest.mark.parametrize(
    ("body", "field", "value"),
    [
        ("router_id lb1", "router_id", "lb1"),
        ('router_id "the first"', "router_id", "the first"),
        ("dbus_service_name org.example-site.Vrrp_1", "dbus_service_name", "org.example-site.Vrrp_1"),
        ("no_email_faults", "no_email_faults", True),
        ("no_checker_emails", "no_checker_emails", True),
        ("script_timeout 0.5", "script_timeout_s", 0.5),
        ("enable_script_security", "enable_script_security", True),
        ("data_plane eBPF", "plane", "ebpf"),
        ("connection_table_size 1024", "connection_table_size", 1024),
        ("ebpf_hooks TC", "ebpf_hooks", "tc"),
        ("mh_table_size 131071", "mh_table_size", 131_071),
        ("script_user nobody", "script_user", "nobody"),
        ("script_user nobody nogroup", "script_group", "nogroup"),
        ("lvs_sync_daemon eth1", "lvs_sync_daemon", SyncDaemon(interface="eth1")),
        ("lvs_sync_daemon eth1 VI", "lvs_sync_daemon", SyncDaemon(interface="eth1", instance="VI")),
        ("lvs_sync_daemon eth1 VI 51", "lvs_sync_daemon", SyncDaemon(interface="eth1", instance="VI", sync_id=51)),
        ("lvs_sync_daemon eth1 inst VI id 0", "lvs_sync_daemon", SyncDaemon(interface="eth1", instance="VI", sync_id=0)),
        ("lvs_timeouts udp 30 tcp 7200", "lvs_timeouts", PlaneTimeouts(tcp_s=7200, udp_s=30)),
        ("lvs_flush", "lvs_flush", True),
        ("lvs_flush_on_stop", "lvs_flush_on_stop", True),
        ("lvs_flush_on_stop VS", "lvs_flush_on_stop", False),
        (
            "lvs_sync_daemon eth1 VI id 7 maxlen 1400 port 8848 ttl 1 group 224.0.0.81",
            "lvs_sync_daemon",
            SyncDaemon(interface="eth1", instance="VI", sync_id=7, max_length=1400),
        ),
        ("notification_email {\na@b.c\nd@e f@g\n}", "mail.recipients", ("a@b.c", "d@e", "f@g")),
        ('notification_email {\n"The Duty <duty@b.c>"\n}', "mail.recipients", ("The Duty <duty@b.c>",)),
        ("notification_email_from lb@b.c", "mail.sender", "lb@b.c"),
        ("smtp_server mail.example.net", "mail.server", Endpoint("mail.example.net", 25)),
        ("smtp_server 2001:db8::25 587", "mail.server", Endpoint("2001:db8::25", 587)),
        ("smtp_server fe80::25%eth0", "mail.server", Endpoint("fe80::25%eth0", 25)),
        ("smtp_server mail_1.büro.example.", "mail.server", Endpoint("mail_1.büro.example.", 25)),
        ("smtp_connect_timeout 7", "mail.connect_timeout_s", 7.0),
        ("smtp_helo_name lb", "mail.helo_name", "lb"),
        ("smtp_security TLS", "mail.security", "tls"),
        ("smtp_server mail 587", "mail.security", "none"),
        ("smtp_server mail 587\nsmtp_user a", "mail.security", "starttls"),
        ("smtp_server mail 465\nsmtp_user a", "mail.security", "tls"),
        ("smtp_server mail 465\nsmtp_user a\nsmtp_security none", "mail.security", "none"),
        ("smtp_user lb", "mail.user", "lb"),
        ("smtp_password file:/etc/secret", "mail.password_file", "/etc/secret"),
    ],
)
def test_global_keyword_sets_model_field(body, field, value):
    assert attrgetter(field)(declared(body)) == value


@pytest.mark.parametrize(
    ("body", "reported"),
    [
        ("notification_email {\n}", ["note: notification_email has no recipient: no email is sent"]),
        ("notification_email {\nro,ot\n}", ["warning: invalid email address 'ro,ot': ignored"]),
        ("notification_email a@b", ["error: 'notification_email' needs a block"]),
        ('notification_email_from "ro ot"', ["warning: invalid email address 'ro ot': the default sender is used"]),
        ("vrrp_mcast_group4 10.0.0.1", ["error: '10.0.0.1' is not a multicast address"]),
        ("vrrp_mcast_group4 ff02::12", ["error: 'ff02::12' is not an IPv4 address"]),
        ("smtp_server mail 0", ["error: 0 is out of range"]),
        ("smtp_server 192.0.2.25:587", ["error: '192.0.2.25:587' is not a mail server: it has a port, 587"]),
        ("smtp_server mail.example.net:587", ["error: invalid mail server 'mail.example.net:587'"]),
        ("smtp_server smtp://mail.example.net", ["error: invalid mail server 'smtp://mail.example.net'"]),
        ("smtp_server 192.0.2.256", ["error: '192.0.2.256' is not a mail server"]),
        ("smtp_password hush", ["error: the password must be in a separate file, not in the configuration"]),
        ("smtp_password file:relative", ["error: the password must …"]),
        ("vrrp_version 4", ["error: 4 is out of range"]),
        ("connection_table_size 1023", ["error: 1023 is out of range"]),
        ("mh_table_size 4095", ["error: 4095 is not a prime number"]),
        ("ebpf_hooks nft", ["error: 'nft' is not a hook mode"]),
        ("data_plane ipv", ["error: 'ipv' is not a data plane"]),
        ("vrrp_transport udp", ["missing: 'vrrp_transport' needs a UDP port"]),
        ("vrrp_transport udp 65536", ["error: 65536 is out of range"]),
        ("lvs_sync_daemon", ["error: 'lvs_sync_daemon' needs an interface"]),
        ("lvs_timeouts", ["error: 'lvs_timeouts' needs tcp, tcpfin or udp and a timeout"]),
        ("lvs_timeouts tcp 5s", ["error: '5s' is not a timeout in seconds (up to 31 days)"]),
        ("lvs_flush_on_stop RS", ["error: 'RS' is not VS"]),
        ("lvs_flush_on_stop vs", ["error: 'vs' is not VS: … case-sensitive…"]),
        ("script_user", ["missing: 'script_user' needs a user"]),
    ],
)
def test_invalid_value_keeps_default(body, reported):
    result = with_globals(body)
    assert messages(result) == [*map(Like, reported)]
    assert result.configuration.global_defs == GlobalDefs()


@pytest.mark.parametrize("body", ["router_id new\nlvs_id old", "lvs_id old\nrouter_id new"])
def test_router_id_takes_precedence_over_lvs_id(body):
    assert with_globals(body).configuration.global_defs.router_id == "new"


@pytest.mark.parametrize(("name", "used"), [("site a", True), ("a=b,c", True), ("a/b", False), ("..", False), ("a\tb", False)])
def test_instance_name_is_used_if_a_file_name_can_contain_it(name, used):
    assert compiled(f'instance "{name}"').configuration.global_defs.processes.instance == (name if used else "")


D = SyncDaemon(interface="eth1")


@pytest.mark.parametrize(
    ("body", "reported", "field", "value"),
    [
        ("lvs_sync_daemon eth1 group 10.0.0.1", ["error: '10.0.0.1' is not a multicast address"], "lvs_sync_daemon", D),
        ("lvs_sync_daemon eth1 id 256", ["error: 256 is out of range"], "lvs_sync_daemon", D),
        (
            "lvs_sync_daemon eth1 VI id",
            ["error: 'lvs_sync_daemon' needs a sync id"],
            "lvs_sync_daemon",
            SyncDaemon(interface="eth1", instance="VI"),
        ),
        (
            "lvs_sync_daemon eth1 VI\nlvs_sync_daemon eth2",
            ["warning: duplicate 'lvs_sync_daemon' … first …"],
            "lvs_sync_daemon",
            SyncDaemon(interface="eth1", instance="VI"),
        ),
        (
            "lvs_sync_daemon eth1\n}\nglobal_defs {\nlvs_sync_daemon eth2",
            ["warning: duplicate 'lvs_sync_daemon' … first …"],
            "lvs_sync_daemon",
            D,
        ),
        ("lvs_timeouts tcp 0 udp 9", [], "lvs_timeouts", PlaneTimeouts(udp_s=9)),
        (
            "lvs_timeouts icmp 1 tcp x udp 9",
            [
                "error: 'icmp' is not a timeout name",
                "error: '1' is not a timeout name",
                "error: 'x' is not a timeout …",
            ],
            "lvs_timeouts",
            PlaneTimeouts(udp_s=9),
        ),
        ("lvs_timeouts tcp 5 udp 6\nlvs_timeouts udp 7", [], "lvs_timeouts", PlaneTimeouts(tcp_s=5, udp_s=7)),
        ("enable_script_security off", ["warning: 'enable_script_security' … 'off' …"], "enable_script_security", True),
        ("no_email_faults on", ["note: 'no_email_faults' … 'on' …"], "no_email_faults", True),
        (
            "notification_email {\nroot\n}\nnotification_email {\na@b\n}",
            ["note: 'root' has no domain: it must be a local name on the mail server"],
            "mail.recipients",
            ("root", "a@b"),
        ),
        ("notification_email_from root", ["note: 'root' has no domain…"], "mail.sender", "root"),
        ("smtp_connect_timeout 0", ["warning: a timeout must be at least 1: using 1"], "mail.connect_timeout_s", 1.0),
        ("smtp_connect_timeout 2.5", ["warning: '.5' … 2 …"], "mail.connect_timeout_s", 2.0),
    ],
)
def test_unusual_or_partly_invalid_line_is_reported_and_its_valid_part_applies(body, reported, field, value):
    result = with_globals(body)
    assert messages(result) == [*map(Like, reported)]
    assert attrgetter(field)(result.configuration.global_defs) == value


@pytest.mark.parametrize(
    ("body", "reported", "field", "value"),
    [
        ("vrrp_garp_master_repeat 0", "warning: a number of messages must be at least 1: using 1", "repeat", 1),
        ("vrrp_garp_master_repeat 1000", "warning: a number of messages must be at most 100: using 100", "repeat", 100),
        (
            "vrrp_garp_interval 0",
            "note: an interval of 0 means no pause, which is the default; keepalived reports it as an error",
            "interval_s",
            0.0,
        ),
        ("vrrp_garp_master_refresh 1.0", "warning: '.0' … 1 …", "refresh_s", 1.0),
    ],
)
def test_out_of_range_garp_settings_are_handled_as_in_keepalived(body, reported, field, value):
    result = with_globals(body)
    assert messages(result) == [Like(reported)]
    assert getattr(result.configuration.vrrp_instances[0].garp, field) == value


def test_each_word_of_mangled_address_is_reported_and_valid_recipients_remain():
    result = with_globals("notification_email {\n[email protected] ops@example.net\n}")
    assert result.configuration.global_defs.mail.recipients == ("ops@example.net",)
    assert [found.position.column for found in result.diagnostics] == [1, 8]


def test_repeated_global_defs_blocks_are_merged():
    result = compiled("global_defs {\nrouter_id a\nsmtp_user u\n}\nglobal_defs {\nrouter_id b\n}")
    assert (result.configuration.global_defs.router_id, result.configuration.global_defs.mail.user) == ("b", "u")


def test_global_transport_is_default_for_instances():
    unicast, default = "unicast_src_ip 10.0.0.1\nunicast_peer {\n10.0.0.2\n}\n", "global_defs {\nvrrp_transport udp 5112\n}"
    udp, plain = instance(unicast, default), instance(unicast + "vrrp_transport ip", default)
    assert (udp.transport, plain.transport) == (VrrpTransport(5112), VrrpTransport())


@pytest.mark.parametrize("word", ["a@b", "a@b.c", "Duty <a@b>", "<a@b>", "a@b@c", "a+b=c@d", "é@ü"])
def test_valid_email_address_is_accepted(word):
    assert looks_like_address(word)


@pytest.mark.parametrize(
    "word", ["", "a", "@", "a@", "@b", "[email", "protected]", "a b@c", "a@b,c@d", "a@b;", "a@b\n", "a@\x7f", "Duty <a>", "<>"]
)
def test_invalid_email_address_is_rejected(word):
    assert not looks_like_address(word)


@pytest.mark.parametrize("body", ['script_user "nobody" "nogroup"', 'lvs_sync_daemon "eth1"', 'lvs_sync_daemon eth1 "VI"'])
def test_quoted_words_become_plain_text(body):
    assert msgspec.json.encode(declared(body))


@pytest.mark.parametrize("number", ["9" * 5000, "999", "seven"])
def test_invalid_positional_sync_id_is_reported(number):
    assert len(with_globals(f"lvs_sync_daemon eth1 VI {number}").diagnostics) == 1


@pytest.mark.parametrize(
    ("lines", "action", "fence_timeout_s"),
    [
        ("", "report", 60),
        ("script_timeout 0", "none", 60),
        ("script_timeout 5", "terminate", 5),
        ("fence_timeout 7", "report", 7),
        ("script_timeout 600\nfence_timeout 7", "terminate", 7),
    ],
)
def test_fencing_has_its_own_timeout_which_defaults_to_script_timeout(lines, action, fence_timeout_s):
    settings = with_globals(lines).configuration.global_defs
    assert (settings.script_timeout_action, settings.effective_fence_timeout_s) == (action, fence_timeout_s)


@pytest.mark.parametrize(
    "given", ["https://hooks.example.com/T0/B0/secretpart", "http://[::1]:8080/x?y", "file:/etc/relevo/webhook"]
)
def test_webhook_accepts_url_or_file(given):
    assert with_globals(f"webhook {given}").configuration.global_defs.mail.webhook == given


@pytest.mark.parametrize(
    "given", ["hooks.example.com/secretpart", "ftp://x/secretpart", "https://", "http://x:99999/secretpart", "file:x"]
)
def test_invalid_webhook_is_rejected_without_leaking_it(given):
    result = with_globals(f"webhook {given}")
    assert result.configuration.global_defs.mail.webhook == ""
    assert messages(result) == ["error: invalid webhook URL"]
    assert "secretpart" not in rendered(result)


def test_second_webhook_replaces_first_with_warning():
    result = with_globals("webhook https://a.example/one\nwebhook https://b.example/two")
    assert result.configuration.global_defs.mail.webhook == "https://b.example/two"
    assert messages(result) == ["warning: only one webhook is supported: the earlier webhook receives no alerts"]


def test_repeated_lvs_sysctls_blocks_are_merged():
    sysctls = declared("lvs_sysctls {\nsloppy_tcp 1\nsync_ports 2\n}\nlvs_sysctls {\nsync_ports 4\n}").lvs_sysctls
    assert {sysctl.name: sysctl.values for sysctl in sysctls} == {"sloppy_tcp": (1,), "sync_ports": (4,)}


def test_duplicate_director_address_is_counted_once():
    assert declared("directors 192.0.2.11 192.0.2.12\ndirectors 192.0.2.12").directors.addresses == ("192.0.2.11", "192.0.2.12")


@pytest.mark.parametrize(("policy", "yields"), [("serve", False), ("yield", True)])
def test_no_quorum_policy_selects_whether_the_node_yields(policy, yields):
    result = with_globals(f"directors 192.0.2.11 192.0.2.12 192.0.2.13\nno_quorum_policy {policy}")
    assert result.configuration.global_defs.directors.yields_without_quorum is yields
    assert messages(result) == []


@pytest.mark.parametrize("name", ["keepalived", "org.example.1", "org..example", ":1.5", "org.ex/ample", "org." + "x" * 252])
def test_invalid_dbus_service_name_is_a_warning(name):
    result = with_globals(f"dbus_service_name {name}")
    assert messages(result) == [f"warning: '{name}' is not a valid D-Bus name: the bus rejects it"]
