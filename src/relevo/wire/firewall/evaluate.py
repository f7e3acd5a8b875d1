"""Follows a packet through the chains of nftables and of legacy iptables.

A condition is true, false, or unknown (``None``): it may test a field that the packet does not specify, or not be implemented.
Assuming either result would name a wrong rule or hide the right one, so both possibilities are followed. Most unknown conditions
then turn out not to matter, such as the rate limit of a logging rule.

Invariants:

1. An answer is ``PASSES`` or ``DROPPED`` only if every possibility agrees.
2. Nothing is concluded about a packet after a rule may have redirected it, or passed it to another program.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from relevo.model import Endpoint

INVALID, ESTABLISHED, NEW, UNTRACKED = 1, 2, 8, 64
"""Connection tracking states, as nftables encodes them."""
MAX_DEPTH: Final = 64
"""Jumps that are followed. nftables allows 16, but legacy iptables has no limit."""
TRACKING_PRIORITY: Final = -200
"""The priority at which the kernel looks up a packet's connection (NF_IP_PRI_CONNTRACK)."""


class Hook(enum.IntEnum):
    """The hooks of IP (NF_INET_…), followed by those of an interface."""

    PREROUTING = 0
    INPUT = 1
    FORWARD = 2
    OUTPUT = 3
    POSTROUTING = 4
    INGRESS = 5
    EGRESS = 6


class Interface(NamedTuple):
    number: int
    name: str

    @property
    def padded_name(self) -> bytes:
        return self.name.encode(errors="surrogateescape").ljust(16, b"\0")


NO_INTERFACE: Final = Interface(0, "")


class Packet(NamedTuple):
    """``None`` is an unknown value.

    The packet is no fragment and has no extension header. The route to its source leads through ``input``.
    """

    version: int
    protocol: int | None
    source: bytes | None
    source_port: int | None
    destination: bytes | None
    destination_port: int | None
    state: int | None
    input: Interface | None = NO_INTERFACE
    output: Interface | None = NO_INTERFACE
    tcp_flags: int | None = None
    is_from_host: bool | None = False
    """Whether the source is an address of this host."""
    is_to_host: bool | None = False
    has_source_nat: bool | None = False
    nat_service: Endpoint | None = None
    """The service of a request that IPVS is known to forward with NAT."""

    @property
    def is_multicast(self) -> bool:
        if self.destination is None:  # no question about an unknown destination concerns a group
            return False
        return self.destination[0] == 0xFF if self.version == 6 else self.destination[0] >> 4 == 0xE

    @property
    def frame_type(self) -> int | None:
        """PACKET_MULTICAST or PACKET_HOST for a packet from another host to this one."""
        if self.input in (None, NO_INTERFACE) or self.is_from_host is not False or self.destination is None:
            return None
        return 2 if self.is_multicast else 0

    @property
    def address_size(self) -> int:
        return 4 if self.version == 4 else 16


class Action(enum.Enum):
    CONTINUE = enum.auto()
    ACCEPT = enum.auto()
    DROP = enum.auto()
    DNAT = enum.auto()
    SNAT = enum.auto()
    NOTRACK = enum.auto()
    """The packet continues with the next rule, and is exempt from connection tracking."""
    UNKNOWN = enum.auto()
    """The rule passes the packet to a program, rewrites it, or has an effect that is not implemented here."""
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
    is_reject: bool = False
    """The sender of a dropped packet receives an error."""


CONTINUE: Final = Verdict(Action.CONTINUE)
UNKNOWN_EFFECT: Final = Verdict(Action.UNKNOWN)
REJECT: Final = Verdict(Action.DROP, is_reject=True)


class Source(NamedTuple):
    """The source prefix that a firewall rule matches. Both fields have 4 bytes, or both have 16."""

    address: bytes
    mask: bytes


class Rule(NamedTuple):
    name: str
    evaluate: Callable[[Packet], Verdict]
    source: Callable[[], Source | None] = lambda: None
    """Returns the only source prefix that the rule matches, if it has one."""
    may_set_mark: Callable[[int], bool] = lambda _: False
    """Returns whether the rule may give a packet a firewall mark, or some of its bits."""
    comment: str = ""
    """Only for legacy iptables, where it identifies the owner of a rule."""


class BaseChain(NamedTuple):
    """A chain at a hook. ``rules_of`` returns the rules of any chain in its table."""

    name: str
    hook: Hook
    priority: int
    is_nat: bool
    policy: Rule
    rules_of: Callable[[str], Iterable[Rule]]
    devices: frozenset[str] = frozenset()
    """The interfaces of an ingress or egress chain."""
    table: str = ""
    """The name of its table in nftables."""
    family: int = 0
    """The family of that table (NFPROTO_*)."""


