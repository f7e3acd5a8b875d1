"""Intended differences. Each has a row in docs/reference/keepalived-differences.md that gives the reason.

An entry applies only if ``relevo check`` reports it, and no entry excuses a differing value. Instead, each identifies the lines
that cause the difference. They are removed, and every value of the remaining file must be equal.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from tests.interop.config_differential.keepalived import DIRECTORY


class KnownDifference(NamedTuple):
    """A known difference. ``row`` is the first column on that page. ``example`` is a file that shows it, with ``;`` as newline.

    The difference matches ``difference``. Its cause is a line that matches ``line``, or whose diagnostic matches ``diagnostic``.
    """

    row: str
    example: str
    difference: str
    line: str = ""
    diagnostic: str = ""
    word: str = ""
    """Alternatively, the cause is a line with the word that this pattern captures in a keepalived message."""
    keepalived_message: str = ""
    """Alternatively, the cause is a line for which keepalived prints this message."""
    reported_as: str = ""
    """The diagnostic that Relevo must print, if it is not ``diagnostic``."""
    skips_file: bool = False
    """Whether keepalived parses the rest of the file differently, so that nothing can be compared. Requires ``diagnostic``."""

    def is_reported(self, diagnostics: list[tuple[int, str]]) -> bool:
        """Whether one of Relevo's diagnostics reports this difference."""
        return not (self.reported_as or self.diagnostic) or any(
            re.search(self.reported_as or self.diagnostic, message) for _, message in diagnostics
        )

    def causes(self, lines: list[str], messages: list[str], diagnostics: list[tuple[int, str]]) -> Iterator[int]:
        """Yield the indexes of the lines that cause the difference. ``diagnostics`` are Relevo's messages with their indexes."""
        for word in re.findall(self.word, "\n".join(messages)) if self.word else ():
            yield from (index for index, line in enumerate(lines) if re.search(rf"[\s\"]{re.escape(word)}([\s\"]|$)", line))
        if self.keepalived_message:
            yield from (
                int(number) - 1 for number in re.findall(rf"Line (\d+)\) (?:{self.keepalived_message})", "\n".join(messages))
            )
        if self.line:
            yield from (index for index, line in enumerate(lines) if re.search(self.line, line))
        if self.diagnostic:
            yield from (index for index, message in diagnostics if re.search(self.diagnostic, message))


def _instance(lines: str, address: str = "10.0.0.1") -> str:
    return f"vrrp_instance VI {{; interface eth0; virtual_router_id 1; virtual_ipaddress {{; {address}; }}; {lines}; }}"


def _script(lines: str) -> str:
    return f"vrrp_script s {{; script /bin/true; {lines}; }}; " + _instance("track_script {; s; }")


def _server(lines: str, service_lines: str = "", head: str = "10.0.0.1 80", server: str = "10.0.1.1 80") -> str:
    return f"virtual_server {head} {{; protocol TCP; {service_lines}; real_server {server} {{; {lines}; }}; }}"


_MISSING_SCRIPT: Final = (
    r"^\s*\"?(script|notify(?!_fifo|_priority)\w*|misc_path|quorum_(up|down))\"? +"
    rf"(?![\"']?({DIRECTORY}/(check|notify|scripts/[\w.-]+)|/bin/(true|echo|sleep)|sleep)[\"']*(\s|$))"
)
VALUE_REQUIRED: Final = (
    *("script_user", "user", "net_namespace", "instance", "ca", "certificate", "key", "password"),
    *("vrrp_instance", "vrrp_sync_group", "track_group", "script", "misc_path", "file", "name", "weight"),
)

