"""The keywords of ``global_defs`` for the data plane, and for connection sync between nodes.

::

    global_defs {
        data_plane ipvs
        lvs_sync_daemon eth1 inst VI_1 peer 192.0.2.12
        lvs_sync_key file:/etc/relevo/sync.key
        lvs_timeouts tcp 900 udp 300
        lvs_sysctls {
            sloppy_tcp 1
        }
    }
"""

from __future__ import annotations

from math import isqrt
from typing import Any, Final

import msgspec

from relevo.config.language.argument_cursor import Cursor, Rejected, is_decimal, is_multicast
from relevo.config.language.argument_types import MAX_UINT, Argument, absolute_path, choice, flag, integer, secret_file
from relevo.config.language.registry import Keyword, Repeat, Role, old_spelling
from relevo.config.text.diagnostics import Severity
from relevo.model import PlaneTimeouts, SyncDaemon, Sysctl, sysctls
from relevo.model.configuration import KERNEL_TIMEOUTS
from relevo.model.connection_log import ConnectionLog

# -- lvs_sync_daemon -------------------------------------------------------------------------------------------------

_NUMERIC_OPTIONS: Final = {
    # option: its field of ``SyncDaemon``, minimum, maximum, and description in messages
    "id": ("sync_id", 0, 255, "a sync id"),
    "maxlen": ("max_length", 1, 65_507, "a length"),
    "port": ("port", 1, 65_535, "a UDP port"),
    "ttl": ("ttl", 1, 255, "a TTL"),
}


def _sync_daemon(cursor: Cursor) -> SyncDaemon:
    """Read an interface and its options. As in keepalived, an invalid option is ignored and the rest of the line applies."""
    options: dict[str, Any]
    if cursor.accept("inst"):  # the interface is that of the instance
        options = {"interface": "", "instance": cursor.word("an instance")}
    else:
        options = {"interface": cursor.interface()}
    while cursor.has_more():
        try:
            _sync_option(cursor, options)
        except Rejected:
            continue
    return SyncDaemon(**options)


def _sync_option(cursor: Cursor, options: dict[str, Any]) -> None:
    word = cursor.word()
    if word in _NUMERIC_OPTIONS:
        field, minimum, maximum, expected = _NUMERIC_OPTIONS[word]
        options[field] = cursor.integer(minimum, maximum, expected, lenient=False)
    elif word == "inst":
        options["instance"] = cursor.word("an instance")
    elif word == "group":
        options["group"] = _group(cursor)
    elif word == "peer":
        peer = _peer(cursor)
        if any((":" in other) != (":" in peer) for other in options.get("peers", ())):
            raise cursor.reject("this peer has a different IP version than the previous peers: ignored", "use one IP version")
        options["peers"] = (*options.get("peers", ()), peer)
    # The legacy syntax is positional: INTERFACE INSTANCE [ID].
    elif "instance" not in options:
        options["instance"] = word
    else:
        cursor.position -= 1  # read the word again, as a number
        options["sync_id"] = cursor.integer(0, 255, "a sync id", lenient=False)


def _group(cursor: Cursor) -> str:
    address = cursor.as_address(cursor.word("a multicast address"), "a multicast address")
    if not is_multicast(address):
        raise cursor.reject(f"'{address}' is not a multicast address", "use a group such as 224.0.0.81 or ff02::81")
    return address


def _peer(cursor: Cursor) -> str:
    address = cursor.as_address(cursor.word("an address"), "an address")
    if is_multicast(address):
        raise cursor.reject(f"peer '{address}' is a multicast address", f"write group {address}")
    return address


SYNC_DAEMON: Final = Keyword(
    "lvs_sync_daemon",
    Argument(_sync_daemon, "[INTERFACE] [inst INSTANCE] [id N] [maxlen N] [port N] [ttl N] [group ADDRESS | peer ADDRESS …]"),
    "synchronise connections with other nodes over this interface, so that they survive a failover; `inst`: VRRP "
    "instance whose master sends them, and whose interface is the default (Relevo only); `id`: sync ID; `maxlen`, `port`, "
    "`ttl`: size, UDP port and TTL of the messages; `group`, `peer`: multicast or unicast destination",
    repeat=Repeat.FIRST,
    role=Role.INTERFACE,
)
SYNC_KEY: Final = Keyword(
    "lvs_sync_key",
    secret_file("key"),
    "file with the shared key that authenticates connection sync between Relevo nodes",
)

# -- timeouts, sysctls and tables ------------------------------------------------------------------------------------

_MAX_TIMEOUT_S: Final = 31 * 86_400
_TIMEOUTS: Final = {"tcp": "tcp_s", "tcpfin": "tcp_fin_s", "udp": "udp_s"}


def _timeouts(cursor: Cursor) -> PlaneTimeouts:
    """Read pairs of a name and a timeout. An invalid pair is ignored, and 0 leaves a timeout unchanged."""
    timeouts = {}
    cursor.expect_more("tcp, tcpfin or udp and a timeout")
    while cursor.has_more():
        try:
            field = _TIMEOUTS[cursor.choice(_TIMEOUTS, "a timeout name")]
            timeouts[field] = cursor.integer(0, _MAX_TIMEOUT_S, "a timeout in seconds (up to 31 days)", lenient=False)
        except Rejected:
            continue
    return PlaneTimeouts(**timeouts)