class Decision(NamedTuple):
    rule: str
    verdict: Verdict
    doubt: str = ""
    """The rule with the unknown condition on which this decision depends."""


class Outcome(enum.Enum):
    PASSES = enum.auto()
    DROPPED = enum.auto()
    UNKNOWN = enum.auto()


class Answer(NamedTuple):
    outcome: Outcome
    rule: str = ""
    """The rule that drops the packet, or because of which the outcome is unknown."""
    may_reject: bool = False


PASSES: Final = Answer(Outcome.PASSES)


def follow(chains: Iterable[BaseChain], packet: Packet) -> Answer:
    """Return what happens to a packet that passes these chains in this order."""
    answer = PASSES
    for chain in chains:
        if may_exempt(chain, packet):
            packet = packet._replace(state=UNTRACKED if _always_exempts(chain, packet) else None)
        seen = _as_seen_by(chain, packet)
        if seen is None:
            continue
        decisions = _decisions(chain, seen)
        if diversion := decisions.get(Action.UNKNOWN) or decisions.get(Action.DNAT):  # invariant 2
            return Answer(Outcome.UNKNOWN, diversion.rule)
        drop = decisions.get(Action.DROP)
        if drop and len(decisions) == 1 and not _may_be_skipped(chain, packet):
            return Answer(Outcome.DROPPED, drop.rule, answer.may_reject or drop.verdict.is_reject)
        if drop and answer is PASSES:  # a later chain may still drop the packet in every case
            answer = Answer(Outcome.UNKNOWN, drop.doubt or drop.rule, drop.verdict.is_reject)
        if Action.SNAT in decisions:
            packet = packet._replace(source=None, source_port=None, is_from_host=None, has_source_nat=None)
    return answer


def may_exempt(chain: BaseChain, packet: Packet) -> bool:
    """Whether a chain may exempt a packet from connection tracking. That has no effect once it belongs to a connection."""
    if packet.state != INVALID and not _precedes_tracking(chain):
        return False
    return any(possible_rules(chain, packet, Action.NOTRACK))


def _always_exempts(chain: BaseChain, packet: Packet) -> bool:
    """Only a packet from another host cannot belong to a connection before the kernel looks it up."""
    if chain.hook is not Hook.PREROUTING or chain.priority >= TRACKING_PRIORITY:
        return False
    if packet.input is None or packet.input.name == "lo":
        return False
    seen = _as_seen_by(chain, packet)
    if seen is None:
        return False
    return _Walk(chain, seen, ends_at_exemption=True).decisions(chain.name, depth=0).keys() == {Action.NOTRACK}


def deciding_rule(chain: BaseChain, packet: Packet, action: Action) -> Decision | None:
    """Return the rule that applies ``action`` to a packet, unless the packet may be treated in another way."""
    seen = _as_seen_by(chain, packet)
    decisions = {} if seen is None else _decisions(chain, seen)
    return decisions[action] if decisions.keys() == {action} else None


def possible_rules(chain: BaseChain, packet: Packet, action: Action) -> Iterator[Rule]:
    """Yield every rule that may apply ``action`` to a packet."""
    return (rule for rule, verdict in _reachable_rules(chain, packet) if verdict.action is action)


def may_set_mark(chain: BaseChain, packet: Packet, mark: int) -> bool:
    """Whether a packet may get a firewall mark in a chain, or in a program to which a rule passes it."""
    return any(rule.may_set_mark(mark) or verdict.action is Action.UNKNOWN for rule, verdict in _reachable_rules(chain, packet))


def reachable_chains(chain: BaseChain, packet: Packet) -> set[str]:
    """Return the names of the chains to which a packet may jump."""
    return {verdict.chain for _, verdict in _reachable_rules(chain, packet) if verdict.chain}


def with_only_certain_rules(chain: BaseChain) -> BaseChain:
    """Return a chain in which a rule with an unknown condition never matches. It shows the default for a packet."""

    def certain(rule: Rule) -> Rule:
        return rule._replace(evaluate=lambda packet: verdict if (verdict := rule.evaluate(packet)).is_certain else CONTINUE)

    return chain._replace(rules_of=lambda name: map(certain, chain.rules_of(name)))


