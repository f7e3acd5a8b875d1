"""Intended differences. Each has a row in docs/reference/keepalived-differences.md that gives the reason.

An entry applies only if ``relevo check`` reports it, and no entry excuses a differing value. Instead, each identifies the lines
that cause the difference. They are removed, and every value of the remaining file must be equal.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from tests.interop.config_differential.keepalived import FOLDER


class Known(NamedTuple):
    """A known difference. ``row`` is the first column on that page. ``example`` is a file that shows it, with ``;`` as newline.

    The difference matches ``shows``. Its cause is a line that matches ``line``, or whose diagnostic matches ``finding``.
    """

    row: str
    example: str
    shows: str
    line: str = ""
    finding: str = ""
    word: str = ""
    """Alternatively, the cause is a line with the word that this pattern captures in a keepalived message."""
    said: str = ""
    """Alternatively, the cause is a line for which keepalived prints this message."""
    told: str = ""
    """The diagnostic that Relevo must print, if it is not ``finding``."""
    whole: bool = False
    """Whether keepalived parses the rest of the file differently, so that nothing can be compared. Requires ``finding``."""

    def is_told(self, findings: list[tuple[int, str]]) -> bool:
        """Whether one of Relevo's diagnostics reports this difference."""
        return not (self.told or self.finding) or any(re.search(self.told or self.finding, message) for _, message in findings)

    def causes(self, lines: list[str], messages: list[str], findings: list[tuple[int, str]]) -> Iterator[int]:
        """Yield the indexes of the lines that cause the difference. ``findings`` are Relevo's messages with their line index."""
        for word in re.findall(self.word, "\n".join(messages)) if self.word else ():
            yield from (index for index, line in enumerate(lines) if re.search(rf"[\s\"]{re.escape(word)}([\s\"]|$)", line))
        if self.said:
            yield from (int(number) - 1 for number in re.findall(rf"Line (\d+)\) (?:{self.said})", "\n".join(messages)))
        if self.line:
            yield from (index for index, line in enumerate(lines) if re.search(self.line, line))
        if self.finding:
            yield from (index for index, message in findings if re.search(self.finding, message))


def _instance(lines: str, address: str = "10.0.0.1") -> str:
    return f"vrrp_instance VI {{; interface eth0; virtual_router_id 1; virtual_ipaddress {{; {address}; }}; {lines}; }}"


def _script(lines: str) -> str:
    return f"vrrp_script s {{; script /bin/true; {lines}; }}; " + _instance("track_script {; s; }")


def _server(lines: str, around: str = "", head: str = "10.0.0.1 80", server: str = "10.0.1.1 80") -> str:
    return f"virtual_server {head} {{; protocol TCP; {around}; real_server {server} {{; {lines}; }}; }}"


_MISSING_SCRIPT: Final = (
    r"^\s*\"?(script|notify(?!_fifo|_priority)\w*|misc_path|quorum_(up|down))\"? +"
    rf"(?![\"']?({FOLDER}/(check|notify|scripts/[\w.-]+)|/bin/(true|echo|sleep)|sleep)([\s\"']|$))"
)
NOT_FORGIVEN: Final = (
    *("script_user", "user", "net_namespace", "instance", "ca", "certificate", "key", "password"),
    *("vrrp_instance", "vrrp_sync_group", "track_group", "script", "misc_path", "file", "name", "weight"),
)