KNOWN_DIFFERENCES: Final = (
    KnownDifference("Missing `}`", "vrrp_script s {; " + _server(""), "", diagnostic="block .* is never closed", skips_file=True),
    KnownDifference(
        "Missing or extra `{`",
        "global_defs { {; }; " + _server(""),
        "",
        diagnostic=(
            "missing '{' after|opens no block|(needs|requires) a block|'}' has no matching|unexpected block in this list"
            "|'{' without a keyword"
        ),
        skips_file=True,
    ),
    KnownDifference(
        "Quoted brace", 'global_defs {; "}"; ' + _server("") + "; }", "", diagnostic="unknown keyword '[{}]", skips_file=True
    ),
    KnownDifference("Unclosed quote", 'global_defs {; router_id "lb2; }', "", diagnostic="^quote is never closed"),
    KnownDifference(
        "Unknown keyword with a block",
        _server("FOO_CHECK {; }; uthreshold 5"),
        "",
        diagnostic="ignored with its block|takes no block",
        keepalived_message="Unexpected '{'",
    ),
    KnownDifference(
        "Script, script user or script group that does not exist",
        _instance("notify /bin/true anna"),
        "",
        word="Script (?:user|group) '(.*)' does not exist",
        line=_MISSING_SCRIPT,  # reported by the host checks of `relevo check`, which this test does not run
    ),
    KnownDifference(
        "`path` that contains a space",
        _server('HTTP_GET {; url {; path "/a b"; }; }'),
        "check",
        diagnostic="the path contains spaces",
    ),
    KnownDifference(
        "`url` without `path`",
        _server("HTTP_GET {; url {; regex a; }; url {; path /; }; }"),
        "url|check",
        diagnostic="the url block has no path",
    ),
    KnownDifference(
        "`version 2` with IPv6 addresses",
        _instance("", "fe80::1").replace("interface", "version 2; interface"),
        "VRRP Version",
        diagnostic="VRRPv2 supports only IPv4",
    ),
    KnownDifference("`init_fail`", _script("init_fail"), "Init state", line="init_fail", reported_as="init_fail has no effect"),
    KnownDifference(
        "Check of a real server that has no port",
        _server("TCP_CHECK {; }", server="10.0.1.1"),
        "Dest",
        diagnostic="keepalived uses port 0 and always fails",
    ),
    KnownDifference(
        "`path` without a leading `/`",
        _server("HTTP_GET {; url {; path health; }; }"),
        "Checked url",
        line=r'path +"?(?!/|"|https?://)',
        reported_as="the path has no leading '/'",
    ),
    KnownDifference(
        "`log_all_failures off` with `checker_log_all_failures`",
        "global_defs {; checker_log_all_failures; }; " + _server("TCP_CHECK {; log_all_failures off; }"),
        "Log all failures",
        line=r"\blog_all_failures +(off|no|false)",
        reported_as="keepalived still logs every failure",
    ),
    KnownDifference(
        "Service whose real servers all have weight 0",
        _server("weight 0"),
        "quorum: keepalived has '0,",
        line=r"weight +(0|\D)",
        reported_as="all real servers have weight 0",
    ),
    KnownDifference(
        "Port of a DR or TUN real server in a service that uses a group",
        "virtual_server_group G {; 10.0.0.1 80; }; " + _server("", "lb_kind DR", "group G"),
        r"virtual_server group .*:0(: declared|'$)",
        line=r"(lb_kind|lvs_method) +(?i:DR|TUN)",
        reported_as="DR and TUN servers with port 0",
    ),
    KnownDifference(
        "Time with a unit, such as `delay_loop 10s`",
        _server("", "delay_loop 10s"),
        "",
        diagnostic=r"'[\d.]+\D.*' is not a valid time",
    ),
    KnownDifference(
        "Time with an exponent, such as `1e1`", _server("", "delay_loop 1e1"), "", diagnostic="does not support exponents"
    ),
    KnownDifference(
        "Command without a path that runs as a user other than root",
        _instance('notify "sleep 1" daemon'),
        "script|check|Tracked scripts",
        diagnostic="is not an absolute path: the program is looked up",
    ),
    KnownDifference(
        "Virtual server with a `sorry_server` but no real server",
        "virtual_server 10.0.0.1 80 {; sorry_server 10.0.1.1 80; }",
        r"virtual_server [^:]*\S*: declared: keepalived has False",
        line="sorry_server ",
        reported_as="has only a sorry server",
    ),
    KnownDifference(
        "`vrrp_min_garp`",
        "global_defs {; vrrp_min_garp; }; " + _instance("garp_master_refresh 60"),
        r"refresh repeat: keepalived has 0.0, Relevo has 1$|ARP .*: keepalived has [01].0, Relevo has 5(.0)?$",
        line="vrrp_min_garp",
        reported_as="vrrp_min_garp does not override",
    ),
    KnownDifference(
        "`\\ ` in a quoted command", _instance(r'notify "/bin/echo a\ b"'), "script|Command", diagnostic="ends the argument there"
    ),
    KnownDifference(
        "`sorry_server` without a port, with NAT",
        _server("", "sorry_server 10.0.1.9"),
        "sorry server: .*:0', Relevo",
        diagnostic="the sorry server has no port",
    ),
    KnownDifference(
        "SMTP_CHECK: `connect_timeout` of the server or service, set after the check",
        _server("SMTP_CHECK {; }; connect_timeout 2"),
        "check .*Timeout: keepalived has [1-9]",
        diagnostic="connect_timeout that is set below it",
    ),
    KnownDifference(
        "SMTP_CHECK: `host` block without `connect_timeout`",
        _server("SMTP_CHECK {; host {; connect_port 25; }; }"),
        "check .*Timeout: keepalived has 0.0",
        diagnostic="'host' is deprecated",
    ),
    KnownDifference(
        "Fractional `interval` or `timeout` of a script",
        _script("interval 0.5"),
        "Interval|Timeout",
        diagnostic="keepalived before 2.3",
    ),
    KnownDifference(
        "Weight that is out of range or not a number",
        _script("weight 300"),
        "Tracked",
        line=r"weight +(-?(25[4-9]|2[6-9]\d|[3-9]\d\d|\d{4})|[^-+\d ])",
        reported_as="is out of range|is not a weight",
    ),
    KnownDifference(
        "Same tracker in an instance and its sync group, with `reverse` in only one",
        "vrrp_track_process p {; process p; }; vrrp_sync_group G {; group {; VI; }; track_process {; p; }; }; "
        + _instance("track_process {; p weight 5 reverse; }"),
        "Tracked .*reverse",
        line="vrrp_sync_group",
        reported_as="may combine the two",
    ),
    KnownDifference(
        "Invalid option after `lb_kind TUN` or `lvs_method TUN`",
        _server("lvs_method TUN type gue", "lb_kind TUN type gre"),
        "forwarding method",
        diagnostic="a tunnel of type",
    ),
    KnownDifference(
        "Extra words after `vrrp_instance NAME`",
        _instance("").replace("VI", "VI 1"),
        "declared",
        diagnostic="after the name is ignored",
    ),
    KnownDifference(
        "Missing value after " + ", ".join(f"`{keyword}`" for keyword in VALUE_REQUIRED),
        "track_file f {; file; }; " + _server(""),
        "refused",
        diagnostic=f"^'({'|'.join(VALUE_REQUIRED)})' needs an? ",
    ),
    KnownDifference(
        "Tracked process with `quorum` above `quorum_max`",
        "vrrp_track_process p {; process p; quorum_max 1; quorum 2; }; " + _instance(""),
        "processes",
        diagnostic="exceeds quorum_max",
    ),
    KnownDifference(
        "Route with an invalid prefix length",
        _instance("virtual_routes {; 10.1.0.0/160 dev eth0; }"),
        "Routes|Rules",
        diagnostic="invalid prefix length '.*': ignored",
    ),
    KnownDifference(
        "`virtual_server` with an invalid address, port or firewall mark",
        _server("", head="fwmark x"),
        "declared|refused",
        diagnostic="is not a firewall mark|invalid firewall mark",
    ),
    KnownDifference(
        "Quoted brace",
        'global_defs {; router_id "{"; }; ' + _server(""),
        "",
        line='"[{}]"',
        reported_as="a quoted brace|unknown keyword",
    ),
    KnownDifference(
        "Unclosed single quote in a command",
        _instance('notify "/bin/echo a\'b"'),
        "",
        diagnostic="single quote is never closed",
    ),
    KnownDifference(
        "`lthreshold` above `uthreshold`", _server("lthreshold 50; uthreshold 10"), "limit range", diagnostic="exceeds uthreshold"
    ),
    KnownDifference(
        "Two entries on one line of a list",
        _instance("track_interface {; eth1 weight 1 reverse eth2; }"),
        "Tracked|Virtual IP|Addresses",
        diagnostic="is not a tracking option|unknown address option",
    ),
    KnownDifference(
        "Address listed twice for one device",
        _instance("", "10.0.0.1; 10.0.0.1 label eth0:1"),
        "Virtual IP",
        diagnostic="^duplicate (address|member) ",
    ),
    KnownDifference(
        "Static and virtual rules without a priority",
        "static_rules {; from 10.1.0.0/16 table 1; }; " + _instance("virtual_rules {; from 10.2.0.0/16 table 2; }"),
        r"static: Rules: .*\(163\d\d,",
        line="static_rules",
        reported_as="the rule has no priority",
    ),
    KnownDifference(
        "Label longer than 15 characters, or invalid broadcast address",
        _instance("", "10.0.0.1/24 brd x"),
        "Virtual IP|Addresses",
        diagnostic="keepalived the whole address",
    ),
    KnownDifference(
        "`off` after `vrrp_skip_check_adv_addr`, `skip_check_adv_addr`, `check_unicast_src` or the global `v3_checksum_as_v2`",
        _instance("skip_check_adv_addr off"),
        "Skip checking|Check unicast src",
        diagnostic="means off in Relevo, but on in keepalived",
    ),
    KnownDifference(
        "`vrrp_strict off`",
        "global_defs {; vrrp_strict off; }; " + _instance(""),
        "",
        diagnostic="on in earlier releases",
    ),
    KnownDifference(
        "`vrrp_strict` with an invalid value",
        "global_defs {; vrrp_strict 1; }; " + _instance(""),
        "",
        line=r"^\s*vrrp_strict +(?!(on|true|yes)\b)[^\s#!]",
        reported_as="invalid boolean value",
    ),
    KnownDifference(
        "`misc_path COMMAND USER [GROUP]`",
        _server("MISC_CHECK {; misc_path /bin/true daemon; }"),
        "check .*script",
        diagnostic="if that user exists; keepalived ignores the word",
    ),
    KnownDifference(
        "`persistence_granularity` with a non-contiguous netmask",
        _server("", "persistence_granularity 255.0.255.0"),
        "persistence granularity",
        diagnostic="is not contiguous",
    ),
    KnownDifference(
        "`persistence_granularity 24` with IPv4",
        _server("", "persistence_granularity 24"),
        "persistence granularity",
        diagnostic="is treated as a prefix length",
    ),
    KnownDifference(
        "Rule with more than one action or table",
        _instance("virtual_rules {; from 10.2.0.0/16 table 2 blackhole; }"),
        "Rules",
        diagnostic="the rule has more than one action",
    ),
    KnownDifference(
        "`lvs_id`",
        "global_defs {; lvs_id a; }",
        "Router ID: keepalived has None",
        line=r"^\s*lvs_id ",
        reported_as="treated as 'router_id'",
    ),
    KnownDifference(
        "`lvs_sync_daemon_inteface` (a widely copied typo)",
        _instance("lvs_sync_daemon_inteface eth0"),
        "LVS syncd interface: keepalived has None",
        diagnostic="is a typo that keepalived ignores",
    ),
    KnownDifference(
        "`track_script`, `track_file` or `track_process` with a name that is declared later",
        _instance("track_script {; s; }") + "; vrrp_script s {; script /bin/true; }",
        "Tracked",
        diagnostic="is declared after this line",
    ),
    KnownDifference(
        "`smtp_server` with a host name",
        "global_defs {; smtp_server localhost; }",
        r"Smtp server: .*Relevo has '[\w.-]*[A-Za-z]'",
        line=r"^\s*smtp_server ",
        reported_as="resolved for each email",
    ),
    KnownDifference(
        "Sender or recipient that is not a valid email address",
        "global_defs {; smtp_server 10.0.0.25; notification_email_from [a@b]; }",
        "Email notification",
        diagnostic="invalid email address",
    ),
)