def _reachable_rules(chain: BaseChain, packet: Packet) -> Iterator[tuple[Rule, Verdict]]:
    seen = _as_seen_by(chain, packet)
    if seen is None:
        return
    pending = [chain.name]
    visited = {chain.name}
    while pending:
        for rule in chain.rules_of(pending.pop()):
            verdict = rule.evaluate(seen)
            yield rule, verdict
            if verdict.chain and verdict.chain not in visited:
                visited.add(verdict.chain)
                pending.append(verdict.chain)
            if verdict.is_certain and verdict.action not in (Action.CONTINUE, Action.NOTRACK, Action.JUMP):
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


def _as_seen_by(chain: BaseChain, packet: Packet) -> Packet | None:
    """Return the fields that the kernel has determined when a packet reaches a chain; ``None`` if it skips the chain."""
    if chain.is_nat and packet.state not in (NEW, None):
        return None
    device = _device_of(chain, packet)
    if chain.devices and device is not None and device.name not in chain.devices:
        return None
    if chain.hook in (Hook.INGRESS, Hook.PREROUTING, Hook.INPUT):
        packet = packet._replace(output=NO_INTERFACE)
    elif chain.hook in (Hook.POSTROUTING, Hook.EGRESS):
        packet = packet._replace(input=None)  # only recent kernels provide it here
    if _precedes_tracking(chain):  # the packet is invalid, unless an earlier rule has exempted it or it has passed IPVS
        packet = packet._replace(state=None)
    return packet


def _may_be_skipped(chain: BaseChain, packet: Packet) -> bool:
    if chain.is_nat:  # another one may have translated the packet
        return True
    return bool(chain.devices) and _device_of(chain, packet) is None


def _device_of(chain: BaseChain, packet: Packet) -> Interface | None:
    return packet.input if chain.hook is Hook.INGRESS else packet.output


def _precedes_tracking(chain: BaseChain) -> bool:
    if chain.hook is Hook.INGRESS:
        return True
    return chain.hook in (Hook.PREROUTING, Hook.OUTPUT) and chain.priority <= TRACKING_PRIORITY


Decisions = dict[Action, Decision]
"""The ways in which a packet may leave a chain, each with the last rule that leads to it."""


def _decisions(chain: BaseChain, packet: Packet) -> Decisions:
    decisions = _Walk(chain, packet).decisions(chain.name, depth=0)
    if returned := decisions.pop(Action.RETURN, None):
        verdict = chain.policy.evaluate(packet)
        decisions[verdict.action] = Decision(chain.policy.name, verdict, returned.doubt)
    return decisions


class _Walk:
    def __init__(self, base: BaseChain, packet: Packet, *, ends_at_exemption: bool = False) -> None:
        self._base = base
        self._packet = packet
        self._continuing = {Action.CONTINUE} if ends_at_exemption else {Action.CONTINUE, Action.NOTRACK}
        self._known: dict[str, Decisions] = {}

    def decisions(self, chain: str, depth: int) -> Decisions:
        if depth > MAX_DEPTH:
            return {Action.UNKNOWN: Decision(f"the jumps to chain {chain}", UNKNOWN_EFFECT)}
        if chain not in self._known:
            self._known[chain] = _share_doubt(self._evaluate(chain, depth))
        return dict(self._known[chain])

    def _evaluate(self, chain: str, depth: int) -> Decisions:
        decisions: Decisions = {}
        for rule in self._base.rules_of(chain):
            verdict = rule.evaluate(self._packet)
            if verdict.action in self._continuing:
                continue
            may_continue = not verdict.is_certain
            if verdict.action in (Action.JUMP, Action.GOTO):
                found = self.decisions(verdict.chain, depth + 1)
                if verdict.action is Action.JUMP and Action.RETURN in found:
                    del found[Action.RETURN]
                    may_continue = True
            else:
                found = {verdict.action: Decision(rule.name, verdict)}
            for decision in found.values():
                _add(decisions, decision if verdict.is_certain else decision._replace(doubt=rule.name))
            if not may_continue:
                return decisions
        _add(decisions, Decision(chain, Verdict(Action.RETURN)))
        return decisions


def _add(decisions: Decisions, decision: Decision) -> None:
    action = decision.verdict.action
    if action in decisions and not decision.doubt:
        decision = decision._replace(doubt=decisions[action].doubt)
    decisions[action] = decision


def _share_doubt(decisions: Decisions) -> Decisions:
    """A decision that is reached only if an unknown condition is false depends on that condition too."""
    if len(decisions) == 1:
        return {action: decision._replace(doubt="") for action, decision in decisions.items()}
    doubt = next((decision.doubt for decision in decisions.values() if decision.doubt), "")
    return {action: decision._replace(doubt=decision.doubt or doubt) for action, decision in decisions.items()}