def _merge_timeouts(previous: PlaneTimeouts, later: PlaneTimeouts, cursor: Cursor) -> PlaneTimeouts:
    """Merge two lines. A timeout that the later line omits keeps its earlier value."""
    pairs = zip(msgspec.structs.astuple(later), msgspec.structs.astuple(previous), strict=True)
    return PlaneTimeouts(*(new or old for new, old in pairs))


def _format_timeouts(timeouts: PlaneTimeouts) -> str:
    pairs = zip(_TIMEOUTS, msgspec.structs.astuple(timeouts), strict=True)
    return " ".join(f"{word} {seconds}" for word, seconds in pairs if seconds)


def _sysctls(cursor: Cursor) -> tuple[Sysctl, ...]:
    usable: dict[str, Sysctl] = {}
    for line in cursor.statement.block or []:
        numbers = tuple(int(word) for word in line.args if is_decimal(word, MAX_UINT))
        # Any invalid word invalidates the line.
        sysctl = Sysctl(str(line.keyword), numbers if len(numbers) == len(line.args) else ())
        error = sysctls.validate_sysctl(sysctl)
        if error is None:
            usable[sysctl.name] = sysctl
        else:
            message, hint = error
            cursor.diagnostics.add(Severity.ERROR, line.position(0), f"{message}: ignored", hint, "lvs_sysctls")
    return tuple(usable.values())


def _merge_sysctls(previous: tuple[Sysctl, ...], later: tuple[Sysctl, ...], cursor: Cursor) -> tuple[Sysctl, ...]:
    """Merge two blocks. A sysctl that the later block omits keeps its earlier value."""
    return tuple({sysctl.name: sysctl for sysctl in (*previous, *later)}.values())


def _flush_on_stop(cursor: Cursor) -> bool:
    """Return whether other programs' services are flushed too. ``VS`` means only Relevo's own, which are always removed."""
    if not cursor.has_more():
        return True
    cursor.choice(("VS",), "VS")
    return False


def _prime(cursor: Cursor) -> int:
    # Maglev steps through the table with a stride that depends on the server. It reaches every slot if the size is prime.
    value = cursor.integer(251, 1_000_003, "a prime number")
    if any(value % divisor == 0 for divisor in range(2, isqrt(value) + 1)):
        raise cursor.reject(f"{value} is not a prime number", "use a prime such as 251, 4093, 65537 or 131071")
    return value


def _connection_log(cursor: Cursor) -> ConnectionLog:
    destination = cursor.word("journal or a file")
    if destination != "journal" and not destination.startswith("/"):
        raise cursor.reject(f"'{destination}' is not a log destination", "write journal, or the absolute path of a file")
    return ConnectionLog(destination, cursor.choice(("text", "json"), "a log format") if cursor.has_more() else "text")


PLANE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("data_plane", choice(("auto", "ipvs", "ebpf", "proxy", "memory"), "a data plane", any_case=True), "data plane that forwards the traffic; `ipvs`: the kernel's IPVS; `ebpf`: Relevo's eBPF programs; `proxy`: a user-space proxy; `memory`: forwards nothing, for tests; `auto`: chosen from the host's capabilities and the configuration", target="plane"),
    SYNC_DAEMON,
    SYNC_KEY,
    Keyword(
        "lvs_timeouts", Argument(_timeouts, "[tcp N] [tcpfin N] [udp N]", "s", f"0..{_MAX_TIMEOUT_S}", format=_format_timeouts),
        "idle timeouts of connections; `tcp`: established TCP; `tcpfin`: TCP after a FIN; `udp`: UDP flows; 0 leaves a "
        "timeout unchanged", merge=_merge_timeouts,
        default_text=f"the data plane's timeouts, {_format_timeouts(KERNEL_TIMEOUTS)} with IPVS",
    ),
    Keyword("lvs_sysctls", Argument(_sysctls, "{ NAME N … }", takes_block=True), "IPVS sysctls to set, named without the prefix net.ipv4.vs", merge=_merge_sysctls),
    Keyword("lvs_flush", flag(), "at startup, also remove other programs' services from the kernel's IPVS table"),
    Keyword("lvs_flush_on_stop", Argument(_flush_on_stop, "[VS]"), "at shutdown, also remove other programs' services from the IPVS table; `VS`: remove only Relevo's own"),
    old_spelling("lvs_flush_onstop", Argument(_flush_on_stop, "[VS]"), of="lvs_flush_on_stop", renamed_in="2.2.0"),
    Keyword("connection_table_size", integer(1024, 1 << 24, "a number of connections"), "number of connections for which the connection table of the ebpf data plane grows; it then has twice as many slots"),
    Keyword("ebpf_hooks", choice(("auto", "tc", "xdp"), "a hook mode", any_case=True), "attachment points of the ebpf data plane; `auto`: TC, and XDP where the driver supports it; `tc`: TC only; `xdp`: XDP also on software interfaces such as veth"),
    Keyword("mh_table_size", Argument(_prime, "N", "", "251..1000003, a prime"), "number of slots in the Maglev table (`lb_algo mh`) of the ebpf data plane"),
    Keyword("connection_log", Argument(_connection_log, "journal|PATH [text|json]"), "log one line for each connection when it ends, to the daemon's log (`journal`) or to a file, as text (the default) or JSON; requires the proxy or ebpf data plane"),
    Keyword("deny_file", absolute_path("the file"), "deny list: file of addresses and prefixes, one per line, whose packets to virtual servers are dropped; re-read on reload"),
    Keyword("allow_file", absolute_path("the file"), "allow list: file of addresses and prefixes, one per line, that SYN flood protection always accepts; the longest matching prefix of the allow and deny lists wins"),
)  # fmt: skip
