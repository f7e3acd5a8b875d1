"""keepalived keywords that are parsed and validated but have no effect, because they are unnecessary or their function is missing.

::

    vrrp_rx_bufs_multiplier 10

An unnecessary keyword gets a note with the reason, and needs a test in ``tests/interop/test_unnecessary_keywords.py`` that shows
the same result without it. A missing function gets a warning. An implemented keyword moves to the package of its feature.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, boolean, entries, flag, integer, text
from relevo.config.language.registry import Keyword, SupportLevel


def _rest(cursor: Cursor) -> tuple[str, ...]:
    return tuple(map(str, cursor.rest()))


def _one_or_more_words(cursor: Cursor) -> tuple[str, ...]:
    return (cursor.word("a value"), *_rest(cursor))


def _lines(cursor: Cursor) -> tuple[str, ...]:
    return tuple(" ".join(_rest(line)) for line in entries(cursor))


WORDS: Final = Argument(_rest, "[WORD …]")
ONE_OR_MORE_WORDS: Final = Argument(_one_or_more_words, "WORD …")
LINES: Final = Argument(_lines, "{ … }", takes_block=True)
BUFFER: Final = integer(1, 2**31 - 1, "a size", "bytes")
PASS_CONFIG_TEST: Final = ("linkbeat_use_polling", "linkbeat_interfaces", "max_auto_priority", "min_auto_priority_delay")
"""Missing keywords that many files have without depending on them. Their warnings fail neither ``keepalived -t`` nor a reload."""


def no_effect(name: str, argument: Argument[Any], help_text: str, reason: str) -> Keyword[Any]:
    """Declare a keyword that Relevo does not need; ``reason`` explains why."""
    return Keyword(name, argument, help_text, support=SupportLevel.NO_EFFECT, reason=reason)


def not_implemented(
    name: str, argument: Argument[Any], help_text: str, reason: str, *, conditional: bool = False
) -> Keyword[Any]:
    """Declare a keyword whose function is missing; ``reason`` describes the behaviour without it."""
    support = SupportLevel.NOT_IMPLEMENTED
    return Keyword(name, argument, help_text, support=support, reason=reason, conditional=conditional)


# -- global_defs -----------------------------------------------------------------------------------------------------

_BUFFERS: Final = "if kernel events are lost, the kernel's state is read again"
_FIREWALL: Final = "no_accept is implemented with Relevo's own nftables rules"
_BFD_LIMIT: Final = "BFD runs in the VRRP process, which has no CPU time limit unless vrrp_rlimit_rttime sets one"
_RX_BUFFERS: Final = "each VRRP socket has room for the simultaneous adverts of a thousand routers"

BUFFERS: Final = tuple(
    no_effect(f"{name}{force}", boolean() if force else BUFFER, f"{effect} {socket}", _BUFFERS)
    for name, socket in (
        ("vrrp_netlink_cmd_rcv_bufs", "the VRRP process's netlink command socket"),
        ("vrrp_netlink_monitor_rcv_bufs", "the VRRP process's netlink monitor socket"),
        ("lvs_netlink_cmd_rcv_bufs", "the checker process's netlink command socket"),
        ("lvs_netlink_monitor_rcv_bufs", "the checker process's netlink monitor socket"),
        ("process_monitor_rcv_bufs", "the socket that monitors tracked processes"),
    )
    for force, effect in (("", "receive buffer size of"), ("_force", "lets the receive buffer exceed net.core.rmem_max for"))
)  # fmt: skip
IPTABLES: Final = not_implemented(
    "vrrp_iptables", WORDS, "iptables chains to which the rules for `no_accept` are appended",
    "no_accept and strict mode use a separate nftables table, so ACCEPT rules in iptables chains make no exceptions", conditional=True,
)  # fmt: skip
FIREWALL: Final = (
    IPTABLES,
    no_effect("vrrp_ipsets", WORDS, "names of the ipsets that hold the VIPs blocked by no_accept", _FIREWALL),
    no_effect("nftables_ifindex", flag(), "matches interfaces by index instead of by name in nftables rules", _FIREWALL),
)  # fmt: skip
GLOBALS: Final[tuple[Keyword[Any], ...]] = (
    *BUFFERS,
    *FIREWALL,
    no_effect("bfd_rlimit_rttime", integer(1, 2**32 - 1, "a time"), "CPU time limit of the BFD process", _BFD_LIMIT),
    no_effect("bfd_rlimit_rtime", integer(1, 2**32 - 1, "a time"), "CPU time limit of the BFD process (deprecated spelling of bfd_rlimit_rttime)", _BFD_LIMIT),
    no_effect("tmp_config_directory", text("a directory"), "directory for the temporary copy of the configuration that the processes share", "the configuration is kept in memory"),
    no_effect("vrrp_rx_bufs_policy", ONE_OR_MORE_WORDS, "how the receive buffer size of VRRP sockets is calculated", _RX_BUFFERS),
    no_effect("vrrp_rx_bufs_multiplier", integer(1, 2**31 - 1, "a factor"), "multiplier for the receive buffer size of VRRP sockets", _RX_BUFFERS),
)  # fmt: skip

# -- outside any block -----------------------------------------------------------------------------------------------

_LINKBEAT: Final = "links are not polled, so a driver that does not report carrier changes needs a vrrp_script"
ROOT_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    not_implemented("linkbeat_use_polling", flag(), "polls the link state of interfaces instead of using netlink events", _LINKBEAT),
    not_implemented("linkbeat_interfaces", LINES, "interfaces whose link state is polled", _LINKBEAT),
    no_effect("namespace_with_ipsets", flag(), "allows the use of ipsets in a network namespace", _FIREWALL),
    not_implemented("net_namespace_ipvs", WORDS, "network namespace for the IPVS virtual servers", "virtual servers are created in the daemon's namespace (net_namespace)"),
)  # fmt: skip


# -- vrrp_instance and vrrp_sync_group -------------------------------------------------------------------------------

INSTANCE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    no_effect("debug", WORDS, "debug level of the instance", "keepalived ignores it too"),
    no_effect("kernel_rx_buf_size", BUFFER, "receive buffer size of the instance's VRRP socket", _RX_BUFFERS),
    not_implemented(
        "linkbeat_use_polling",
        flag(),
        "polls the link state of the instance's interface instead of using netlink events",
        _LINKBEAT,
    ),
)

# -- virtual_server and real_server ----------------------------------------------------------------------------------

SERVICE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    no_effect("hashed", flag(), "undocumented keepalived flag for the IPVS service", "it has no effect in keepalived either"),
)
