"""Two nodes with FULLNAT and authenticated sync, whose VIP is also the source address, and both ends of their sessions."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from relevo.api import schema
from tests.support.daemon import LIMIT_S
from tests.support.site import Node, Session, Site
from tests.support.waiting import wait_until

PORT: Final = 5432


class FullnatSite(Site):
    def __init__(self, directory: Path, version: int, *, has_vip_source: bool = True, settings: str = "") -> None:
        """``settings`` are further lines for ``global_defs``."""
        super().__init__(directory, subnet="10.74.0.0/24" if version == 4 else "fd00:74::/64", forwarding=True)
        self.callback(self.stop_nodes)
        self._source_line = "laddr_group_name vip" if has_vip_source else ""
        self._settings = settings
        self._listener = self.listen(self.add_lan_host("server", 11), PORT)
        self._session_count = 0

    def start(self, *nodes: Node) -> None:
        for node in nodes:
            node.file.write_text(self._configuration(150 if node is self.nodes[0] else 100))
            node.start()
            node.wait_for_servers(1)

    def _configuration(self, priority: int) -> str:
        return f"""
            global_defs {{
                lvs_sync_daemon eth0 V
                lvs_sync_key file:{self.key}
                {self._settings}
            }}
            vrrp_instance V {{
                interface eth0
                virtual_router_id 74
                priority {priority}
                preempt_when_synced
                virtual_ipaddress {{
                    {self.vip}/{self.subnet.prefixlen}
                }}
            }}
            local_address_group vip {{
                {self.vip}
            }}
            virtual_server {self.vip} {PORT} {{
                protocol TCP
                lb_kind FULLNAT
                {self._source_line}
                real_server {self.address(11)} {PORT} {{
                }}
            }}
        """

    def wait_for_master(self, master: Node) -> None:
        """Wait until this node is master, and its peer is in sync."""
        master.wait_for_state("MASTER")
        self.peer_of(master).wait_for_state("BACKUP")
        self.peer_of(master).wait_for_sync()

    def fail_over(self, *, back: bool = False) -> None:
        first, second = self.nodes
        first.request(schema.Failover("V", back=back))
        self.wait_for_master(first if back else second)

    def disconnect(self, node: Node) -> None:
        """Disconnect a node as soon as its peer has all sessions."""
        peer, listing = self.peer_of(node), schema.Connections(limit=1000)
        wait_until(lambda: len(peer.request(listing).connections) == self._session_count, LIMIT_S, "the peer has all sessions")
        node.host.ip("link set eth0 down")
        peer.wait_for_state("MASTER")

    def open_sessions(self) -> list[Session]:
        """Open two sessions without any data. The client sends first in one, and the server in the other."""
        self._session_count += 2
        client, server = self.open_session(PORT, self._listener)
        return [Session(server, client), self.open_session(PORT, self._listener)]
