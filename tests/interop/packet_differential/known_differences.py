"""Finds the differences between two transcripts, and identifies the intended ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from relevo.model import Forwarding, Protocol
from tests.interop.packet_differential.generate import Act, Dialogue, Form, Host, Step
from tests.interop.packet_differential.packets import Seen
from tests.interop.packet_differential.player import Transcript


@dataclass(frozen=True)
class Difference:
    """The packets seen only with IPVS and only with Relevo after step ``at``. The connection table follows the last step."""

    host: Host
    dialogue: Dialogue
    at: int
    theirs: list[Seen]
    ours: list[Seen]

    @property
    def step(self) -> Step | None:
        return self.dialogue.steps[self.at] if self.at < len(self.dialogue.steps) else None

    @property
    def before(self) -> tuple[Step, ...]:
        return self.dialogue.steps[: self.at]

    @property
    def fields(self) -> list[str]:
        """The fields that differ, if each side produced one packet of the same type."""
        if len(self.theirs) != 1 or len(self.ours) != 1 or self.theirs[0].what != self.ours[0].what:
            return []
        return [name for name in Seen.__struct_fields__ if getattr(self.theirs[0], name) != getattr(self.ours[0], name)]

    def shows(self, theirs: str, *ours: str) -> bool:
        """Whether each side produced one packet whose type has the given prefix. An empty prefix means no packet."""
        one, other = (" and ".join(seen.what for seen in side) for side in (self.theirs, self.ours))
        return all(
            " and " not in shown and any(shown.startswith(word) if word else not shown for word in words)
            for shown, words in ((one, (theirs,)), (other, ours))
        )

    @property
    def kind(self) -> str:
        """The category of the difference, which shrinking preserves."""
        theirs, ours = (", ".join(sorted({seen.what for seen in side})) or "nothing" for side in (self.theirs, self.ours))
        return f"{theirs} with different {' and '.join(self.fields)}" if self.fields else f"IPVS: {theirs}; Relevo: {ours}"

    def __str__(self) -> str:
        lines = [f"{self.dialogue} on a host with {', '.join(self.host) or 'default settings'}: {self.kind}"]
        lines += [f"  {step}" for step in self.dialogue.steps[: self.at + 1]]
        lines += [f"    {name}: {seen}" for name, side in (("IPVS", self.theirs), ("Relevo", self.ours)) for seen in side]
        return "\n".join(lines)


def differences(host: Host, dialogue: Dialogue, theirs: Transcript, ours: Transcript) -> Iterator[Difference]:
    """Yield the differences in step order."""
    for at, (one, other) in enumerate(zip(theirs, ours, strict=True)):
        if one != other:
            yield Difference(host, dialogue, at, [*(Counter(one) - Counter(other))], [*(Counter(other) - Counter(one))])


@dataclass(frozen=True)
class Reason:
    """A row of docs/reference/keepalived-differences.md. If ``lasts`` is set, later steps cannot be compared."""

    row: str
    applies: Callable[[Difference], bool]
    lasts: bool = False


def _own_error(difference: Difference) -> bool:
    passed_on = difference.step is not None and difference.step.act in (Act.TOO_BIG, Act.CLOSED)
    return not passed_on and difference.fields in (["at"], ["source"]) and difference.ours[0].what.startswith("error")


def _error_about_options(difference: Difference) -> bool:
    return difference.shows("error", "", "error") and any(step.form is Form.OPTIONS for step in difference.before)


def _error_of_ipv6_server(difference: Difference) -> bool:
    return difference.shows("", "error 1/4") and difference.dialogue.steps[difference.at].act is Act.CLOSED


def _above_mtu_of_route(difference: Difference) -> bool:
    too_big = difference.shows("error 3/4", "segment", "datagram") or difference.shows("error 2/0", "segment", "datagram")
    return too_big and "low client MTU" in difference.host


def _joined_by_bridge(difference: Difference) -> bool:
    return difference.shows("datagram", "error 2/0") and "bridge" in difference.host


def _answer_past_null_route(difference: Difference) -> bool:
    """The kernel routes a reply before IPVS rewrites its source to the VIP, so a routing rule for the VIP does not apply."""
    to_banned = all(seen.at == "second router" and seen.destination.startswith("10.7.0.66") for seen in difference.ours)
    return not difference.theirs and to_banned and "null route" in difference.host


def _of_removed_server(difference: Difference) -> bool:
    """Whether the client may have been using the removed server. With persistence, that includes its other ports."""
    removals = [at for at, step in enumerate(difference.before) if step.act is Act.REMOVE]
    if not removals or not all(seen.intact for seen in difference.ours):
        return False
    early = {step.client for step in difference.before[: removals[-1]]}
    return difference.step is None or difference.dialogue.persistent or difference.step.client in early


def _port_used_again(difference: Difference) -> bool:
    """IPVS keeps the previous connection slightly longer: it affects scheduling, and stays if no server is available."""
    dialogue, acts = difference.dialogue, Counter(step.act for step in difference.before)
    syns = Counter(step.client for step in dialogue.steps[: difference.at + 1] if step.act is Act.SYN)
    stays = dialogue.forwarding is Forwarding.FULLNAT and acts[Act.RESET] + acts[Act.SERVER_RESET] > 0
    picked = "at" in difference.fields and ("lc" in dialogue.scheduler or stays)
    refused = acts[Act.DRAIN] > 1 and difference.shows("segment", "reset")
    return max(syns.values(), default=0) > 1 and (picked or refused)


def _syn_to_drained_server(difference: Difference) -> bool:
    step, before = difference.step, difference.before
    if step is None or step.act is not Act.SYN or not any(earlier.act is Act.DRAIN for earlier in before):
        return False
    return any((earlier.client, earlier.act) == (step.client, Act.SYN) for earlier in before)


def _half_closed_and_silent(difference: Difference) -> bool:
    """If only the client has closed, IPVS is in CLOSE_WAIT, whose timeout is not configurable."""
    acts = [step.act for step in difference.before]
    return Act.SILENCE in acts and Act.FIN in acts[: acts.index(Act.SILENCE)] and difference.shows("segment", "reset")


def _after_extension_header(difference: Difference) -> bool:
    """``set_tcp_state`` in ip_vs_proto_tcp.c reads the TCP flags directly after the fixed IPv6 header."""
    version, protocol = difference.dialogue.version, difference.dialogue.protocol
    return (version, protocol) == (6, Protocol.TCP) and any(step.form is Form.OPTIONS for step in difference.before)


REASONS: Final = (
    Reason("the director's own ICMP errors", _own_error),
    Reason("an ICMP error about a packet with options of IP", _error_about_options),
    Reason("a server's ICMPv6 error, by NAT", _error_of_ipv6_server),
    Reason("a route with an `mtu`", _above_mtu_of_route, lasts=True),
    Reason("fragments of IPv6 on a bridge with `br_netfilter`", _joined_by_bridge, lasts=True),
    Reason("a client with a null route, and a table for the virtual address without it", _answer_past_null_route, lasts=True),
    Reason("a connection whose server was removed", _of_removed_server, lasts=True),
    Reason("a closed connection whose port is used again", _port_used_again, lasts=True),
    Reason("a SYN on a half-closed connection whose server has weight 0", _syn_to_drained_server, lasts=True),
    Reason("half-closed connections", _half_closed_and_silent, lasts=True),
    Reason("TCP behind extension headers of IPv6", _after_extension_header, lasts=True),
)


def reason_of(difference: Difference) -> Reason | None:
    return next((reason for reason in REASONS if reason.applies(difference)), None)
