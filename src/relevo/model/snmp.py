"""The SNMP subagent: the MIBs that it serves, and the address of the master agent.

Example: serve keepalived's MIB through the host's snmpd, and send traps.

    global_defs {
        enable_snmp_vrrp
        enable_snmp_checker
        enable_traps
    }

KEEPALIVED-MIB also reports settings at the level where they were written, whereas the rest of the model has only the result of
inheritance. ``Snmp`` keeps those settings, so they use memory only on a node that has SNMP.
"""

import msgspec

from relevo.model.endpoint import Endpoint
from relevo.model.trackers import Tracked


class ServerSettings(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The settings of a ``virtual_server`` or ``real_server`` block that its checks inherit; 0 means that one is not set."""

    name: str
    """The name of the virtual server. For a real server, its endpoint follows after a space, or ``*`` for discovered servers."""
    port: int = 0
    """The port that is written for a real server whose packets keep their port: one with DR or TUN in a group."""
    snmp_name: str = ""
    virtualhost: str = ""
    alpha: bool = False
    inhibit_on_failure: bool = False
    weight: int = 1
    retry: int = 0
    delay_before_retry_s: float = 0.0
    warmup_s: float = 0.0
    delay_loop_s: float = 0.0
    connect_timeout_s: float = 0.0


class TrackLists(msgspec.Struct, frozen=True):
    """The trackers that the ``track_…`` lists of one ``vrrp_instance`` or ``vrrp_sync_group`` block name."""

    name: str
    tracked: tuple[Tracked, ...] = ()
    tracking_weight: bool = False


class GroupLine(msgspec.Struct, frozen=True):
    """A line of a ``virtual_server_group``: a firewall mark, or the addresses from ``first`` to ``last_address``."""

    group: str
    mark: int
    first: Endpoint
    last_address: str


class Snmp(msgspec.Struct, frozen=True, kw_only=True):
    """The SNMP keywords of ``global_defs``. At least one of the four MIBs is enabled."""

    vrrp_mib: bool = False
    checker_mib: bool = False
    rfc2787_mib: bool = False
    rfc6527_mib: bool = False
    traps: bool = False
    socket: str = "unix:/var/agentx/master"
    vs_stats_interval_s: float = 5.0
    rs_stats_interval_s: float | None = None
    """``None`` means ``vs_stats_interval_s``."""

    # The settings that only the MIB needs. ``None`` means that a keyword is not set.
    smtp_alert: bool | None = None
    smtp_alert_vrrp: bool | None = None
    smtp_alert_checker: bool | None = None
    dynamic_interfaces: bool = False
    checksum_as_v2: bool = False
    """``v3_checksum_as_v2`` in ``global_defs``."""
    flushes_own_services: bool = False
    """``lvs_flush_on_stop VS``."""
    default_weights: tuple[Tracked, ...] = ()
    """The ``weight`` in the declaration of each tracker."""
    instances: tuple[TrackLists, ...] = ()
    sync_groups: tuple[TrackLists, ...] = ()
    group_lines: tuple[GroupLine, ...] = ()
    servers: tuple[ServerSettings, ...] = ()
    """Every virtual server, and the real servers that override one of its settings."""
