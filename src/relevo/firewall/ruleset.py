"""Reads the host's firewall, both nftables and legacy iptables, and answers questions about it. Nothing is sent or changed.

Reading all rules first would take many seconds on a host with kube-proxy. A chain or set is therefore read when a packet first
reaches it. The answers must still describe one version of the ruleset, so each reading checks that it has not changed.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from relevo.firewall import iptables
from relevo.host.network.netlink import NETFILTER, NetlinkSocket, dump_or_empty, request_once
from relevo.wire.firewall import legacy_rules, nftables, nftables_rules
from relevo.wire.firewall.evaluate import (
    NEW,
    Action,
    Answer,
    BaseChain,
    Decision,
    Hook,
    Outcome,
    Packet,
    Rule,
    deciding_rule,
    follow,
    may_exempt,
    may_set_mark,
    possible_rules,
    with_only_certain_rules,
)
from relevo.wire.firewall.nftables_rules import TooLargeError
from relevo.wire.netlink import Message

TIME_LIMIT_S: Final = 2.0
"""CPU seconds for all questions to one ``Ruleset``. Thousands of services and thousands of rules would take minutes."""
MAX_DUMP_BYTES: Final = 1 << 21
"""For one chain or set, so that a list of bans cannot use up the time or the memory."""
_NO_NFTABLES: Final = frozenset((errno.EPROTONOSUPPORT, errno.EOPNOTSUPP, errno.EINVAL))
_INBOUND: Final = frozenset((Hook.PREROUTING, Hook.INPUT))
_BEFORE_IPVS: Final = _INBOUND | {Hook.INGRESS, Hook.OUTPUT}
_BRIDGE_FAMILY: Final = 7
_OWN_PREFIX: Final = "relevo"


class ChangedError(OSError):
    """The ruleset has changed while it was being read."""


class Chains(NamedTuple):
    """Selects the chains of a hook by their priorities."""

    hook: Hook
    priorities: range = range(-(2**31), 2**31)


class Ruleset:
    """The firewall at one moment. Create a new instance to see changes.

    The methods with a packet evaluate rules. They raise ``PermissionError`` without CAP_NET_ADMIN, ``TooLargeError`` beyond the
    limits, and ``ChangedError`` if the rules change. The others only list chains, and raise nothing.
    """

    def __init__(self) -> None:
        self._deadline = time.thread_time() + TIME_LIMIT_S
        self._generation: int | None = None
        self._base_chains = functools.cache(self._read_base_chains)

    # -- what happens to a packet ------------------------------------------------------------------------------

    def answer(self, packet: Packet, path: Sequence[Chains]) -> Answer:
        """Return whether a packet passes the chains of ``path``."""
        return follow(self._chains_of(packet.version, path), packet)

    def dropping_chains(self, packet: Packet, path: Sequence[Chains]) -> list[tuple[BaseChain, str]]:
        """Return the chains that each drop a packet unless a rule with an unknown condition accepts it, and the dropping rules.

        A rule that accepts the packet is needed in all of them.
        """
        chains = self._chains_of(packet.version, path)
        answers = ((chain, follow([with_only_certain_rules(chain)], packet)) for chain in chains)
        return [(chain, answer.rule) for chain, answer in answers if answer.outcome is Outcome.DROPPED]

    def may_exempt(self, packet: Packet, path: Sequence[Chains]) -> bool:
        """Whether a rule may exempt a packet from connection tracking."""
        return any(may_exempt(chain, packet) for chain in self._chains_of(packet.version, path))

    def find_dnat(self, packet: Packet) -> Decision | None:
        """Return the rule that certainly redirects an arriving packet."""
        decisions = (deciding_rule(chain, packet, Action.DNAT) for chain in self._nat_chains(packet.version, Hook.PREROUTING))
        return next(filter(None, decisions), None)

    def possible_dnat(self, packet: Packet) -> list[Rule]:
        """Return all rules that may redirect an arriving packet, depending on its unknown fields."""
        chains = self._nat_chains(packet.version, Hook.PREROUTING)
        return [rule for chain in chains for rule in possible_rules(chain, packet, Action.DNAT)]

    def find_snat(self, packet: Packet) -> Decision | None:
        """Return the rule that certainly replaces the source of a leaving packet."""
        decisions = (deciding_rule(chain, packet, Action.SNAT) for chain in self._nat_chains(packet.version, Hook.POSTROUTING))
        return next(filter(None, decisions), None)

    def possible_snat(self, version: int, packet: Packet | None = None) -> list[Rule]:
        """Return all rules of other programs that may replace the source of this leaving packet (default: any)."""
        packet = packet or _any_packet(version)
        chains = (chain for chain in self._nat_chains(version, Hook.POSTROUTING) if not chain.table.startswith(_OWN_PREFIX))
        rules = (rule for chain in chains for rule in possible_rules(chain, packet, Action.SNAT))
        return [rule for rule in rules if not rule.comment.startswith(_OWN_PREFIX)]

    def may_set_mark(self, version: int, mark: int) -> bool:
        """Whether a rule may give a firewall mark to any packet before IPVS sees it. Bridge rules are not evaluated."""
        if any(nftables.family_of(chain) == _BRIDGE_FAMILY for chain in self._readable_chains):
            return True
        packet = _any_packet(version)._replace(state=None)
        return any(may_set_mark(chain, packet, mark) for chain in self._base_chains(version) if chain.hook in _BEFORE_IPVS)

    def has_chains(self, version: int) -> bool:
        """Whether the packets of an IP version pass any chain. It raises the same errors as the methods above."""
        return bool(self._base_chains(version))

    def _nat_chains(self, version: int, hook: Hook) -> Iterator[BaseChain]:
        return (chain for chain in self._chains_of(version, [Chains(hook)]) if chain.is_nat)

    def _chains_of(self, version: int, path: Sequence[Chains]) -> Iterator[BaseChain]:
        for hook, priorities in path:
            yield from (chain for chain in self._base_chains(version) if chain.hook is hook and chain.priority in priorities)

    # -- which chains exist ------------------------------------------------------------------------------------

    def nftables_hooks(self) -> set[int]:
        """Return the hooks at which nftables has rules."""
        return set(nftables.hooks_in_use(self._readable_chains))

    def has_input_rules(self, own_table: str) -> bool:
        """Whether rules may filter or mark the packets of clients. ``own_table`` is the table of ``no_accept``.

        NAT rules and Relevo's own rules do not count. A firewall that cannot be read does.
        """
        try:
            chains, hooks = list_chains(), legacy_hooks("raw", "mangle", "filter", "security")
        except OSError:
            return True
        for chain in chains:
            if _INBOUND.isdisjoint(nftables.hooks_in_use([chain])):
                continue
            table, _, kind = nftables.describe_chain(chain)
            is_own = table == own_table or _is_own_chain(chain)
            if kind != "nat" and not is_own:
                return True
        return has_unreadable_tables() or not _INBOUND.isdisjoint(hooks)

    @functools.cached_property
    def _readable_chains(self) -> list[Message]:
        return dump_or_empty(NETFILTER, nftables.list_chains)

    # -- reading -----------------------------------------------------------------------------------------------

    def _read_base_chains(self, version: int) -> list[BaseChain]:
        chains = list(nftables_rules.base_chains(self._dump, version))
        with contextlib.closing(iptables.LegacyIptables()) as legacy:
            for table in legacy_rules.PRIORITIES:
                if version in legacy.versions_with(table):
                    chains += legacy_rules.base_chains(iptables.read_table(version, table), self.check_time)
        # Among equal priorities the order is undefined. With NAT first, a packet that may be redirected gets no definite answer.
        chains.sort(key=lambda chain: (chain.priority, not chain.is_nat))
        return [chain._replace(rules_of=functools.partial(self._rules_within_limit, chain)) for chain in chains]

    def _rules_within_limit(self, base: BaseChain, name: str) -> Iterable[Rule]:
        for rule in base.rules_of(name):
            self.check_time()
            yield rule

    def check_time(self) -> None:
        """Raise ``TooLargeError`` if the time for this ruleset has ended."""
        if time.thread_time() > self._deadline:
            raise TooLargeError(f"the rules cannot be evaluated within {TIME_LIMIT_S:g} s")

    def _dump(self, encode: Callable[[int], bytes]) -> list[Message]:
        self.check_time()
        try:
            with contextlib.closing(_LimitedSocket(NETFILTER)) as sock:
                self._check_generation(sock)
                replies = sock.request(encode)
                self._check_generation(sock)
        except OSError as error:
            if error.errno == errno.EPERM:  # the callers expect the same exception as from legacy iptables
                raise PermissionError(error.errno, error.strerror) from error
            if error.errno not in _NO_NFTABLES:
                raise
            return []
        return replies

    def _check_generation(self, sock: NetlinkSocket) -> None:
        generation = nftables_rules.read_generation(sock.request(nftables_rules.get_generation))
        if self._generation not in (None, generation):
            raise ChangedError("the rules changed while they were being read")
        self._generation = generation


class _LimitedSocket(NetlinkSocket):
    """Stops receiving a dump after ``MAX_DUMP_BYTES``."""

    def receive_until(self, is_last: Callable[[Message], bool]) -> list[Message]:
        size = 0

        def is_last_within_limit(message: Message) -> bool:
            nonlocal size
            size += len(message.payload)
            if size > MAX_DUMP_BYTES:
                raise TooLargeError("a chain has too many rules")
            return is_last(message)

        return super().receive_until(is_last_within_limit)


def list_chains() -> list[Message]:
    """Return the chains of nftables; none if the kernel lacks it. Raise ``OSError`` if they cannot be read."""
    try:
        return request_once(NETFILTER, nftables.list_chains)
    except OSError as error:
        if error.errno not in _NO_NFTABLES:
            raise
        return []


def legacy_hooks(*tables: str) -> set[int]:
    """Return the hooks at which these tables of legacy iptables have rules. Raise ``OSError`` if they cannot be read."""
    with contextlib.closing(iptables.LegacyIptables()) as legacy:
        return {hook for table in tables for hook in legacy.hooks_in_use(table)}


def has_unreadable_tables() -> bool:
    """Whether legacy iptables may have tables that a ``Ruleset`` omits, because this user may not list them."""
    with contextlib.closing(iptables.LegacyIptables()) as legacy:
        return os.geteuid() != 0 and legacy.has_unlisted_tables()


def _any_packet(version: int) -> Packet:
    """Return the first packet of any connection."""
    unknown = Packet(version, protocol=None, source=None, source_port=None, destination=None, destination_port=None, state=NEW)
    return unknown._replace(input=None, output=None, is_from_host=None, is_to_host=None)


def _is_own_chain(chain: Message) -> bool:
    """Whether a data plane has created a chain. Its leftovers must not affect the selection of the next one."""
    table, name, _ = nftables.describe_chain(chain)
    return table.startswith(_OWN_PREFIX) or name.startswith(_OWN_PREFIX)
