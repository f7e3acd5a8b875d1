"""keepalived keywords that are parsed and validated but have no effect, because they are unnecessary or not implemented.

::

    linkbeat_use_polling
    track_group office {
        group {
            VI_1
        }
    }

Each use gets a diagnostic with the reason. When a keyword is implemented, it moves to the package of its feature.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, boolean, entries, flag, integer, text
from relevo.config.language.evaluate import in_braces, read_name
from relevo.config.language.registry import Block, Keyword, SupportLevel


def _rest(cursor: Cursor) -> tuple[str, ...]:
    return tuple(map(str, cursor.rest()))


def _one_or_more_words(cursor: Cursor) -> tuple[str, ...]:
    return (cursor.word("a value"), *map(str, cursor.rest()))


def _lines(cursor: Cursor) -> tuple[str, ...]:
    return tuple(" ".join(map(str, line.rest())) for line in entries(cursor))


WORDS: Final = Argument(_rest, "[WORD …]")
ONE_OR_MORE_WORDS: Final = Argument(_one_or_more_words, "WORD …")
LINES: Final = Argument(_lines, "{ … }", takes_block=True)
BUFFER: Final = integer(1, 2**31 - 1, "a size", "bytes")


def no_effect(name: str, argument: Argument[Any], help_text: str, why: str) -> Keyword[Any]:
    """Declare a keyword that Relevo does not need; ``why`` gives the reason."""
    return Keyword(name, argument, help_text, support=SupportLevel.NO_EFFECT, reason=why)


def not_implemented(name: str, argument: Argument[Any], help_text: str, why: str = "") -> Keyword[Any]:
    """Declare a keyword that is not implemented yet; ``why`` describes the behaviour without it."""
    return Keyword(name, argument, help_text, support=SupportLevel.NOT_IMPLEMENTED, reason=why)


# -- global_defs -----------------------------------------------------------------------------------------------------

_BUFFERS: Final = "if kernel events are lost, the kernel's state is read again"
_FIREWALL: Final = "no_accept is implemented with Relevo's own nftables rules"
_BFD: Final = "BFD runs in the VRRP process, so the settings of that process apply"
_TABLES: Final = "routing table names are read from the standard iproute2 directories"
_RX_BUFFERS: Final = "the VRRP process reads each socket as soon as packets arrive"
_NO_MARKS: Final = "each address of a group is a separate service, so no firewall marks are needed"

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
FIREWALL: Final = (
    no_effect("vrrp_iptables", WORDS, "names of the iptables chains that block traffic to VIPs under no_accept", _FIREWALL),
    no_effect("vrrp_ipsets", WORDS, "names of the ipsets that hold the VIPs blocked by no_accept", _FIREWALL),
    no_effect("nftables_ifindex", flag(), "matches interfaces by index instead of by name in nftables rules", _FIREWALL),
    no_effect("nftables_ipvs", WORDS, "uses nftables to set a firewall mark for each virtual server group", _NO_MARKS),
    no_effect(
        "nftables_ipvs_priority",
        integer(-(2**31), 2**31 - 1, "a priority"),
        "priority of the nftables chains that mark virtual server groups",
        _NO_MARKS,
    ),
    no_effect(
        "nftables_ipvs_start_fwmark",
        integer(1, 2**32 - 1, "a mark"),
        "first firewall mark that is assigned to virtual server groups",
        _NO_MARKS,
    ),
)
BFD_PROCESS: Final = (
    no_effect("bfd_cpu_affinity", ONE_OR_MORE_WORDS, "CPUs on which the BFD process may run", _BFD),
    no_effect("bfd_no_swap", flag(), "locks the memory of the BFD process, so that it is not swapped out", _BFD),
    no_effect("bfd_priority", integer(-20, 19, "a nice value"), "nice value of the BFD process", _BFD),
    no_effect("bfd_process_name", text("a name"), "name of the BFD process", _BFD),
    no_effect("bfd_rlimit_rttime", integer(1, 2**32 - 1, "a time"), "CPU time limit of the BFD process", _BFD),
    no_effect(
        "bfd_rlimit_rtime",
        integer(1, 2**32 - 1, "a time"),
        "CPU time limit of the BFD process (deprecated spelling of bfd_rlimit_rttime)",
        _BFD,
    ),
    no_effect("bfd_rt_priority", integer(1, 99, "a real-time priority"), "real-time priority of the BFD process", _BFD),
)
GLOBALS: Final[tuple[Keyword[Any], ...]] = (
    *BUFFERS,
    *FIREWALL,
    *BFD_PROCESS,
    no_effect("config_save_dir", text("a directory"), "directory in which the configuration is saved at each reload, for debugging", "every error and warning of a reload is logged"),
    no_effect("tmp_config_directory", text("a directory"), "directory for the temporary copy of the configuration that the processes share", "the configuration is kept in memory"),
    no_effect("use_symlink_paths", boolean(), "runs scripts by their configured path, without resolving symlinks", "scripts always run by their configured path"),
    no_effect("vrrp_rx_bufs_policy", ONE_OR_MORE_WORDS, "how the receive buffer size of VRRP sockets is calculated", _RX_BUFFERS),
    no_effect("vrrp_rx_bufs_multiplier", integer(1, 2**31 - 1, "a factor"), "multiplier for the receive buffer size of VRRP sockets", _RX_BUFFERS),
    no_effect("reload_check_config", WORDS, "validates the configuration before a reload", "a reload always rejects an invalid file and keeps the running configuration"),
    no_effect("iproute_etc_dir", text("a directory"), "directory with the local iproute2 name files, such as rt_tables", _TABLES),
    no_effect("iproute_usr_dir", text("a directory"), "directory with the distribution's iproute2 name files, such as rt_tables", _TABLES),
    no_effect("include_check", WORDS, "selects which include failures are fatal", "every failed include is reported"),
)  # fmt: skip

# -- outside any block -----------------------------------------------------------------------------------------------


_TRACK_GROUP: Final = Block(
    "track_group",
    (Keyword("group", LINES, "VRRP instances whose master state controls the restoring of the group's static addresses"),),
    header=read_name,
    syntax="NAME",
)

_LINKBEAT: Final = "the kernel reports link state changes, so polling is not needed"
ROOT_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    no_effect("linkbeat_use_polling", flag(), "polls the link state of interfaces instead of using netlink events", _LINKBEAT),
    no_effect("linkbeat_interfaces", LINES, "interfaces whose link state is polled", _LINKBEAT),
    no_effect("namespace_with_ipsets", flag(), "allows the use of ipsets in a network namespace", _FIREWALL),
    no_effect("track_group", in_braces(_TRACK_GROUP), "VRRP instances that track static addresses, routes and rules", "static addresses, routes and rules are restored immediately if another program removes them"),
    not_implemented("net_namespace_ipvs", WORDS, "network namespace for the IPVS virtual servers", "virtual servers are created in the daemon's namespace (net_namespace)"),
)  # fmt: skip


# -- vrrp_instance and vrrp_sync_group -------------------------------------------------------------------------------

INSTANCE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    no_effect("debug", WORDS, "debug level of the instance", "keepalived ignores it too"),
    no_effect("kernel_rx_buf_size", BUFFER, "receive buffer size of the instance's VRRP socket", _RX_BUFFERS),
    no_effect(
        "linkbeat_use_polling",
        flag(),
        "polls the link state of the instance's interface instead of using netlink events",
        _LINKBEAT,
    ),
)

# -- virtual_server and real_server ----------------------------------------------------------------------------------

SERVICE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    no_effect("hashed", flag(), "undocumented keepalived flag for the IPVS service", "it has no effect in keepalived either"),
    no_effect(
        "persistence_engine",
        text("a name"),
        "IPVS persistence engine, such as sip for persistence by SIP Call-ID",
        "persistence is always based on the client address",
    ),
)
