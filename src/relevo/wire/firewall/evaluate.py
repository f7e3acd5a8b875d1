"""Follows a packet through chains of rules, for either firewall.

A condition is true, false, or unknown (``None``): it may test a field that the packet does not specify, or not be implemented.
Both possibilities are then followed.

Invariant: ``deciding_rule`` returns a rule only if no possibility lets the packet pass.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from relevo.model import Endpoint

INVALID, ESTABLISHED, NEW = 1, 2, 8
"""Connection tracking states, as both firewalls encode them."""
MAX_DEPTH: Final = 64
"""Jumps that are followed. nftables allows 16, but legacy iptables has no limit."""


class Interface(NamedTuple):
    number: int
    name: str

    @property
    def padded_name(self) -> bytes:
        return self.name.encode(errors="surrogateescape").ljust(16, b"\0")


class Packet(NamedTuple):
    """``None`` is an unknown value. A packet without an output interface is addressed to this host."""

    protocol: int
    source: bytes
    source_port: int | None
    destination: bytes | None
    destination_port: int | None
    state: int
    input: Interface
    output: Interface | None = None
    has_source_nat: bool = False
    is_any_source: bool = False
    """The source is unknown, and ``source`` only determines the IP version."""

    @property
    def version(self) -> int:
        return 4 if len(self.source) == 4 else 6


class Action(enum.Enum):
    CONTINUE = enum.auto()
    ACCEPT = enum.auto()
    DROP = enum.auto()
    DNAT = enum.auto()
    RETURN = enum.auto()
    JUMP = enum.auto()
    GOTO = enum.auto()


class Verdict(NamedTuple):
    action: Action
    chain: str = ""
    target: Endpoint = Endpoint("")
    """The new destination for ``DNAT``. An empty address or port 0 is not specified by the rule, or unknown."""
    is_certain: bool = True
    """Otherwise the packet may also continue with the next rule."""
    is_redirect: bool = False
    """The new destination address is the first one of the input interface (REDIRECT)."""


CONTINUE: Final = Verdict(Action.CONTINUE)


class Rule(NamedTuple):
    name: str
    evaluate: Callable[[Packet], Verdict]


class BaseChain(NamedTuple):
    """A chain at a hook. ``rules_of`` returns the rules of any chain in its table."""

    name: str
    policy: Rule
    rules_of: Callable[[str], Sequence[Rule]]


class Decision(NamedTuple):
    rule: str
    verdict: Verdict


def deciding_rule(chain: BaseChain, packet: Packet, action: Action) -> Decision | None:
    """Return the rule that applies ``action`` to a packet, unless the packet may be treated in another way."""
    outcomes = _Walk(chain, packet).outcomes(chain.name, depth=0)
    if outcomes.pop(Action.RETURN, None) is not None:
        verdict = chain.policy.evaluate(packet)
        outcomes[verdict.action] = Decision(chain.policy.name, verdict)
    return outcomes[action] if outcomes.keys() == {action} else None


def possible_rules(chain: BaseChain, packet: Packet, action: Action) -> Iterator[Rule]:
    """Yield every rule that may apply ``action`` to a packet."""
    pending = [chain.name]
    seen = {chain.name}
    while pending:
        for rule in chain.rules_of(pending.pop()):
            verdict = rule.evaluate(packet)
            if verdict.action is action:
                yield rule
            if verdict.chain and verdict.chain not in seen:
                seen.add(verdict.chain)
                pending.append(verdict.chain)
            if verdict.is_certain and verdict.action not in (Action.CONTINUE, Action.JUMP):
                break


def all_of(conditions: Iterable[bool | None]) -> bool | None:
    result: bool | None = True
    for condition in conditions:
        if condition is False:
            return False
        if condition is None:
            result = None
    return result


def inverted_if(flag: int, condition: bool | None) -> bool | None:
    return None if condition is None else condition != bool(flag)


class _Walk:
    def __init__(self, base: BaseChain, packet: Packet) -> None:
        self._base = base
        self._packet = packet
        self._known: dict[str, dict[Action, Decision]] = {}

    def outcomes(self, chain: str, depth: int) -> dict[Action, Decision]:
        """Return the ways in which the packet may leave a chain, each with the last rule that leads to it."""
        if depth > MAX_DEPTH:
            return {Action.ACCEPT: Decision(chain, CONTINUE)}
        if chain not in self._known:
            self._known[chain] = self._evaluate(chain, depth)
        return dict(self._known[chain])

    def _evaluate(self, chain: str, depth: int) -> dict[Action, Decision]:
        outcomes: dict[Action, Decision] = {}
        for rule in self._base.rules_of(chain):
            verdict = rule.evaluate(self._packet)
            if verdict.action is Action.CONTINUE:
                continue
            may_continue = not verdict.is_certain
            if verdict.action in (Action.JUMP, Action.GOTO):
                inner = self.outcomes(verdict.chain, depth + 1)
                if verdict.action is Action.JUMP and Action.RETURN in inner:
                    del inner[Action.RETURN]
                    may_continue = True
                outcomes |= inner
            else:
                outcomes[verdict.action] = Decision(rule.name, verdict)
            if not may_continue:
                return outcomes
        return outcomes | {Action.RETURN: Decision(chain, CONTINUE)}
