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
        """Use a half-open probe on ports whose servers would ban this node, and with it all clients that share its address."""
        return _UNSEEN if self.check.connect.port in BANNING and not self.check.proxy_protocol else self.plain
