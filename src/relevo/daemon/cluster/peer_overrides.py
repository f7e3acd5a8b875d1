"""Obtains the overrides that ``relevo server --all-nodes`` has set while this node was down, or before its restart.

Each peer is read once in a run of the daemon, at its first hello. A difference that remains is a problem (``directors_differ``).
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from relevo.daemon.balancer.find_component import balancer_of
from relevo.daemon.component import Component, Daemon
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.daemon.vrrp.ipc_messages import PeerAvailable
from relevo.errors import ControlError
from relevo.fsm.reporting import Incident
from relevo.model.cluster_commands import AgedOverride, ReadOverrides
from relevo.model.problem_kinds import IncidentKind

TRANSFER_TIMEOUT_S: Final = 60.0
"""Limit for all pages of one peer. A page has about eight overrides, and takes one round trip."""


class PeerOverrides(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._requested: set[str] = set()  # the peers that have been read, or are being read

    def receive(self, event: object) -> None:
        if (
            isinstance(event, PeerAvailable)
            and event.address not in self._requested
            and self.daemon.configuration.virtual_servers
        ):
            self._requested.add(event.address)
            self.daemon.start_task(self._obtain(event.address), "overrides of a peer")

    async def _obtain(self, address: str) -> None:
        try:
            async with asyncio.timeout(TRANSFER_TIMEOUT_S):
                await self._adopt_pages(address)
        except (ControlError, TimeoutError) as error:
            self._requested.discard(address)  # it is read again when it returns
            text = f"cannot obtain the server overrides from peer {address}: {str(error) or 'the transfer timed out'}"
            if not self.daemon.stopping:
                self.report(Incident(text, kind=IncidentKind.CONTINUED))

    async def _adopt_pages(self, address: str) -> None:
        """Apply each page immediately: the ages in it are correct only at its arrival."""
        request = ReadOverrides()
        while page := await self._read_page(address, request):
            balancer_of(self.daemon).overrides.adopt(page, self.daemon.configuration, f"peer {address}")
            last = page[-1].override
            request = ReadOverrides((last.service, last.server))

    async def _read_page(self, address: str, request: ReadOverrides) -> tuple[AgedOverride, ...]:
        (peer,) = await self.daemon.find(VrrpComponent).send_to_peers(request, time.monotonic(), (address,))
        if peer.outcome.error:
            raise ControlError(peer.outcome.error)
        return peer.outcome.overrides
