"""Intended differences. Each has a row in docs/reference/keepalived-differences.md that gives the reason.

An entry gives Relevo's diagnostic, and rewrites the reported line so that keepalived does what Relevo is documented to do.
Every value that Relevo reads from the original file must then equal keepalived's value for the rewritten file.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network
from typing import Final, NamedTuple

from relevo.config.text.diagnostics import Diagnostic
from tests.interop.config_differential import equivalent_file as edit
from tests.interop.config_differential.equivalent_file import Cause, EquivalentFile, Rewrite, remove_line, replace


class KnownDifference(NamedTuple):
    """``row`` is the first column on that page. ``example`` is a file that shows the difference, with ``;`` as newline."""

    row: str
    example: str
    diagnostic: str
    """A pattern for the whole message of Relevo."""
    rewrite: Rewrite
    limits: tuple[float, float]
    """The highest share of the generated files and of the mutated files in which it may apply, in per cent."""
    place: str = ""
    """A pattern for the keywords of the enclosing blocks and the reported line, as in ``vrrp_script/weight 300``."""
    keepalived_message: str = ""
    """A pattern for a message with which keepalived confirms the mistake. ``{keyword}`` is the keyword that Relevo quotes."""

    def confirmed(self, diagnostics: Iterable[Diagnostic], messages: list[str]) -> list[Diagnostic]:
        """Return the diagnostics that report this difference, as far as keepalived's messages agree."""
        matches = ((diagnostic, re.fullmatch(self.diagnostic, diagnostic.message)) for diagnostic in diagnostics)
        text = "\n".join(messages)
        return [
            diagnostic
            for diagnostic, match in matches
            if match and re.search(self.keepalived_message.replace("{keyword}", match.groupdict().get("keyword", "")), text)
        ]

    def causes(self, file: EquivalentFile, diagnostics: Iterable[Diagnostic]) -> Iterator[Cause]:
        """Yield the diagnostics that report this difference, except in text that an earlier entry has removed."""
        for position, message in dict.fromkeys((diagnostic.position, diagnostic.message) for diagnostic in diagnostics):
            if match := re.fullmatch(self.diagnostic, message):
                cause = Cause(position.line - 1, max(0, position.column - 1), match)
                line = file.lines[cause.line].strip()
                place = "/".join([*(block.keyword for block in file.around(cause.line, cause.column)), line.replace('"', "")])
                if line and re.search(self.place, place):
                    yield cause


def _instance(lines: str, address: str = "10.0.0.1") -> str:
    return f"vrrp_instance VI {{; interface eth0; virtual_router_id 1; virtual_ipaddress {{; {address}; }}; {lines}; }}"


def _script(lines: str) -> str:
    return f"vrrp_script s {{; script /bin/true; {lines}; }}; " + _instance("track_script {; s; }")


def _server(lines: str, service_lines: str = "", head: str = "10.0.0.1 80", server: str = "10.0.1.1 80") -> str:
    return f"virtual_server {head} {{; protocol TCP; {service_lines}; real_server {server} {{; {lines}; }}; }}"


VALUE_REQUIRED: Final = (
    *("script_user", "user", "net_namespace", "instance", "ca", "certificate", "key", "password"),
    *("vrrp_instance", "vrrp_sync_group", "track_group", "script", "misc_path", "file", "name", "weight"),
)

MISSING_VALUE: Final = f"'({'|'.join(VALUE_REQUIRED)})' needs an? (?!block)[^:]*"
"""The only diagnostic with which Relevo may reject a file that keepalived accepts."""
_RARE: Final = (0.01, 0.05)

