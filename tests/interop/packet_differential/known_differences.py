"""Finds the differences between two transcripts, and identifies the intended ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from relevo.model import Forwarding, Protocol
from tests.interop.packet_differential.generate import HASH_SCHEDULERS, Action, Form, Host, Scenario, Step
from tests.interop.packet_differential.packets import ReceivedPacket
from tests.interop.packet_differential.player import Transcript


@dataclass(frozen=True)
class Difference:
    """The packets seen only with IPVS and only with Relevo after step ``at``. The connection table follows the last step."""

    host: Host
    scenario: Scenario
    at: int
    theirs: list[ReceivedPacket]
    ours: list[ReceivedPacket]

    @property
    def step(self) -> Step | None:
        return self.scenario.steps[self.at] if self.at < len(self.scenario.steps) else None

    @property
    def before(self) -> tuple[Step, ...]:
        return self.scenario.steps[: self.at]

    @property
    def fields(self) -> list[str]:
        """The fields that differ, if each side produced one packet of the same type."""
        if len(self.theirs) != 1 or len(self.ours) != 1 or self.theirs[0].what != self.ours[0].what:
            return []
        return [name for name in ReceivedPacket.__struct_fields__ if getattr(self.theirs[0], name) != getattr(self.ours[0], name)]

    def produced(self, theirs: str, *ours: str) -> bool:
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
        lines = [f"{self.scenario} on a host with {', '.join(self.host) or 'default settings'}: {self.kind}"]
        lines += [f"  {step}" for step in self.scenario.steps[: self.at + 1]]
        lines += [f"    {name}: {seen}" for name, side in (("IPVS", self.theirs), ("Relevo", self.ours)) for seen in side]
        return "\n".join(lines)


def differences(host: Host, scenario: Scenario, theirs: Transcript, ours: Transcript) -> Iterator[Difference]:
    """Yield the differences in step order."""
    for at, (one, other) in enumerate(zip(theirs, ours, strict=True)):
        if one != other:
            yield Difference(host, scenario, at, [*(Counter(one) - Counter(other))], [*(Counter(other) - Counter(one))])


@dataclass(frozen=True)
class KnownDifference:
    """A row of docs/reference/keepalived-differences.md. If ``ends_comparison`` is set, later steps cannot be compared."""

    row: str
    applies: Callable[[Difference], bool]
    ends_comparison: bool = False


def _director_icmp_error(difference: Difference) -> bool:
    passed_on = difference.step is not None and difference.step.act in (Action.TOO_BIG, Action.CLOSED)
    return not passed_on and difference.fields in (["at"], ["source"]) and difference.ours[0].what.startswith("error")


def _error_about_options(difference: Difference) -> bool:
    return difference.produced("error", "", "error") and any(step.form is Form.OPTIONS for step in difference.before)


def _error_of_ipv6_server(difference: Difference) -> bool:
    return difference.produced("", "error 1/4") and difference.scenario.steps[difference.at].act is Action.CLOSED


def _mtu_limited_by_next_hop(difference: Difference) -> bool:
    narrow = difference.scenario.mixed_versions and "IPv4 next hops below 1280 bytes" in difference.host
    return narrow and difference.fields == ["content"] and difference.scenario.steps[difference.at].act is Action.TOO_BIG


def _above_mtu_of_route(difference: Difference) -> bool:
    forwarded = ("segment", "datagram", "") if difference.scenario.narrow_paths else ("segment", "datagram")  # "": lost there
    too_big = difference.produced("error 3/4", *forwarded) or difference.produced("error 2/0", *forwarded)
    return too_big and "low client MTU" in difference.host


def _reassembled_by_bridge(difference: Difference) -> bool:
    """The bridge is on the servers' side. A reassembled datagram is rejected, or is lost on a narrow path."""
    scenario, step = difference.scenario, difference.step
    from_ipv6_server = (scenario.version == 6) != scenario.mixed_versions and step is not None and step.act is not Action.SEND
    fragmented = step is not None and step.form in (Form.FRAGMENTS, Form.LAST_FIRST, Form.WITHOUT_DF, Form.LARGE_MERGED)
    lost = {seen.what for seen in difference.theirs} == {"datagram"} and all(seen.what != "datagram" for seen in difference.ours)
    return "bridge" in difference.host and from_ipv6_server and fragmented and lost


