"""Generates realistic configuration files from a seed: random blocks, with common and unusual forms of each keyword.

A form is a template for one line. ``(a|b~c|d)`` expands to one of the common values a and b or, rarely, to one of the unusual
values c and d. ``<NAME>`` expands to that entry of ``WORDS``. In a block, the number before each form is the probability, in per
cent, that the line is included.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from typing import Final

from tests.interop.config_differential.keepalived import DIRECTORY

WORDS: Final = {
    "BOOL": "(| on| off| true| false| yes| no~ 1| ON| maybe)",
    "COUNT": "(1|2|3|5~0|-1|x|1.5|007|0x10|+2)",
    "SECONDS": "(1|2|5|10|60~0|0.5|2.5|-1|x|1e1|10s)",
    "WEIGHT": "(-20|2|10|0|10 reverse|-10 reverse|5 noreverse~254|-254|300|+5|x)",
    "PORT": "(80|80|443|8080|53~0|65535|65536|http)",
    "DEVICE": '(eth0|eth0|eth1|eth2~"eth0")',
    "USER": "(root|daemon|daemon root|nobody)",
    "COMMAND": f'({DIRECTORY}/check|"{DIRECTORY}/notify"|"{DIRECTORY}/check a b"|"{DIRECTORY}/notify \'a b\' c"|"/bin/sleep 1"'
    f'~"sleep 1"|"{DIRECTORY}/check  a\\ b"|"{DIRECTORY}/check \'\' #1"|"{DIRECTORY}/check \\"a b\\"")',
    "SCRIPT": "<COMMAND>(||| <USER>)",
    "METHOD": "(NAT|DR|TUN|NAT|DR|TUN type gue port 6080|TUN type gre csum"
    "~nat|TUN type ipip|TUN type gue|TUN port 6080|TUN csum|MASQ)",
    "MAIL": '(ops@example.com|lb@example.org|"Ops Team <ops@example.com>"~root|a@example.com b@example.com)',
    "HOST": '(www.example.com|"example.org"|example.net:8080)',
}

GARP: Final = """
    8 {0}garp_master_delay (1|10|0~x|0.5)
    8 {0}garp_master_repeat <COUNT>
    6 {0}garp_master_refresh (60|0~x)
    6 {0}garp_master_refresh_repeat <COUNT>
    6 {0}garp_lower_prio_delay (2|10|0)
    6 {0}garp_lower_prio_repeat <COUNT>
    6 {0}lower_prio_no_advert<BOOL>
    6 {0}higher_prio_send_advert<BOOL>
    6 {0}down_timer_adverts (2|4|5~0|1|101)
"""
GLOBAL_DEFS: Final = f"""
    50 router_id (LVS_1|"lb 1"|lb-1.example.com~a b)
    15 vrrp_version (2|3~4)
    30 smtp_server (127.0.0.1|192.0.2.25 587|2001:db8::25~192.0.2.25:25|192.0.2.25 0)
    15 smtp_connect_timeout (30|5~0|x)
    10 smtp_helo_name lb.example.com
    20 notification_email_from <MAIL>
    8 smtp_alert<BOOL>
    8 smtp_alert_vrrp<BOOL>
    8 smtp_alert_checker<BOOL>
    8 no_checker_emails<BOOL>
    8 checker_log_all_failures<BOOL>
    8 lvs_timeouts (tcp 900|tcp 900 tcpfin 30 udp 40|udp 60 tcp 100~tcp 0|tcp x udp 5)
    5 lvs_flush<BOOL>
    5 lvs_flush_on_stop(| VS~ vs)
    5 process_names
    5 (notify_fifo|vrrp_notify_fifo|lvs_notify_fifo) {DIRECTORY}/fifo
    5 default_interface <DEVICE>
    5 vrrp_mcast_group4 (224.0.0.18|224.0.0.19~192.0.2.1)
    5 vrrp_startup_delay <SECONDS>
    4 vrrp_min_garp<BOOL>
    6 vrrp_strict<BOOL>
    8 vrrp_skip_check_adv_addr<BOOL>
    5 vrrp_notify_priority_changes<BOOL>
    40 script_user <USER>
    60 enable_script_security
    {GARP.format("vrrp_")}
"""
VRRP_SCRIPT: Final = """
    100 script <COMMAND>
    60 interval <SECONDS>
    30 timeout <SECONDS>
    50 weight <WEIGHT>
    30 rise <COUNT>
    30 fall <COUNT>
    20 user <USER>
    10 init_fail
