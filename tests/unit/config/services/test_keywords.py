import pytest

from relevo.model import Endpoint, Forwarding, Protocol, Script, Tunnel
from relevo.model.scheduling import ALGORITHMS
from tests.unit.config.compile_shortcuts import (
    SECURED,
    Like,
    compiled,
    messages,
    server,
    service,
    with_server,
    with_service,
)


@pytest.mark.parametrize(
    ("body", "field", "value"),
    [
        ("", "endpoint", Endpoint("192.0.2.1", 80)),
        ("", "scheduler", "wlc"),
        ("lb_algo rr", "scheduler", "rr"),
        ("lvs_sched mh", "scheduler", "mh"),
        ("lb_algo sh\nsh-port\nsh-fallback\nsh-port", "scheduler_flags", ("sh-port", "sh-fallback")),
        (
            "lb_algo mh\nflag-1\nflag-2\nflag-3\nmh-port\nmh-fallback",
            "scheduler_flags",
            ("flag-1", "flag-2", "flag-3", "mh-port", "mh-fallback"),
        ),
        ("", "forwarding", Forwarding.NAT),
        ("lb_kind DR", "forwarding", Forwarding.DR),
        ("lvs_method TUN", "forwarding", Forwarding.TUN),
        ("", "protocol", Protocol.TCP),
        ("protocol udp", "protocol", Protocol.UDP),
        ("", "persistence_timeout_s", 0),
        ("persistence_timeout", "persistence_timeout_s", 360),
        ("persistence_timeout 2678400", "persistence_timeout_s", 31 * 86400),
        ("", "persistence_granularity", 32),
        ("persistence_timeout\npersistence_granularity 255.255.255.0", "persistence_granularity", 24),
        ("persistence_timeout\npersistence_granularity 0.0.0.0", "persistence_granularity", 0),
        ("persistence_timeout\npersistence_granularity 0", "persistence_granularity", 0),
        ("", "delay_loop_s", 60.0),
        ("delay_loop 0.5", "delay_loop_s", 0.5),
        ("alpha", "alpha", True),
        ("omega", "omega", True),
        ("weight 10\nquorum 7\nhysteresis 2", "quorum", 7),
        ("weight 10\nquorum 6\nhysteresis 4", "hysteresis", 4),
        ('quorum_up "/bin/up a" nobody', "quorum_up", Script(("/bin/up", "a"), "nobody")),
        ("quorum_down /bin/down", "quorum_down", Script(("/bin/down",))),
        ("sorry_server 10.0.0.9 8080", "sorry_server", Endpoint("10.0.0.9", 8080)),
        ("sorry_server 10.0.0.9 80\nsorry_server_inhibit", "sorry_server_inhibit", True),
        ("smtp_alert", "smtp_alert", True),
        ("", "smtp_alert", False),
    ],
)
def test_service_keyword_sets_model_field(body, field, value):
    assert messages(with_service(body, SECURED)) == []
    assert getattr(service(body), field) == value


@pytest.mark.parametrize("name", ALGORITHMS)
def test_every_scheduler_is_accepted(name):
    assert service(f"lb_algo {name}").scheduler == name