KNOWN: Final = (
    Known("a `}` too few", "vrrp_script s {; " + _server(""), "", finding="block .* is never closed", whole=True),
    Known(
        "a `{` too few or too many",
        "global_defs { {; }; " + _server(""),
        "",
        finding=(
            "missing '{' after|opens no block|(needs|requires) a block|'}' has no matching|unexpected block in this list"
            "|'{' without a keyword"
        ),
        whole=True,
    ),
    Known("a brace in quotes", 'global_defs {; "}"; ' + _server("") + "; }", "", finding="unknown keyword '[{}]", whole=True),
    Known("a quote that is not closed", 'global_defs {; router_id "lb2; }', "", finding="^quote is never closed"),
    Known(
        "unknown keyword with a block",
        _server("FOO_CHECK {; }; uthreshold 5"),
        "",
        finding="ignored with its block|takes no block",
        said="Unexpected '{'",
    ),
    Known(
        "a script, or its user or group, that does not exist",
        _instance("notify /bin/true anna"),
        "",
        word="Script (?:user|group) '(.*)' does not exist",
        line=_MISSING_SCRIPT,  # reported by the host checks of `relevo check`, which this test does not run
    ),
    Known("`path` with a blank", _server('HTTP_GET {; url {; path "/a b"; }; }'), "check", finding="the path contains spaces"),
    Known(
        "a `url` without `path`",
        _server("HTTP_GET {; url {; regex a; }; url {; path /; }; }"),
        "url|check",
        finding="the url block has no path",
    ),
    Known(
        "`version 2` with IPv6 addresses",
        _instance("", "fe80::1").replace("interface", "version 2; interface"),
        "VRRP Version",
        finding="VRRPv2 supports only IPv4",
    ),
    Known("`init_fail`", _script("init_fail"), "Init state", line="init_fail", told="init_fail has no effect"),
    Known(
        "a check of a server that names no port",
        _server("TCP_CHECK {; }", server="10.0.1.1"),
        "Dest",
        finding="keepalived uses port 0 and always fails",
    ),
    Known(
        "`path` without `/` at its start",
        _server("HTTP_GET {; url {; path health; }; }"),
        "Checked url",
        line=r'path +"?(?!/|"|https?://)',
        told="the path has no leading '/'",
    ),
    Known(
        "`log_all_failures off` with `checker_log_all_failures`",
        "global_defs {; checker_log_all_failures; }; " + _server("TCP_CHECK {; log_all_failures off; }"),
        "Log all failures",
        line=r"\blog_all_failures +(off|no|false)",
        told="keepalived still logs every failure",
    ),
    Known(
        "all servers of a service have weight 0",
        _server("weight 0"),
        "quorum: keepalived has '0,",
        line=r"weight +(0|\D)",
        told="all real servers have weight 0",
    ),
    Known(
        "the port of a server in a service of a group, with DR or TUN",
        "virtual_server_group G {; 10.0.0.1 80; }; " + _server("", "lb_kind DR", "group G"),
        r"virtual_server group .*:0(: declared|'$)",
        line=r"(lb_kind|lvs_method) +(?i:DR|TUN)",
        told="DR and TUN servers with port 0",
    ),
    Known(
        "a time with a unit, such as `delay_loop 10s`",
        _server("", "delay_loop 10s"),
        "",
        finding=r"'[\d.]+\D.*' is not a valid time",
    ),
    Known("a time such as `1e1`", _server("", "delay_loop 1e1"), "", finding="does not support exponents"),
    Known(
        "a command without a path, of another user than root",
        _instance('notify "sleep 1" daemon'),
        "script|check|Tracked scripts",
        finding="is not an absolute path: the program is looked up",
    ),
    Known(
        "a virtual server with a `sorry_server` and no real server",
        "virtual_server 10.0.0.1 80 {; sorry_server 10.0.1.1 80; }",
        r"virtual_server [^:]*\S*: declared: keepalived has False",
        line="sorry_server ",
        told="has only a sorry server",
    ),
    Known(
        "`vrrp_min_garp`",
        "global_defs {; vrrp_min_garp; }; " + _instance("garp_master_refresh 60"),
        r"refresh repeat: keepalived has 0.0, Relevo has 1$|ARP .*: keepalived has [01].0, Relevo has 5(.0)?$",
        line="vrrp_min_garp",
        told="vrrp_min_garp does not override",
    ),
    Known(
        "`\\ ` in a quoted command", _instance(r'notify "/bin/echo a\ b"'), "script|Command", finding="ends the argument there"
    ),
    Known(
        "a `sorry_server` without a port, with NAT",
        _server("", "sorry_server 10.0.1.9"),
        "sorry server: .*:0', Relevo",
        finding="the sorry server has no port",
    ),
    Known(
        "SMTP_CHECK: `connect_timeout` of its server or service, written below it",
        _server("SMTP_CHECK {; }; connect_timeout 2"),
        "check .*Timeout: keepalived has [1-9]",
        finding="connect_timeout that is set below it",
    ),
    Known(
        "SMTP_CHECK: a `host` block without `connect_timeout`",
        _server("SMTP_CHECK {; host {; connect_port 25; }; }"),
        "check .*Timeout: keepalived has 0.0",
        finding="'host' is deprecated",
    ),
    Known(
        "`interval` or `timeout` of a script with a fraction",
        _script("interval 0.5"),
        "Interval|Timeout",
        finding="keepalived before 2.3",
    ),
    Known(
        "a weight that is out of range, or no number",
        _script("weight 300"),
        "Tracked",
        line=r"weight +(-?(25[4-9]|2[6-9]\d|[3-9]\d\d|\d{4})|[^-+\d ])",
        told="is out of range|is not a weight",
    ),
    Known(
        "one tracker in an instance and in its sync group, with `reverse` in one of them",
        "vrrp_track_process p {; process p; }; vrrp_sync_group G {; group {; VI; }; track_process {; p; }; }; "
        + _instance("track_process {; p weight 5 reverse; }"),
        "Tracked .*reverse",
        line="vrrp_sync_group",
        told="may combine the two",
    ),
    Known(
        "a mistake behind `lb_kind TUN` or `lvs_method TUN`",
        _server("lvs_method TUN type gue", "lb_kind TUN type gre"),
        "forwarding method",
        finding="a tunnel of type",
    ),
    Known("`vrrp_instance NAME more`", _instance("").replace("VI", "VI 1"), "declared", finding="after the name is ignored"),
    Known(
        "no value behind " + ", ".join(f"`{keyword}`" for keyword in NOT_FORGIVEN),
        "track_file f {; file; }; " + _server(""),
        "refused",
        finding=f"^'({'|'.join(NOT_FORGIVEN)})' needs an? ",
    ),
    Known(
        "`quorum` of a process above its `quorum_max`",
        "vrrp_track_process p {; process p; quorum_max 1; quorum 2; }; " + _instance(""),
        "processes",
        finding="exceeds quorum_max",
    ),
    Known(
        "a route with a prefix length that is none",
        _instance("virtual_routes {; 10.1.0.0/160 dev eth0; }"),
        "Routes|Rules",
        finding="invalid prefix length '.*': ignored",
    ),
    Known(
        "`virtual_server` with an address, port or mark that is none",
        _server("", head="fwmark x"),
        "declared|refused",
        finding="is not a firewall mark|invalid firewall mark",
    ),
    Known(
        "a brace in quotes",
        'global_defs {; router_id "{"; }; ' + _server(""),
        "",
        line='"[{}]"',
        told="a quoted brace|unknown keyword",
    ),
    Known(
        "a single quote that is not closed in a command",
        _instance('notify "/bin/echo a\'b"'),
        "",
        finding="single quote is never closed",
    ),
    Known(
        "`lthreshold` above `uthreshold`", _server("lthreshold 50; uthreshold 10"), "limit range", finding="exceeds uthreshold"
    ),
    Known(
        "two entries on one line of a list",
        _instance("track_interface {; eth1 weight 1 reverse eth2; }"),
        "Tracked|Virtual IP|Addresses",
        finding="is not a tracking option|unknown address option",
    ),
    Known(
        "an address listed twice on one device",
        _instance("", "10.0.0.1; 10.0.0.1 label eth0:1"),
        "Virtual IP",
        finding="^duplicate (address|member) ",
    ),
    Known(
        "static and virtual rules without a priority",
        "static_rules {; from 10.1.0.0/16 table 1; }; " + _instance("virtual_rules {; from 10.2.0.0/16 table 2; }"),
        r"static: Rules: .*\(163\d\d,",
        line="static_rules",
        told="the rule has no priority",
    ),
    Known(
        "a label of more than 15 characters, an invalid broadcast address",
        _instance("", "10.0.0.1/24 brd x"),
        "Virtual IP|Addresses",
        finding="keepalived the whole address",
    ),
    Known(
        "`lvs_id`",
        "global_defs {; lvs_id a; }",
        "Router ID: keepalived has None",
        line=r"^\s*lvs_id ",
        told="treated as 'router_id'",
    ),
    Known(
        "`lvs_sync_daemon_inteface` (a misprint copied everywhere)",
        _instance("lvs_sync_daemon_inteface eth0"),
        "LVS syncd interface: keepalived has None",
        finding="is a typo that keepalived ignores",
    ),
    Known(
        "`track_script`, `track_file`, `track_process`: a name that is declared further below",
        _instance("track_script {; s; }") + "; vrrp_script s {; script /bin/true; }",
        "Tracked",
        finding="is declared after this line",
    ),
    Known(
        "`smtp_server` with a name",
        "global_defs {; smtp_server localhost; }",
        r"Smtp server: .*Relevo has '[\w.-]*[A-Za-z]'",
        line=r"^\s*smtp_server ",
        told="resolved for each email",
    ),
    Known(
        "a sender or recipient that is no mail address",
        "global_defs {; smtp_server 10.0.0.25; notification_email_from [a@b]; }",
        "Email notification",
        finding="invalid email address",
    ),
)