"""
TRACK_FILE: Final = f"""
    100 file {DIRECTORY}/number
    50 weight <WEIGHT>
    20 init_file (0|5|5 overwrite)
"""
TRACK_PROCESS: Final = """
    100 process (nginx|/usr/sbin/nginx|"nginx" -g|haproxy -f /etc/haproxy.cfg)
    50 weight <WEIGHT>
    30 quorum <COUNT>
    10 quorum_max (5|10~0|1)
    20 (delay|fork_delay|terminate_delay) <SECONDS>
    20 full_command
    20 param_match (initial|exact|partial)
"""
NOTIFY: Final = """
    12 notify_master <SCRIPT>
    12 notify_backup <SCRIPT>
    12 notify_fault <SCRIPT>
    8 notify_stop <SCRIPT>
    12 notify <SCRIPT>
    12 smtp_alert<BOOL>
    5 notify_priority_changes<BOOL>
"""
INSTANCE: Final = f"""
    80 state (MASTER|BACKUP|BACKUP~master|Backup|SLAVE)
    100 interface <DEVICE>
    85 priority (100|150|101|254|1|255~0|256|x)
    80 advert_int (1|1|1|2|5~0.5|0.05|1.5|41|300|0|0.015)
    25 nopreempt
    5 preempt
    15 preempt_delay (5|300|0.5~0|1001)
    12 version (2|3~1)
    8 dont_track_primary
    8 (accept|no_accept)
    4 strict_mode<BOOL>
    5 skip_check_adv_addr<BOOL>
    5 check_unicast_src<BOOL>
    8 use_vmac
    5 notify_master_rx_lower_pri <SCRIPT>
    5 notify_deleted(| <SCRIPT>)
    5 (debug 1|promote_secondaries)
    {NOTIFY}
    {GARP.format("")}