@pytest.mark.parametrize(
    ("body", "reported", "field", "value"),
    [
        ("lb_algo loadbalance", "error: 'loadbalance' is not a scheduler", "scheduler", "wlc"),
        ("lb_kind LOCAL", "error: 'LOCAL' is not a forwarding method", "forwarding", Forwarding.NAT),
        ("lb_kind TUN type gue", "error: a GUE tunnel needs a port: using a tunnel of type ipip", "forwarding", Forwarding.TUN),
        ("lb_kind TUN type l2tp", "error: 'l2tp' is not a tunnel type: … ipip", "forwarding", Forwarding.TUN),
        ("lb_kind TUN fast", "error: 'fast' is not a tunnel option: … ipip", "forwarding", Forwarding.TUN),
        (
            "lb_kind TUN csum",
            "warning: a tunnel of type ipip has no checksum: the checksum option is ignored",
            "tunnel",
            Tunnel(),
        ),
        (
            "lb_kind TUN port 6080",
            "warning: a tunnel of type ipip has no port: the port is ignored",
            "tunnel",
            Tunnel(),
        ),
        ("ops", "warning: ops applies only to UDP: ignored", "one_packet", False),
        (
            "laddr_group_name L",
            "error: local_address_group 'L' does not exist: the node's own address is used",
            "local_addresses",
            (),
        ),
        ("persistence_timeout 0", "warning: persistence_timeout 0 disables persistence", "persistence_timeout_s", 0),
        ("persistence_timeout 2678401", "error: 2678401 is out of range", "persistence_timeout_s", 0),
        (
            "persistence_timeout 9\npersistence_granularity 255.0.255.0",
            "note: netmask 255.0.255.0 is not contiguous: it is used, as in keepalived",
            "persistence_netmask",
            "255.0.255.0",
        ),
        ("persistence_timeout 9\npersistence_granularity 129", "note: netmask 0.0.0.129 …", "persistence_netmask", "0.0.0.129"),
        ("persistence_granularity none", "error: invalid netmask 'none'", "persistence_timeout_s", 0),
        ("warmup off", "error: 'off' … using 0…", "quorum", 1),
        ("quorum 0", "warning: quorum 0 could never be lost: 1 is used", "quorum", 1),
        ("quorum 2", "warning: quorum 2 exceeds the total weight 1: 1 is used", "quorum", 1),
        ("quorum 5", "warning: quorum 5 exceeds …", "quorum", 1),
        ("quorum many", "error: 'many' is not a quorum", "quorum", 1),
        ("lb_algo RR", "error: 'RR' is not a scheduler: … case-sensitive…", "scheduler", "wlc"),
        ("lb_kind dr", "error: 'dr' is not a forwarding method: … case-sensitive…", "forwarding", Forwarding.NAT),
        (
            "lb_kind FNAT",
            "note: 'FNAT' (DPVS syntax) is treated as FULLNAT; keepalived ignores the line",
            "forwarding",
            Forwarding.FULLNAT,
        ),
        ("alpha 1", "note: 'alpha' … '1' …", "alpha", True),
        ("alpha off", "warning: 'alpha' … 'off' …", "alpha", True),
        ("omega no", "warning: 'omega' … 'no' …", "omega", True),
        ("sh-port", "warning: 'sh-port' … after 'lb_algo sh'…", "scheduler_flags", ()),
        ("mh-fallback\nlb_algo mh", "warning: 'mh-fallback' … after 'lb_algo mh'…", "scheduler_flags", ()),
        (
            "sorry_server_inhibit\nsorry_server 10.0.0.9 80",
            "warning: 'sorry_server_inhibit' … after 'sorry_server'…",
            "sorry_server_inhibit",
            False,
        ),
        (
            "persistence_granularity 255.255.255.0",
            "note: persistence_granularity enables persistence, as in keepalived: a timeout of 360 s is used",
            "persistence_timeout_s",
            360,
        ),
        (
            "persistence_timeout 9\npersistence_granularity 24",
            "warning: 24 is treated as a prefix length; keepalived treats it as the netmask 0.0.0.24",
            "persistence_granularity",
            24,
        ),
        ("persistence_timeout 9\npersistence_granularity 64", "warning: 64 … 0.0.0.64", "persistence_granularity", 32),
        ("persistence_timeout 9s", "error: '9s' is not a persistence timeout", "persistence_timeout_s", 0),
        ("hysteresis 1", "warning: hysteresis must be below the quorum: 0 is used", "hysteresis", 0),
        ("weight 9\nquorum 5\nhysteresis 5", "warning: hysteresis …: 4 is used", "hysteresis", 4),
        (
            "weight 9\nquorum 7\nhysteresis 4",
            "warning: quorum 7 with hysteresis 4 requires weight 11, but the total weight is 9",
            "hysteresis",
            4,
        ),
        ("protocol ICMP", "error: 'ICMP' is not a protocol", "protocol", Protocol.TCP),
        ("sorry_server www", "error: 'www' is not a sorry server's address", "sorry_server", None),
        ("sorry_server 10.0.0.9 70000", "error: 70000 is out of range", "sorry_server", None),
        ("nat_mask 24", "warning: keyword 'nat_mask' … removed …", "quorum", 1),
    ],
)
def test_invalid_service_line_is_reported_and_other_settings_apply(body, reported, field, value):
    assert messages(with_service(body)) == [Like(reported)]
    assert getattr(service(body), field) == value


SERVER = "real_server 10.0.0.1 80 {\n}"


