"""TCP_CHECK: the server accepts a connection."""

from __future__ import annotations

from relevo.model import TcpCheck
from relevo.model.checks import BANNING
from relevo.probes.probe_protocol import Exchange, Opening, exchange_for

_UNSEEN = Opening(unseen=True)


@exchange_for(TcpCheck)
class TcpExchange(Exchange[TcpCheck]):
    """Passes when the connection is open."""

    @property
    def opening(self) -> Opening:
        """Hide the check from a server that would ban this node for it, and so all clients that come from this node's address."""
        return _UNSEEN if self.check.connect.port in BANNING and not self.check.proxy_protocol else self.plain
