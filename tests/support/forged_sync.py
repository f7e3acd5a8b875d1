"""Connection sync entries that no director has sent."""

from __future__ import annotations

from ipaddress import ip_address

from relevo.planes.ebpf.layout import TcpState
from relevo.wire.sync import ipvs_sync
from tests.netns.example_cluster import WEB

SYNC_ID = 51
"""The virtual router ID of the example."""


def forged_entry(client: bytes, port: int) -> bytes:
    """Encode a sync entry for a nonexistent client, with the maximum lifetime."""
    virtual, server = (ip_address(each).packed for each in (WEB.address, "192.168.6.4"))
    return ipvs_sync.encode(
        ipvs_sync.Entry(
            protocol=6,
            client=client,
            client_port=port,
            virtual=virtual,
            virtual_port=80,
            server=server,
            server_port=80,
            state=TcpState.ESTABLISHED,
            seconds=ipvs_sync.MAX_SECONDS,
        )
    )