@pytest.mark.parametrize(
    ("text", "reported"),
    [
        (f"virtual_server {{\n{SERVER}\n}}", "missing: 'virtual_server' needs a virtual server's address"),
        ("virtual_server 192.0.2.2 80", "error: 'virtual_server' needs a block"),
        (f"virtual_server host 80 {{\n{SERVER}\n}}", "error: 'host' is not a virtual server's address"),
        (f"virtual_server 192.0.2.2 http {{\n{SERVER}\n}}", "error: 'http' is not a port number"),
        (f"virtual_server fwmark 0 {{\n{SERVER}\n}}", "error: 0 is out of range"),
        (
            f"virtual_server group G {{\nprotocol TCP\n{SERVER}\n}}",
            "error: virtual_server_group 'G' does not exist or is empty: the virtual server is ignored",
        ),
        (
            "virtual_server 192.0.2.2 80 {\nprotocol TCP\n}",
            "warning: virtual server 192.0.2.2:80 has no real server: ignored, as in keepalived",
        ),
    ],
)
def test_unusable_service_is_ignored_and_others_remain(text, reported):
    result = with_service("", text)
    assert messages(result) == [reported]
    assert [found.name for found in result.configuration.virtual_servers] == ["[192.0.2.1]:tcp:80"]


def test_one_address_and_port_may_serve_two_protocols():
    result = with_service("", f"virtual_server 192.0.2.1 80 {{\nprotocol UDP\n{SERVER}\n}}")
    assert len(result.configuration.virtual_servers) == 2


def test_a_sorry_server_alone_makes_a_service():
    result = compiled("virtual_server 192.0.2.1 80 {\nprotocol TCP\nsorry_server 10.0.0.9 80\n}")
    assert messages(result) == []
    assert result.configuration.virtual_servers[0].real_servers == ()


@pytest.mark.parametrize(
    ("port", "timeout", "expected", "warned"),
    [
        ("", "", 360, True),
        ("0", "", 360, True),
        ("", "persistence_timeout 9", 9, False),
        ("", "persistence_timeout 0", 360, True),
    ],
)
def test_all_ports_service_is_persistent(port, timeout, expected, warned):
    result = compiled(f"virtual_server 192.0.2.1 {port} {{\nprotocol TCP\n{timeout}\n{SERVER}\n}}")
    assert result.configuration.virtual_servers[0].persistence_timeout_s == expected
    assert ("warning: a service on all ports must be persistent: a timeout of 360 s is used" in messages(result)) is warned


@pytest.mark.parametrize("words", ["dev eth0", "tcp"])
def test_extra_words_after_service_port_are_ignored_with_warning(words):
    result = compiled(f"virtual_server 192.0.2.1 80 {words} {{\nprotocol TCP\n{SERVER}\n}}")
    assert messages(result) == [f"warning: '{words}' at the end of the virtual_server line is ignored"]
    assert result.diagnostics.items[0].position.column == 29
    assert len(result.configuration.virtual_servers) == 1


def test_ipv6_granularity_defaults_to_128():
    text = "virtual_server 2001:db8::1 80 {\nprotocol TCP\n%s\nreal_server 2001:db8::2 80 {\n}\n}"
    found = [
        compiled(text % line).configuration.virtual_servers[0].persistence_granularity
        for line in ("", "persistence_granularity 64")
    ]
    assert found == [128, 64]


# -- real_server ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("body", "around", "field", "value"),
    [
        ("", "", "endpoint", Endpoint("10.0.0.1", 80)),
        ("", "", "weight", 1),
        ("weight 0", "", "weight", 0),
        ("weight 65536", "", "weight", 65536),
        ("weight 2147483647", "", "weight", 2**31 - 1),
        ("", "weight 7", "weight", 7),
        ("weight 3", "weight 7", "weight", 3),
        ("", "lb_kind DR", "forwarding", Forwarding.DR),
        ("lvs_method TUN", "lb_kind DR", "forwarding", Forwarding.TUN),
        ("", "inhibit_on_failure", "inhibit_on_failure", True),
        ("inhibit_on_failure off", "inhibit_on_failure", "inhibit_on_failure", False),
        ("", "proxy_protocol v2", "proxy_protocol", 2),
        ("proxy_protocol V1", "proxy_protocol v2", "proxy_protocol", 1),
        ("proxy_protocol off", "proxy_protocol v2", "proxy_protocol", 0),
        ("uthreshold 10\nlthreshold 10", "", "upper_threshold", 10),
        ("uthreshold 10\nlthreshold 10", "", "lower_threshold", 10),
        ("lthreshold 10", "", "lower_threshold", 10),
        ("notify_up /bin/up", "", "notify_up", Script(("/bin/up",))),
        ('notify_down "/bin/down x"', "", "notify_down", Script(("/bin/down", "x"))),
        ("", "", "smtp_alert", True),
        ("smtp_alert off", "", "smtp_alert", False),
        ("", "smtp_alert off", "smtp_alert", True),
    ],
)
def test_real_server_setting_is_own_or_inherited(body, around, field, value):
    assert messages(with_server(body, around, SECURED)) == []
    assert getattr(server(body, around), field) == value


