"""Settings of IPVS (``net.ipv4.vs``): names and ranges.

Example: sync a connection at its third packet, and then every 50 packets.

    global_defs {
        lvs_sysctls {
            sync_threshold 3 50
        }
    }
"""

from typing import Final

import msgspec


class Sysctl(msgspec.Struct, frozen=True, order=True):
    """One setting; ``name`` is its name in ``net.ipv4.vs``."""

    name: str
    values: tuple[int, ...]

    def __str__(self) -> str:
        return " ".join((self.name, *map(str, self.values)))


EXPIRE_QUIESCENT: Final = Sysctl("expire_quiescent_template", (1,))
"""A server with weight 0 receives no new connections, even from persistent clients. The default, except on ``ipvs``."""
EXPIRE_NODEST_CONN: Final = Sysctl("expire_nodest_conn", (1,))
"""With this sysctl the connections of a removed server are reset immediately, whatever the reason for its removal."""
KEEP_NODEST_CONN: Final = Sysctl("expire_nodest_conn", (0,))
"""If this is configured, the UDP flows of a removed server on ``ipvs`` wait for its return, as with keepalived."""

RANGES: Final = {
    "backup_only": (0, 1),
    "cache_bypass": (0, 1),
    "conn_reuse_mode": (0, 3),
    "conntrack": (0, 1),
    "drop_entry": (0, 3),
    "drop_packet": (0, 3),
    "expire_nodest_conn": (0, 1),
    "expire_quiescent_template": (0, 1),
    "ignore_tunneled": (0, 1),
    "nat_icmp_send": (0, 1),
    "pmtu_disc": (0, 1),
    "schedule_icmp": (0, 1),
    "secure_tcp": (0, 3),
    "sloppy_sctp": (0, 1),
    "sloppy_tcp": (0, 1),
    "snat_reroute": (0, 1),
    "sync_persist_mode": (0, 1),
    "sync_ports": (1, 64),
    "sync_qlen_max": (1, 1 << 20),
    "sync_refresh_period": (0, 3600),
    "sync_retries": (0, 3),
    "sync_sock_size": (0, 1 << 24),
    "sync_threshold": (0, 65_535),
    "sync_version": (0, 1),
}
"""Lowest and highest value of each setting. ``sync_threshold`` takes two numbers: threshold and period."""


def validate_sysctl(sysctl: Sysctl) -> tuple[str, str] | None:
    """Return an error message and a hint if a setting is invalid, or else ``None``."""
    name, values = sysctl.name, sysctl.values
    if name not in RANGES:
        return f"unknown IPVS setting '{name}'", f"valid settings: {' '.join(RANGES)}"
    minimum, maximum = RANGES[name]
    in_range = all(minimum <= value <= maximum for value in values)
    if name == "sync_threshold":
        hint = "example: sync_threshold 3 50"
        if len(values) != 2 or not in_range:
            return f"invalid {name}: expected two numbers from {minimum} to {maximum}", hint
        threshold, period = values
        if 0 < period <= threshold:  # IPVS sends the packets whose number, modulo the period, is the threshold
            return f"invalid {name}: the threshold must be less than the period, or no connections are synced", hint
    elif len(values) != 1 or not in_range:
        return f"invalid {name}: expected a number from {minimum} to {maximum}", f"example: {name} {minimum}"
    if name == "sync_ports" and values[0].bit_count() != 1:
        return "invalid sync_ports: expected a power of two", "use 1, 2, 4, … 64"
    return None