def _reply_bypasses_null_route(difference: Difference) -> bool:
    """The kernel routes a reply before IPVS rewrites its source to the VIP, so a routing rule for the VIP does not apply."""
    # A reply whose TTL expires on that route causes an ICMP error.
    replies = [seen for seen in difference.ours if not (seen.what == "error 11/0" and seen.source == "10.7.0.66")]
    to_banned = all(seen.at == "second router" and seen.destination.startswith("10.7.0.66") for seen in replies)
    return not difference.theirs and bool(replies) and to_banned and "null route" in difference.host


def _uses_removed_server(difference: Difference) -> bool:
    """Whether the client may have been using the removed server. With persistence, that includes its other ports."""
    removals = [at for at, step in enumerate(difference.before) if step.act is Action.REMOVE]
    if not removals or not all(seen.intact for seen in difference.ours):
        return False
    early = {step.client for step in difference.before[: removals[-1]]}
    return difference.step is None or difference.scenario.persistent or difference.step.client in early


def _port_reused(difference: Difference) -> bool:
    """IPVS keeps the previous connection slightly longer: it affects scheduling, and stays if no server is available."""
    scenario, acts = difference.scenario, Counter(step.act for step in difference.before)
    syns = Counter(step.client for step in scenario.steps[: difference.at + 1] if step.act is Action.SYN)
    stays = scenario.forwarding is Forwarding.FULLNAT and acts[Action.RESET] + acts[Action.SERVER_RESET] > 0
    picked = "at" in difference.fields and ("lc" in scenario.scheduler or stays)
    candidates = 1 if scenario.scheduler in HASH_SCHEDULERS else 2  # a hash allows only one of the two servers
    refused = acts[Action.DRAIN] >= candidates and difference.produced("segment", "reset")
    return max(syns.values(), default=0) > 1 and (picked or refused)


def _syn_to_drained_server(difference: Difference) -> bool:
    step, before = difference.step, difference.before
    if step is None or step.act is not Action.SYN or not any(earlier.act is Action.DRAIN for earlier in before):
        return False
    return any((earlier.client, earlier.act) == (step.client, Action.SYN) for earlier in before)


def _half_closed_and_idle(difference: Difference) -> bool:
    """If only the client has closed, IPVS is in CLOSE_WAIT, whose timeout is not configurable."""
    acts = [step.act for step in difference.before]
    return Action.SILENCE in acts and Action.FIN in acts[: acts.index(Action.SILENCE)] and difference.produced("segment", "reset")


def _after_extension_header(difference: Difference) -> bool:
    """``set_tcp_state`` in ip_vs_proto_tcp.c reads the TCP flags directly after the fixed IPv6 header."""
    version, protocol = difference.scenario.version, difference.scenario.protocol
    return (version, protocol) == (6, Protocol.TCP) and any(step.form is Form.OPTIONS for step in difference.before)


KNOWN_DIFFERENCES: Final = (
    KnownDifference("ICMP errors that the node generates", _director_icmp_error),
    KnownDifference("ICMP error about a packet with IP options", _error_about_options),
    KnownDifference("ICMPv6 error from a real server, with NAT", _error_of_ipv6_server),
    KnownDifference("MTU in an ICMP error between IP versions", _mtu_limited_by_next_hop),
    KnownDifference("Route with an `mtu`", _above_mtu_of_route, ends_comparison=True),
    KnownDifference("IPv6 fragments on a bridge with `br_netfilter`", _reassembled_by_bridge, ends_comparison=True),
    KnownDifference(
        "Null-routed client, if the VIP has a routing table without that null route",
        _reply_bypasses_null_route,
        ends_comparison=True,
    ),
    KnownDifference("Connection whose real server was removed", _uses_removed_server, ends_comparison=True),
    KnownDifference("Closed connection whose source port is reused", _port_reused, ends_comparison=True),
    KnownDifference("SYN on a half-closed connection whose server has weight 0", _syn_to_drained_server, ends_comparison=True),
    KnownDifference("Half-closed connections", _half_closed_and_idle, ends_comparison=True),
    KnownDifference("TCP after IPv6 extension headers", _after_extension_header, ends_comparison=True),
)


def find_known(difference: Difference) -> KnownDifference | None:
    return next((reason for reason in KNOWN_DIFFERENCES if reason.applies(difference)), None)