@pytest.mark.parametrize(
    ("defaults", "of_service", "of_server"),
    [
        ("", False, True),
        ("smtp_alert", True, True),
        ("smtp_alert off", False, False),
        ("smtp_alert_checker", True, True),
        ("smtp_alert\nsmtp_alert_checker off", False, False),
        ("smtp_alert_vrrp", False, True),
    ],
)
def test_services_and_servers_inherit_global_mail_settings(defaults, of_service, of_server):
    outside = f"global_defs {{\n{defaults}\n}}"
    assert service("", outside).smtp_alert is of_service
    assert server("", "", outside).smtp_alert is of_server
    assert server("smtp_alert", "", outside).smtp_alert is True
    assert service("smtp_alert off", outside).smtp_alert is False


@pytest.mark.parametrize(
    ("kind", "port", "expected", "warned"),
    [
        ("NAT", "8080", 8080, False),
        ("NAT", "", 80, False),
        ("DR", "", 80, False),
        ("DR", "80", 80, False),
        ("DR", "8080", 80, True),
        ("TUN", "8080", 80, True),
    ],
)
def test_only_nat_changes_the_port(kind, port, expected, warned):
    result = compiled(f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\nlb_kind {kind}\nreal_server 10.0.0.1 {port} {{\n}}\n}}")
    assert result.configuration.virtual_servers[0].real_servers[0].endpoint == Endpoint("10.0.0.1", expected)
    assert messages(result) == ([f"warning: {kind} cannot change the port: 80 is used"] if warned else [])


@pytest.mark.parametrize(
    ("members", "warned"),
    [("192.0.2.1 80\n192.0.2.2 80", False), ("192.0.2.1 80\n192.0.2.1 443", True), ("192.0.2.1 443", True), ("fwmark 1", False)],
)
def test_dr_port_warning_depends_on_ports_of_group(members, warned):
    result = compiled(
        f"virtual_server_group G {{\n{members}\n}}\n"
        "virtual_server group G {\nprotocol TCP\nlb_kind DR\nreal_server 10.0.0.1 80 {\n}\n}"
    )
    assert messages(result) == (["warning: DR cannot change the port: the original destination port is used"] if warned else [])


def test_quorum_is_1_if_total_weight_is_0():
    result = compiled("virtual_server 192.0.2.1 80 {\nprotocol TCP\nquorum 5\nreal_server 10.0.0.1 80 {\nweight 0\n}\n}")
    assert messages(result) == [Like("warning: quorum 5 exceeds … 0: 1 is used")]
    assert result.configuration.virtual_servers[0].quorum == 1


@pytest.mark.parametrize(
    ("body", "around", "reported", "field", "value"),
    [
        ("", "weight 0", "error: 0 is out of range", "weight", 1),
        ("", "inhibit_on_failure off", "warning: 'inhibit_on_failure' … 'off' …", "inhibit_on_failure", True),
        ("inhibit_on_failure maybe", "", "error: invalid boolean value 'maybe'", "inhibit_on_failure", False),
        ("weight -1", "", "error: -1 is out of range", "weight", 1),
        (
            "lvs_method dr",
            "lb_kind TUN",
            "error: 'dr' is not a forwarding method: … case-sensitive…",
            "forwarding",
            Forwarding.TUN,
        ),
    ],
)
def test_invalid_real_server_line_is_reported_and_other_settings_apply(body, around, reported, field, value):
    result = with_server(body, around)
    assert messages(result) == [Like(reported)]
    assert getattr(result.configuration.virtual_servers[0].real_servers[0], field) == value


@pytest.mark.parametrize("keyword", ["notify_up", "notify_down"])
def test_first_of_duplicate_server_scripts_wins(keyword):
    result = with_server(f"{keyword} /first\n{keyword} /second", "", SECURED)
    assert messages(result) == [Like(f"warning: duplicate '{keyword}' … first …")]
    assert getattr(result.configuration.virtual_servers[0].real_servers[0], keyword) == Script(("/first",))