"""
AUTHENTICATION: Final = """
    95 auth_type (PASS|PASS|AH~pass|NONE)
    95 auth_pass (1111|12345678|secret12345|"a b"|x!y|x#y|"x#y"~pa$$word|{x})
"""
ADDRESS: Final = {
    4: "(|/24|/24|/32|/24 dev <DEVICE>|/24 brd 10.255.255.255|/24 dev eth0 label eth0:1|/32 scope host|/24 brd +|/24 no_track"
    "~/33|/24 dev)",
    6: "(|/64|/64 dev <DEVICE>|/128~/129)",
}
ROUTE: Final = (
    "(10.{0}.0.0/16|to 10.{0}.0.0/24|10.{0}.0.1|src 172.20.1.1 10.{0}.0.0/16)"
    "( via 172.20.1.9| dev <DEVICE>| via 172.20.1.9 dev eth0)(|| table 7| metric 5)"
)
RULE: Final = "(from|to) 10.{0}.0.0/16 (table|lookup) (7|100)( priority {0}| preference {0}~)"
TIMING: Final = """
    12 delay_loop <SECONDS>
    15 retry <COUNT>
    15 delay_before_retry <SECONDS>
    8 warmup <SECONDS>
    8 alpha<BOOL>
"""
SERVICE: Final = f"""
    90 (lb_algo|lvs_sched) (rr|wrr|lc|wlc|sh|mh|sed|nq|dh|lblc|fo|ovf~RR|roundrobin)
    90 (lb_kind|lvs_method) <METHOD>
    95 protocol (TCP|TCP|TCP|UDP~tcp|SCTP|ICMP)
    30 persistence_timeout( 50| 600|~ 0| x)
    15 quorum (1|2|3~0|100)
    10 hysteresis (0|1~5)
    8 omega
    6 ops
    5 (sh-port|mh-port|sh-fallback|mh-fallback|flag-1|flag-3)
    6 ha_suspend
    8 weight (2|5~0)
    8 connect_timeout <SECONDS>
    8 inhibit_on_failure
    8 smtp_alert<BOOL>
    8 virtualhost <HOST>
    8 quorum_up <SCRIPT>
    8 quorum_down <SCRIPT>
    {TIMING}
"""
SERVER: Final = f"""
    70 weight (1|1|3|100|0~65535|65536|-1|x)
    15 inhibit_on_failure<BOOL>
    6 lvs_method <METHOD>
    8 uthreshold (100|1000~0|10)
    5 lthreshold (50|0)
    8 notify_up <SCRIPT>
    8 notify_down <SCRIPT>
    5 smtp_alert<BOOL>
    5 connect_timeout <SECONDS>
    4 virtualhost <HOST>
    {TIMING}
"""
CONNECTION: Final = f"""
    50 connect_timeout <SECONDS>
    30 connect_port <PORT>
    8 connect_ip <IP>
    8 bindto <IP>
    3 bind_port 1024
    3 bind_if <DEVICE>
    4 fwmark <COUNT>
    4 log_all_failures<BOOL>
    {TIMING}
"""
HTTP: Final = f"""
    15 virtualhost <HOST>
    10 http_protocol (1.0|1.1|1.0C~2)
    15 nb_get_retry <COUNT>
    {CONNECTION}
"""
URL: Final = """
    100 path (/|/health|/x?y=1&z=2~"/a b"|health|http://example.com/health|/a#b)
    60 status_code (200|200|200-299|200 302|301-302 404~99|600|302-301|ok)
    15 digest (0123456789abcdef0123456789abcdef~0123456789ABCDEF0123456789ABCDEF|0123)
    10 virtualhost <HOST>
    8 regex (alive|"^o[k]$")
"""
CHECKS: Final = {
    "TCP_CHECK": CONNECTION,
    "HTTP_GET": HTTP,
    "SSL_GET": f"20 enable_sni<BOOL>\n{HTTP}",
    "SMTP_CHECK": f"30 helo_name lb.example.com\n{CONNECTION}",
    "DNS_CHECK": f"50 type (A|NS|SOA|MX|AAAA~a|PTR)\n50 name (example.com|example.com.|.)\n{CONNECTION}",
    "UDP_CHECK": f"30 require_reply\n{CONNECTION}",
    "PING_CHECK": TIMING,
    "MISC_CHECK": f"100 misc_path <COMMAND>\n40 misc_timeout (5|10~0|x)\n20 misc_dynamic\n20 user <USER>\n{TIMING}",
}

Statement = list[str]
"""The lines of one keyword: a single line, or a whole block."""


def generate(seed: int) -> str:
    """Return the configuration text for a seed."""
    return "".join(f"{line}\n" for statement in _Writer(seed).file() for line in statement)


class _Writer:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._unusual_per_cent = self._random.choice((0, 0, 3, 15))
        self._version = 4
        """IP version of the addresses in the current block."""
        self._trackers: dict[str, list[str]] = {}

    def file(self) -> Iterator[Statement]:
        if self._chance(80):
            recipients = self._optional_block(40, "notification_email", [self._line("<MAIL>") for _ in self._random_range(0, 3)])
            yield self._block("global_defs", self._statements(GLOBAL_DEFS) + recipients)
        for keyword, block, forms in (
            ("vrrp_script", "track_script", VRRP_SCRIPT),
            ("track_file", "track_file", TRACK_FILE),
            ("vrrp_track_process", "track_process", TRACK_PROCESS),
        ):
            self._trackers[block] = [f"{block.removeprefix('track_')}_{number}" for number in self._random_range(0, 2)]
            yield from (self._block(f"{keyword} {name}", self._statements(forms)) for name in self._trackers[block])
        yield from self._optional_block(8, "static_ipaddress", [self._line("<IP>/24 dev <DEVICE>")])
        yield from self._optional_block(8, "static_routes", [self._line(ROUTE.format(200))])
        instances = self._random_range(0, 3)
        if len(instances) > 1 and self._chance(50):
            members = self._block("group", [[f"VI_{number}"] for number in instances])
            weights = self._statements("20 (sync_group_tracking_weight|global_tracking)")
            yield self._block(
                'vrrp_sync_group (VG_1|"VG 1")', [members, *self._statements(NOTIFY), *weights, *self._tracking(15)]
            )
        yield from map(self._instance, instances)
        for number in self._random_range(0 if instances else 1, 2):
            yield from self._service(number)

    def _instance(self, number: int) -> Statement:
        self._version = 6 if self._chance(12) else 4
        address = f"<IP>{ADDRESS[self._version]}"
        statements = [
            *self._statements(f"100 virtual_router_id {50 + number}\n10 (mcast_src_ip|unicast_src_ip) <IP>\n{INSTANCE}"),
            *self._optional_block(50, "authentication", self._statements(AUTHENTICATION)),
            *self._optional_block(
                25, "unicast_peer", [self._line("<IP>(|| min_ttl 1 max_ttl 64)") for _ in self._random_range(1, 2)]
            ),
            *self._optional_block(98, "virtual_ipaddress", [self._line(address) for _ in self._random_range(1, 3)]),
            *self._optional_block(15, "virtual_ipaddress_excluded", [self._line(address) for _ in self._random_range(1, 2)]),
            *self._optional_block(
                12, "virtual_routes", [self._line(ROUTE.format(100 + 10 * number + n)) for n in self._random_range(1, 2)]
            ),
            *self._optional_block(
                8, "virtual_rules", [self._line(RULE.format(100 + 10 * number + n)) for n in self._random_range(1, 2)]
            ),
            *self._tracking(45),
        ]
        return self._block(f'vrrp_instance (VI_{number}|VI_{number}|"VI_{number}")', statements)

    def _tracking(self, chance: int) -> Iterator[Statement]:
        for block, names in (*self._trackers.items(), ("track_interface", ["eth1", "eth2"])):
            chosen = self._random.sample(names, self._random.randint(0, len(names)))
            if chosen:
                yield from self._optional_block(chance, block, [self._line(f"{name}(|| weight <WEIGHT>)") for name in chosen])

    def _service(self, number: int) -> Iterator[Statement]:
        self._version = 6 if self._chance(12) else 4
        (head,) = self._line(f"(<IP> <PORT>|<IP> 80|<IP> 80|<IP> 80|fwmark {number}|group G{number}~<IP>)")
        if head.startswith("group"):
            member = f"(<IP> 80|<IP> 80|<IP> 443|fwmark 1{number}" + (f"|10.9.{number}.1-5 80)" if self._version == 4 else ")")
            yield self._block(f"virtual_server_group G{number}", [self._line(member) for _ in self._random_range(1, 3)])
        granularity = "(255.255.255.0|255.255.255.255)" if self._version == 4 else "(64|128)"
        statements = self._statements(f"8 persistence_granularity {granularity}\n{SERVICE}")
        if self._chance(20):  # keepalived requires this order
            forms = "100 sorry_server <IP>( 80| <PORT>|)\n20 sorry_server_inhibit\n20 sorry_server_lvs_method <METHOD>"
            statements.append([line for statement in self._statements(forms) for line in statement])
        servers = [self._server() for _ in self._random_range(1 if self._chance(97) else 0, 3)]
        yield self._block(f"virtual_server {head}", statements + servers)

    def _server(self) -> Statement:
        statements = self._statements(SERVER)
        for kind in self._random.choices(list(CHECKS), k=self._random.choice((0, 1, 1, 1, 2))):
            urls = [self._block("url", self._statements(URL)) for _ in self._random_range(1, 2)] if kind.endswith("_GET") else []
            statements.append(self._block(kind, self._statements(CHECKS[kind]) + urls))
        for name in self._trackers["track_file"][:1]:
            statements += self._optional_block(8, "FILE_CHECK", self._statements(f"100 track_file {name}\n50 weight <WEIGHT>"))
        return self._block("real_server <IP>( 80| 80| 80| <PORT>~)", statements)

    def _block(self, head: str, statements: list[Statement]) -> Statement:
        """Return a block with its statements in random order, in one of several common layouts."""
        self._random.shuffle(statements)
        (head,) = self._line(head)
        opening = self._random.choices(([f"{head} {{"], [head, "{"], [f"{head}{{"]), (90, 5, 5))[0]
        indent = self._random.choice(("    ", "  ", "\t"))
        lines = [indent + line for statement in statements for line in statement]
        if lines and self._chance(15):
            lines[self._random.randrange(len(lines))] += self._random.choice((" # why", " ! why", "  ", "\t# {", " !}"))
        return [*opening, *lines, "}"]

    def _optional_block(self, chance: int, head: str, statements: list[Statement]) -> list[Statement]:
        return [self._block(head, statements)] if self._chance(chance) else []

    def _statements(self, forms: str) -> list[Statement]:
        rows = (row.split(maxsplit=1) for row in forms.splitlines() if row.strip())
        return [self._line(form) for chance, form in rows if self._chance(int(chance))]

    def _line(self, form: str) -> Statement:
        while (line := re.sub(r"<([A-Z]+)>|\(([^()]*)\)", self._word, form)) != form:
            form = line
        return [line]

    def _word(self, match: re.Match[str]) -> str:
        if match[1] == "IP":
            network, host = self._random.randint(0, 250), self._random.randint(1, 254)
            return f"10.0.{network}.{host}" if self._version == 4 else f"2001:db8:{network + 1}::{host}"
        if match[1]:
            return WORDS[match[1]]
        usual, has_unusual, unusual = match[2].partition("~")
        return self._random.choice((unusual if has_unusual and self._chance(self._unusual_per_cent) else usual).split("|"))

    def _chance(self, per_cent: int) -> bool:
        return self._random.random() * 100 < per_cent

    def _random_range(self, minimum: int, maximum: int) -> range:
        return range(1, self._random.randint(minimum, maximum) + 1)