# The entries apply in this order. Those that repair the block structure come first, because the others depend on it.
KNOWN_DIFFERENCES: Final = (
    KnownDifference(
        "Quoted brace",
        'global_defs {; "}"; router_id "{"; }; ' + _server(""),
        "a quoted brace is an ordinary word in Relevo; keepalived treats it as a block delimiter|unknown keyword '[{}]' .*",
        edit.replace_quoted_brace, (0.01, 2.4),
    ),
    KnownDifference(
        "Missing or extra `{`",
        _server("{; weight 2; }; uthreshold 5", "sorry_server 10.0.1.9 80").replace("uthreshold", "TCP_CHECK; uthreshold"),
        r"missing '\{' after '\w+': the block is opened anyway, as in keepalived|'\{' opens no block: ignored, as in keepalived"
        r"|'\}' has no matching '\{'|'\{' without a keyword before it|'\w+' needs a block"
        "|'unicast_peer' requires a block: without peers, adverts are sent to the multicast group",
        edit.repair_brace, (0.01, 18),
    ),
    KnownDifference(
        "Missing `}`", "vrrp_script s {; " + _server(""), "block '.*' is never closed", edit.close_blocks, (0.01, 25)
    ),
    KnownDifference(
        "Unknown keyword with a block",
        _server("FOO_CHECK {; }; uthreshold 5"),
        r"(unknown keyword '.*'|keyword '\w+' does not belong) (in '\w+'|outside any block): ignored with its block"
        r"|'\w+' takes no block: ignored|unexpected block in this list: ignored",
        edit.remove_unexpected_block, (0.01, 17), keepalived_message="Unknown keyword|Unexpected '{'|extra '{'s",
    ),
    KnownDifference(
        "Check in `virtual_server`",
        _server("", "TCP_CHECK {; retry 5; }"),
        r"\w+ applies to each server that has no check; keepalived ignores it here",
        edit.distribute_checks, (0.01, 2),
    ),
    KnownDifference(
        "Unclosed quote", 'global_defs {; router_id "lb2; }', "quote is never closed", replace("$", '"'), (0.01, 0.5)
    ),
    KnownDifference(
        "Missing value that both programs reject",
        _instance("priority; advert_int"),
        r"'(?P<keyword>\w+)' needs (?!a block).*",
        edit.remove_missing_value, (2.8, 6.4), keepalived_message="`{keyword}` is missing a parameter",
    ),
    KnownDifference(
        "Missing value after " + ", ".join(f"`{keyword}`" for keyword in VALUE_REQUIRED),
        "track_file f {; file; }; " + _server(""),
        MISSING_VALUE,
        edit.remove_statement, (0.01, 0.7),
    ),
    KnownDifference(
        "Sync group with the name of an earlier group that has no members",
        "vrrp_sync_group G {; }; vrrp_sync_group G {; group {; VI; }; }; " + _instance(""),
        "vrrp_sync_group '.*' has no members: ignored",
        edit.remove_block, (0.01, 0.1), keepalived_message="sync group .* already defined",
    ),
    KnownDifference(
        "Extra words after `vrrp_instance NAME`",
        _instance("").replace("VI", "VI 1"),
        "'(.*)' after the name is ignored; keepalived would ignore the whole block",
        replace(r'(\S+\s+("[^"]*"|\S+))[^{]*', r"\1 "), (0.01, 0.2),
    ),
    KnownDifference(
        "`virtual_server` with an invalid address, port or firewall mark",
        _server("") + "; " + _server("", head="fwmark x"),
        r"'.*' is not a firewall mark",
        edit.remove_block, _RARE, "^virtual_server/virtual_server ",
    ),
    KnownDifference(
        "`url` without `path`",
        _server("HTTP_GET {; url {; regex a; }; url {; path /; }; }"),
        "the url block has no path: ignored",
        edit.remove_block, (0.9, 1.7), "/url/url",
    ),
    KnownDifference(
        "Check without `url`, which both programs ignore but keepalived cannot dump",
        _server("HTTP_GET {; }"),
        "(HTTP|SSL)_GET has no url: the check is ignored",
        edit.remove_block, (0.4, 1.1), keepalived_message="checker has no urls specified",
    ),
    KnownDifference(
        "`version 2` with IPv6 addresses",
        _instance("", "fe80::1").replace("interface", "version 2; interface"),
        "VRRPv2 supports only IPv4: version 3 is used, unlike in keepalived",
        replace("2", "3"), (1.8, 1.6),
    ),
    KnownDifference(
        "`init_fail`",
        _script("init_fail"),
        "'(.*)' is treated as failed until its first success; in keepalived, init_fail has no effect",
        edit.set_init_fail, (4.1, 4), "^vrrp_script/init_fail",
    ),
    KnownDifference(
        "`log_all_failures off` with `checker_log_all_failures`",
        "global_defs {; checker_log_all_failures; }; " + _server("TCP_CHECK {; log_all_failures off; }"),
        "Relevo honours log_all_failures off; keepalived still logs every failure if checker_log_all_failures is set",
        edit.replace_with_defaults("checker_log_all_failures", r"\w+_(CHECK|GET)", "log_all_failures"), (0.1, 0.2),
    ),
    KnownDifference(
        "Time with a unit, such as `delay_loop 10s`",
        _server("", "delay_loop 10s"),
        r"'[\d.]+[^\d.].*' is not a valid time",
        remove_line, (3.2, 3.4),
    ),
    KnownDifference(
        "Time with an exponent, such as `1e1`",
        _server("", "delay_loop 1e1"),
        r"keepalived does not support exponents: it would not read (\S+) as \S+ s",
        replace(r"\d+[eE]\d+", lambda number: f"{float(number[0]):.0f}"), (4, 4.1),
    ),
    KnownDifference(
        "`misc_path COMMAND USER [GROUP]`",
        _server("MISC_CHECK {; misc_path /bin/true daemon; }"),
        "the command runs as '(root|daemon|nobody)' if that user exists; keepalived ignores the word",
        replace(r"\s{1}\b", r"\nuser\g<0>"), _RARE,
    ),
    KnownDifference(
        "Script, script user or script group that does not exist",
        _instance("notify /bin/true anna; notify_stop /bin/missing"),
        r"\w+ of .* cannot run: (?:(?:user|group) '(.*)' does not exist on this host|(.*): No such file or directory"
        "|(.*) is not in PATH)"
        "|(?:user|group) '(.*)' of script_user does not exist on this host: scripts cannot run",
        edit.provide_script, (0.01, 1.3),
    ),
    KnownDifference(
        "Command without a path that runs as a user other than root",
        _instance('notify "sleep 1" daemon'),
        "'(sleep)' is not an absolute path: the program is looked up in PATH",
        replace(r"(?<!/){1}", r"/bin/\g<0>"), (5.3, 4.9),
    ),
    KnownDifference(
        "`\\ ` in a quoted command",
        _instance(r'notify "/bin/echo a\ b"'),
        r"'\\ ' is a space inside the argument; keepalived 2.2.7 ends the argument there",
        replace(r"(\w+)\\ (\w+)", r"'\1 \2'"), (5.6, 4.9),
    ),
    KnownDifference(
        "Unclosed single quote in a command",
        _instance('notify "/bin/echo a\'b"'),
        "a single quote is never closed: the argument extends to the end of the command; keepalived would ignore the script",
        replace(r"""('[^'"]*)("[^']*)$""", r"\1'\2"), (0.01, 0.2),
    ),
    KnownDifference(
        "`vrrp_min_garp`",
        "global_defs {; vrrp_min_garp; }; " + _instance("garp_master_refresh 60"),
        "vrrp_min_garp does not override explicit settings in Relevo; in keepalived it may suppress refreshes and lower an .*",
        edit.replace_with_defaults("vrrp_min_garp", "global_defs", "vrrp_garp_master_repeat 1", "vrrp_garp_master_delay 0"),
        (0.5, 0.6),
    ),
    KnownDifference(
        "SMTP_CHECK: `connect_timeout` of the server or service, set after the check",
        _server("SMTP_CHECK {; }; connect_timeout 2"),
        "this SMTP_CHECK inherits the connect_timeout that is set below it; in keepalived it does not",
        edit.inherit_timeout, (1.2, 1.1), "/SMTP_CHECK/SMTP_CHECK",
    ),
    KnownDifference(
        "SMTP_CHECK: `host` block without `connect_timeout`",
        _server("SMTP_CHECK {; host {; connect_port 25; }; }"),
        "'host' is deprecated: each becomes a separate check, which in keepalived fails unless it has its own connect_timeout",
        edit.inherit_timeout, _RARE,
    ),
    KnownDifference(
        "Fractional `interval` or `timeout` of a script",
        _script("interval 0.5"),
        r"keepalived before 2.3 reads \d+\.\d+ as \d+ s",
        edit.replace_fraction, (1.5, 1.7),
    ),
    KnownDifference(
        "Weight that is out of range or not a number",
        "track_file f {; file /f; weight 300; }; " + _instance("track_file {; f; }"),
        r"-?\d+ is out of range|'.*' is not a weight",
        remove_line, (4.1, 3.6),
        r"^(track_file|vrrp_track_process)/weight -?(25[4-9]|2[6-9]\d|[3-9]\d\d|\d{4})|/FILE_CHECK/weight +[^-+\d ]",
    ),
    KnownDifference(
        "Same tracker in an instance and its sync group, with `reverse` in only one",
        "vrrp_track_process p {; process p; }; vrrp_sync_group G {; group {; VI; }; track_process {; p; }; }; "
        + _instance("track_process {; p weight 5 reverse; }"),
        "'(.*)' also tracks (.*), and only one of the lines has 'reverse': keepalived may combine the two",
        edit.keep_effective_reverse, (0.1, 0.1),
    ),
    KnownDifference(
        "Invalid option after `lb_kind TUN` or `lvs_method TUN`",
        _server("lvs_method TUN type gue", "lb_kind TUN type gre"),
        r".*: using a tunnel of type ipip|a tunnel of type \w+ has no (port|checksum): the (port|checksum option) is ignored",
        edit.repair_tunnel, (2.7, 3),
    ),
    KnownDifference(
        "Tracked process with `quorum` above `quorum_max`",
        "vrrp_track_process p {; process p; quorum_max 1; quorum 2; }; " + _instance("track_process {; p; }"),
        r"quorum \d+ exceeds quorum_max \d+: quorum_max is ignored",
        edit.remove_settings("quorum_max"), (0.2, 0.2),
    ),
    KnownDifference(
        "Route with an invalid prefix length",
        _instance("virtual_routes {; 10.1.0.0/160 dev eth0; }"),
        "invalid prefix length '.*': ignored",
        remove_line, _RARE, "_(routes|rules)/",
    ),
    KnownDifference(
        "`lthreshold` above `uthreshold`",
        _server("lthreshold 50; uthreshold 10"),
        "lthreshold exceeds uthreshold: both are ignored",
        edit.remove_settings("lthreshold", "uthreshold"), (0.03, 0.05),
    ),
    KnownDifference(
        "Two entries on one line of a list",
        _instance("track_interface {; eth1 weight 1 reverse eth2; }"),
        r"'.*' is not a tracking option \(the line is ignored\).*|unknown address option '([\d.:a-f/]+)': ignored",
        edit.remove_second_entry, (0.01, 2.2),
    ),
    KnownDifference(
        "Address listed twice for one device",
        _instance("", "10.0.0.1; 10.0.0.1 label eth0:1"),
        r"duplicate address \S+: ignored",
        remove_line, (0.01, 2.5),
    ),
    KnownDifference(
        "Label longer than 15 characters, or invalid broadcast address",
        _instance("", "10.0.0.1/24 brd x; 10.0.0.2 label eth0:0123456789ab"),
        r"(?:label )?'(.*)' is (too long: Relevo ignores the label|not a broadcast address \(Relevo ignores the option), "
        r"keepalived the whole address\)?",
        replace(r'(brd|broadcast|label) "?{1}"?', ""), _RARE,
    ),
    KnownDifference(
        "Rule with more than one action or table",
        _instance("virtual_rules {; from 10.2.0.0/16 table 2 table 3; }"),
        "the rule has more than one action or table; keepalived ignores such a rule",
        replace(r"(table|lookup) \d+(?=.* (table|lookup|blackhole|unreachable|prohibit))", ""), _RARE,
    ),
    KnownDifference(
        "`off` after `vrrp_skip_check_adv_addr`, `skip_check_adv_addr`, `check_unicast_src` or the global `v3_checksum_as_v2`",
        _instance("skip_check_adv_addr off"),
        "'((?:vrrp_)?skip_check_adv_addr|check_unicast_src|v3_checksum_as_v2) off' means off in Relevo, but on in keepalived",
        edit.turn_off, (14, 12),
    ),
    KnownDifference(
        "`vrrp_strict off`",
        "global_defs {; vrrp_strict off; }; " + _instance(""),
        "'(vrrp_strict) off' means off in Relevo and since keepalived 2.3.0, but on in earlier releases",
        edit.turn_off, (3.5, 3.1),
    ),
    KnownDifference(
        "`vrrp_strict` with an invalid value",
        "global_defs {; vrrp_strict 1; }; " + _instance(""),
        "invalid boolean value '.*'",
        remove_line, (0.5, 0.6), r"^global_defs/vrrp_strict\s+(?!(on|true|yes|off|false|no)(\s|$))",
    ),
    KnownDifference(
        "`persistence_granularity 24` with IPv4",
        _server("", "persistence_granularity 24"),
        r"(\d+) is treated as a prefix length; keepalived treats it as the netmask 0\.0\.0\.\1",
        replace(r"\d+", lambda length: str(IPv4Network((0, min(32, int(length[0])))).netmask)), _RARE,
    ),
    KnownDifference(
        "`lvs_id`",
        "global_defs {; lvs_id a; }",
        "'lvs_id' was replaced in keepalived 1.1.7; it is treated as 'router_id'",
        replace("lvs_id", "router_id"), _RARE,
    ),
    KnownDifference(
        "`lvs_sync_daemon_inteface` (a widely copied typo)",
        _instance("lvs_sync_daemon_inteface eth0"),
        "'lvs_sync_daemon_inteface' is a typo that keepalived ignores; Relevo treats it as 'lvs_sync_daemon_interface'",
        replace("inteface", "interface"), _RARE,
    ),
    KnownDifference(
        "`smtp_server` with a host name",
        "global_defs {; smtp_server localhost; }",
        "(.*) is resolved for each email; keepalived resolves it only once, and sends no emails if that fails",
        edit.replace_host_name, _RARE,
    ),
    KnownDifference(
        "Sender or recipient that is not a valid email address",
        "global_defs {; smtp_server 10.0.0.25; notification_email_from [a@b]; }",
        "invalid email address '(.*)': (ignored|the default sender is used)",
        replace(r'notification_email_from.*|"?{1}"?', ""), (0.01, 0.2),
    ),
    KnownDifference(
        "Missing interface",
        _instance("").replace("eth0", "eth7"),
        r"interface (\S+) of .* does not exist on this host",
        edit.provide_interface, (0.01, 1), keepalived_message="Unknown interface|Non-existent interface",
    ),
    KnownDifference(
        "`vrrp_instance` without `virtual_router_id` or `interface`",
        "vrrp_instance VI {; interface eth0; }; " + _server(""),
        "vrrp_instance '.*' has no (virtual_router_id|interface): ignored",
        edit.remove_block, (0.01, 12),
        keepalived_message="the virtual router id must be set|Unknown interface|Non-existent interface",
    ),
    KnownDifference(
        "`vrrp_instance` with a VIP but without `interface`",
        _instance("", "203.0.113.1").replace("interface eth0; ", ""),
        r"vrrp_instance '.*' has no interface, and this host has no address in the subnet of (\S+)",
        edit.add_pending_interface, (0.01, 3.9), keepalived_message="Unknown interface",
    ),
    KnownDifference(
        "`vrrp_strict` with an instance that has no VIP",
        "global_defs {; vrrp_strict; }; " + _instance("", "") + "; " + _server(""),
        "vrrp_instance '.*' has no address, which strict mode requires: ignored; keepalived stops VRRP",
        edit.remove_block, (0.3, 0.2), keepalived_message="No VIP specified; at least one is required",
    ),
    KnownDifference(
        "VRRPv3 instance that has no VIP",
        _instance("version 3", ""),
        "no virtual_ipaddress: the instance has no addresses"
        "|'.*' has only excluded addresses; with VRRPv3, keepalived 2.2.7 requires a virtual_ipaddress",
        edit.add_address, (1, 1.3), keepalived_message="No VIP specified; at least one is required",
    ),
    KnownDifference(
        "Virtual server with a `sorry_server` but no real server",
        "virtual_server 10.0.0.1 80 {; sorry_server 10.0.1.1 80; }",
        ".* has only a sorry server; keepalived would ignore this virtual server",
        edit.add_real_server, (0.5, 0.5),
    ),
    KnownDifference(
        "Check of a real server that has no port",
        _server("TCP_CHECK {; }", server="10.0.1.1"),
        r"\w+ has no port: the service's port \d+ is used, whereas keepalived uses port 0 and always fails",
        edit.use_service_port("Dest"), (5.3, 5.2),
    ),
    KnownDifference(
        "`sorry_server` without a port, with NAT",
        _server("", "sorry_server 10.0.1.9"),
        r"the sorry server has no port: the service's port \d+ is used, whereas keepalived uses port 0",
        edit.use_service_port("sorry server"), (2.8, 2.8),
    ),
    KnownDifference(
        "Service whose real servers all have weight 0",
        _server("weight 0"),
        ".*: all real servers have weight 0, so the quorum is not reached; keepalived would lower the quorum to 0",
        edit.correct(edit.keep_quorum), (10, 11),
    ),
    KnownDifference(
        "Port of a DR or TUN real server in a service that uses a group",
        "virtual_server_group G {; 10.0.0.1 80; }; " + _server("", "lb_kind DR", "group G"),
        ".*: logs and emails show DR and TUN servers with port 0; keepalived shows the configured port",
        edit.correct(edit.clear_direct_ports), (18, 17),
    ),
)  # fmt: skip
