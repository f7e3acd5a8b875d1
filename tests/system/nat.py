"""An installed node that forwards to one real server with NAT, and the assertions that it serves and fails over."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.support.waiting import wait_until
from tests.system.client import Connection, request
from tests.system.network import GATEWAY, NAT_SERVERS, VIP, GuideNetwork

LIMIT_S: Final = 90.0
SYNCED_EBPF: Final = "data_plane ebpf\nlvs_sync_daemon eth1 VI_1"

Relevo = Callable[[str], str]
"""Runs ``relevo`` with the given arguments on one node, and returns the output."""


def configuration(node: int, global_defs: str = SYNCED_EBPF, instance: str = "") -> str:
    """Return the configuration of a node. Node 1 has the higher priority."""
    return f"""
global_defs {{
    {global_defs}
}}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id 51
    priority {200 - 50 * node}
    {instance}
    virtual_ipaddress {{
        {VIP}/24
        {GATEWAY}/24 dev eth1
    }}
}}
virtual_server {VIP} 80 {{
    protocol TCP
    lb_algo rr
    lb_kind NAT
    delay_loop 1
    real_server {NAT_SERVERS[0]} 80 {{
        TCP_CHECK {{
            connect_timeout 1
        }}
    }}
}}
"""


LONE_NODE: Final = configuration(1, "lvs_id BOOTED", "version 3\nadvert_int 0.1")
"""This file causes a warning, and leaves the choice of the data plane to the node."""


def wait_for_state(relevo: Relevo, state: str, limit_s: float = LIMIT_S) -> None:
    """Wait until a node has a VRRP state, and its real server is up."""

    def is_ready() -> bool:
        status = relevo("status")
        return f"VI_1: {state}" in status and " UP " in status

    wait_until(is_ready, limit_s, lambda: f"a node is {state}\n{relevo('status')}")


def assert_failover(
    network: GuideNetwork, master: Relevo, backup: Relevo, stop_master: Callable[[], object], *, synced: bool = True
) -> None:
    """Assert that the VIP is served before and after the master stops. With ``synced``, an open connection must survive."""
    wait_for_state(master, "MASTER")
    wait_for_state(backup, "BACKUP")
    connection = Connection(network)
    connection.echo()

    def is_synced() -> bool:
        connection.echo()
        return connection.is_listed_in(backup("connections"))

    if synced:
        wait_until(is_synced, LIMIT_S, "the backup has the connection")
    stop_master()
    wait_for_state(backup, "MASTER")
    request(network)
    if synced:
        connection.echo()
