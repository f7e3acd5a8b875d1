"""Fails a ``UDP_CHECK`` whose ICMP error the traffic of clients has used up.

Without ``require_reply``, that check passes if no error arrives. A host limits its errors for each destination, by default to one
per second. With source NAT the clients have the address of the check, so their datagrams get all errors. The data planes report
"port unreachable" only for such datagrams: an error for a client's own address may come from a ban of that client.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from relevo.fsm.check import Result
from relevo.model import Check, Endpoint, Protocol
from relevo.model.checks import UdpCheck
from relevo.model.server_states import Failure
from relevo.model.service_table import ServerKey
from relevo.node.balancer.inputs import CheckKey
from relevo.node.balancer.service_pools import Services

VALID_S: Final = 3.0
"""How long a report counts. The errors and the reports are each limited to one per second, so reports can be 2 s apart."""


class ClosedPorts:
    """Corrects a result before it is recorded, so a replay needs none of this state."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._valid_until: dict[Endpoint, float] = {}

    def record(self, servers: Iterable[ServerKey], now: float) -> None:
        """Record the reports of a data plane, for the ports that such a check tests."""
        self._valid_until = {port: until for port, until in self._valid_until.items() if now < until}
        for key, endpoint in servers:
            pool = self._services.pool_of(key)
            if key.protocol is not Protocol.UDP or key.mark or pool is None or not pool.service.passive_check:
                continue
            if any(_silent_port(runner.check) == endpoint for runner in self._services.checks_of((key, endpoint))):
                self._valid_until[endpoint] = now + VALID_S

    def corrected(self, key: CheckKey, result: Result, now: float) -> Result:
        runner = self._services.checks.runners.get(key) if self._valid_until and result.passed else None
        checked = None if runner is None else _silent_port(runner.check)
        if runner is None or checked is None:
            return result
        closed = [port for port, until in self._valid_until.items() if port.address == checked.address and now < until]
        if checked in closed:
            return Result(Failure.CONNECTION_REFUSED, "the datagrams of clients get port unreachable")
        # The limit applies to all ports of a host, so silence does not show that this one has opened again.
        if closed and runner.machine.failures:
            return Result(Failure.CONNECTION_REFUSED, f"no sign of recovery while port {closed[0].port} uses up the ICMP errors")
        return result


def _silent_port(check: Check) -> Endpoint | None:
    """Return the port of a check that passes without a reply."""
    return check.connect if isinstance(check, UdpCheck) and not check.require_reply else None
