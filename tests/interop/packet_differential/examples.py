"""One scenario for each known difference, so that the rare ones are compared in every run."""

from __future__ import annotations

from typing import Final

from relevo.model import Forwarding, Protocol
from tests.interop.packet_differential.generate import Action, Form, Scenario, Step
from tests.interop.packet_differential.known_differences import Known

HOST: Final = ("bridge", "null route", "routes by source", "low client MTU", "IPv4 next hops below 1280 bytes")
_OPEN: Final = (Action.SYN, Action.ACCEPT, Action.SEND)


def _example(version: int, *acts: Action | Step, forwarding: Forwarding = Forwarding.NAT, **traits: bool) -> Scenario:
    """Return a scenario for client 0, unless a step names another. A further client then shows the state of the scheduler."""
    steps = [act if isinstance(act, Step) else Step(0, act) for act in acts]
    protocol = Protocol.TCP if steps[0].act is Action.SYN else Protocol.UDP
    return Scenario(version, protocol, forwarding, "lc", False, False, (*steps, Step(1, steps[0].act)), **traits)


EXAMPLES: Final = {
    Known.GENERATED_ERROR: _example(4, Step(0, Action.SYN, Form.LAST_HOP), Step(0, Action.ACCEPT, Form.LAST_HOP)),
    Known.ERROR_ABOUT_OPTIONS: _example(4, Step(0, Action.SEND, Form.OPTIONS), Action.CLOSED),
    Known.ERROR_OF_IPV6_SERVER: _example(6, Action.SEND, Action.CLOSED),
    Known.TRANSLATED_MTU: _example(6, *_OPEN, Action.TOO_BIG, forwarding=Forwarding.FULLNAT, mixed_versions=True),
    Known.ROUTE_MTU: _example(6, *_OPEN, Step(0, Action.ANSWER, Form.LARGE)),
    Known.BRIDGE: _example(6, Action.SEND, Step(0, Action.ANSWER, Form.FRAGMENTS)),
    Known.NULL_ROUTE: _example(4, Step(2, Action.SYN), Step(2, Action.ACCEPT)),
    Known.REMOVED_SERVER: _example(
        4, *_OPEN, Action.REMOVE, Action.ANSWER, Action.RESTORE, Action.ANSWER, Action.REMOVE, Action.SEND, Action.RESTORE
    ),
    Known.PORT_REUSE: _example(4, *_OPEN, Action.RESET, Action.SYN),
    Known.SYN_TO_DRAINED_SERVER: _example(4, *_OPEN, Action.FIN, Action.DRAIN, Action.SYN, forwarding=Forwarding.DR),
    Known.HALF_CLOSED: _example(4, *_OPEN, Action.FIN, Action.SILENCE, Action.SEND),
    Known.EXTENSION_HEADER: _example(6, *_OPEN, Step(0, Action.FIN, Form.OPTIONS)),
}