@pytest.mark.parametrize(
    ("text", "reported"),
    [
        ("real_server {\n}", "missing: 'real_server' needs a real server's address"),
        ("real_server 10.0.0.2 80", "error: 'real_server' needs a block"),
        ("real_server www 80 {\n}", "error: 'www' is not a real server's address"),
        (SERVER, "error: duplicate real server 10.0.0.1:80: ignored"),
        ("real_server 10.0.0.1 {\n}", "error: duplicate real server 10.0.0.1:80: ignored"),
        (
            "real_server 2001:db8::1 80 {\n}",
            "error: real server [2001:db8::1]:80 and the virtual server have different IP versions: ignored",
        ),
    ],
)
def test_unusable_real_server_is_ignored_and_others_remain(text, reported):
    result = compiled(f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\n{SERVER}\n{text}\n}}")
    assert messages(result) == [Like(reported)]
    assert [found.endpoint for found in result.configuration.virtual_servers[0].real_servers] == [Endpoint("10.0.0.1", 80)]


def test_very_long_granularity_is_rejected_without_exception():
    assert service(f"persistence_granularity {'9' * 5000}").persistence_granularity == 32


def test_slow_start_is_inherited_and_requires_weight_above_1():
    assert server("weight 100", "slow_start 30").slow_start_s == 30.0
    assert server("weight 100\nslow_start 5", "slow_start 30").slow_start_s == 5.0
    result = with_server("", "slow_start 30")
    assert result.configuration.virtual_servers[0].real_servers[0].slow_start_s == 0.0
    assert messages(result) == ["warning: slow_start requires a weight above 1: this server gets its full weight immediately"]


@pytest.mark.parametrize(
    ("given", "read"), [("50%", 50), ("100%", 100), ("0%", 0), ("101%", 0), ("50", 0), ("٣%", 0), ("-5%", 0)]
)
def test_max_unavailable_is_a_percentage(given, read):
    result = with_service(f"max_unavailable {given}")
    assert result.configuration.virtual_servers[0].max_unavailable == read
    assert bool(messages(result)) is (read == 0)


def test_agent_check_requires_port():
    (check,) = server("AGENT_CHECK {\nconnect_port 9999\nsend web1\n}").checks
    assert (check.connect.port, check.send, check.timing.retry) == (9999, "web1", 0)
    assert messages(with_server("AGENT_CHECK {\n}")) == ["error: AGENT_CHECK has no connect_port: the check is ignored"]


def test_quorum_is_not_capped_with_discovery():
    assert service("weight 1\nquorum 7\ndiscover file /etc/x").quorum == 7


def test_discover_url_with_user_is_rejected():
    assert "error: the URL must not contain a user or password, which would appear in dumps" in messages(
        with_service("discover http http://token@example.com/")
    )


@pytest.mark.parametrize(("kind", "announced"), [("NAT", False), ("DR", True)])
def test_bgp_validation_includes_discovered_servers(kind, announced):
    text = f"""
        global_defs {{
            data_plane ipvs
        }}
        bgp {{
            announce 192.0.2.1
        }}
        virtual_server 192.0.2.1 80 {{
            protocol TCP
            lb_algo mh
            lb_kind {kind}
            discover file /etc/x
        }}
    """
    configuration = compiled(text).configuration
    (found,) = configuration.virtual_servers
    assert bool(configuration.bgp and configuration.bgp.announcements) is announced
    assert found.discovered.inhibit_on_failure is announced, "a failed server must keep its slots in the hash table"


@pytest.mark.parametrize(
    ("where", "version"), [("", 2), ("connect_port 80", 2), ("connect_port 8080", 0), ("connect_ip 10.0.0.9", 0)]
)
def test_checks_of_the_served_port_begin_with_its_proxy_header(where, version):
    (check,) = server(f"TCP_CHECK {{\n{where}\n}}", "proxy_protocol v2").checks
    assert check.proxy_protocol == version


@pytest.mark.parametrize(
    ("protocol", "kind", "version"),
    [
        ("TCP", "TCP_CHECK", 2),
        ("TCP", "DNS_CHECK", 0),
        ("TCP", "PING_CHECK", 0),
        ("UDP", "DNS_CHECK", 2),
        ("UDP", "TCP_CHECK", 0),
    ],
)
def test_only_checks_of_service_protocol_send_proxy_header(protocol, kind, version):
    checked = f"real_server 10.0.0.1 53 {{\n{kind} {{\n}}\n}}"
    found = compiled(f"virtual_server 192.0.2.1 53 {{\nprotocol {protocol}\nproxy_protocol v2\n{checked}\n}}")
    (service,) = found.configuration.virtual_servers
    assert [check.proxy_protocol for check in service.real_servers[0].checks] == [version]


