"""TCP_CHECK: the server accepts a connection."""

from __future__ import annotations

from relevo.model import TcpCheck
from relevo.model.checks import BANNING_PORTS
from relevo.probes.probe_protocol import Exchange, SocketOptions, exchange_for

_HALF_OPEN = SocketOptions(half_open=True)


@exchange_for(TcpCheck)
class TcpExchange(Exchange[TcpCheck]):
    """Passes when the connection is open."""

    @property
    def socket_options(self) -> SocketOptions:
        """Use a half-open probe on ports whose servers would ban this node, and with it all clients that share its address."""
        return _HALF_OPEN if self.check.connect.port in BANNING_PORTS and not self.check.proxy_protocol else self.default_options