def pool(head, body):
    result = compiled(f"virtual_server {head} {{\n{body}\n}}")
    return result.configuration.virtual_servers[0], messages(result)


@pytest.mark.parametrize(("line", "kept"), [("", False), ("sorry_server_lvs_method TUN", True), ("lb_kind FULLNAT", True)])
def test_sorry_server_of_other_ip_version_requires_tun_or_fullnat(line, kept):
    result = with_service(f"sorry_server fd00::9 80\n{line}")
    assert (result.configuration.virtual_servers[0].sorry_server is not None) is kept
    assert (Like("error: sorry server [fd00::9]:80 … IP versions: ignored") in messages(result)) is not kept


@pytest.mark.parametrize(
    ("body", "ipv6"),
    [
        ("sorry_server fd00::9", True),
        ("lb_kind TUN\nreal_server fd00::1 {\n}", True),
        ("lb_kind TUN\nreal_server fd00::1 {\n}\nreal_server 10.0.0.1 {\n}", False),
        ("lb_kind DR\nreal_server fd00::1 {\nlvs_method TUN\n}\nreal_server 10.0.0.1 {\n}", False),
        ("lb_kind TUN\nreal_server 10.0.0.1 {\n}\nlb_kind DR\nreal_server fd00::1 {\n}", True),
    ],
)
def test_a_mark_has_the_ip_version_of_the_first_server_without_a_tunnel(body, ipv6):
    marked, reported = pool("fwmark 1", body)
    assert (marked.keys[0].is_ipv6, reported) == (ipv6, [])


@pytest.mark.parametrize("written", ["255.255.255.0", "0"])
def test_ipv6_granularity_must_be_prefix_length(written):
    served, reported = pool("fd00::1 80", f"protocol TCP\npersistence_granularity {written}\nreal_server fd00::2 80 {{\n}}")
    assert (served.persistence_granularity, served.persistence_timeout_s) == (128, 0)
    assert reported == [f"error: invalid IPv6 prefix length '{written}': ignored, as in keepalived"]


def test_inverted_netmask_is_not_read_as_a_prefix():
    assert service("persistence_granularity 0.0.0.255").persistence_netmask == "0.0.0.255"


def test_discovered_servers_inherit_from_the_service_without_a_template_too():
    settings = "proxy_protocol v2\ninhibit_on_failure\nweight 9\nslow_start 5\ndiscover file /etc/x"
    template = service(settings).discovered
    assert template == service(f"{settings}\nreal_server * {{\n}}").discovered
    assert (template.proxy_protocol, template.inhibit_on_failure, template.slow_start_s) == (2, True, 5)


@pytest.mark.parametrize(("where", "version"), [("", 2), ("connect_port 8080", 2), ("connect_port 80", 0)])
def test_checks_of_the_port_of_discovered_servers_begin_with_the_proxy_header(where, version):
    body = f"proxy_protocol v2\ndiscover file /etc/x\nreal_server * 8080 {{\nTCP_CHECK {{\n{where}\n}}\n}}"
    assert service(body).discovered.checks[0].proxy_protocol == version


def test_checks_of_discovered_servers_may_be_bound_to_an_ipv6_address():
    served, _ = pool("fd00::1 80", "discover file /etc/x\nreal_server * 80 {\nTCP_CHECK {\nbindto fd00::2\n}\n}")
    assert served.discovered.checks[0].bind == Endpoint("fd00::2")


def test_a_template_without_a_source_is_reported():
    assert messages(with_service("real_server * 80 {\n}")) == ["warning: 'real_server *' has no effect without discover"]


@pytest.mark.parametrize(("argument", "threshold"), [("", 0), ("on", 0), ("off", None), ("above 500", 500)])
def test_syn_challenge_has_a_threshold(argument, threshold):
    result = with_service(f"syn_challenge {argument}")
    assert result.configuration.virtual_servers[0].flood_protection.syn_challenge == threshold
    assert messages(result) == []


def test_syn_challenge_is_ignored_for_udp():
    result = with_service("protocol UDP\nsyn_challenge on")
    assert result.configuration.virtual_servers[0].flood_protection.syn_challenge is None
    assert messages(result) == ["warning: syn_challenge applies only to TCP: ignored"]


@pytest.mark.parametrize("keyword", ["failover_up", "failover_down"])
def test_first_of_two_failover_scripts_is_used(keyword):
    assert getattr(service(f"{keyword} /first\n{keyword} /second"), keyword).argv == ("/first",)
