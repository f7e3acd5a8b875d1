"""Explains a virtual server: who answers its clients, and what on this node may keep them from an answer.

DOWN for 12 s: its servers have weight 0, the quorum is 1.          the state
The sorry server answers.                                           who answers
The data plane fails: …                                             shield, socket, data plane, firewall
2 of 2 servers get no new connections: …                            the idle servers, each with its reason
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from relevo.model.reason import Reason, Why, in_words, several
from relevo.model.service_table import ShieldState
from relevo.observe.explain.sentence import MENTIONED_S, Sentence, span
from relevo.observe.explain.servers import why_idle
from relevo.observe.snapshot import BalancerSnapshot, InstanceSnapshot, ServiceSnapshot, Snapshot

MAX_NAMED: Final = 5
"""Servers that a sentence about a virtual server names."""


def state_of_service(virtual: ServiceSnapshot) -> str:
    """Return the state of a virtual server in a word."""
    if virtual.up:
        return "UP"
    return "SORRY" if virtual.uses_sorry_server else "DOWN"


def service(virtual: ServiceSnapshot, balancer: BalancerSnapshot, now: float) -> Iterator[Sentence]:
    """Explain the state of a virtual server."""
    yield Sentence(
        "{state} for {time}: its servers have weight {weight}, the quorum is {quorum}.",
        state="UP" if virtual.up else "DOWN",
        time=span(now - virtual.since_at),
        weight=virtual.live_weight,
        quorum=virtual.quorum,
    )
    yield from _who_answers(virtual)
    if virtual.shield is not None:
        yield from _shield(virtual.shield, now)
    if virtual.listening:
        yield Sentence("It does not listen: {reason}.", reason=virtual.listening)
    if balancer.plane_error:
        yield Sentence("The data plane fails: {reason}.", reason=balancer.plane_error)
    if filtered := firewall(balancer, now):
        yield filtered
    yield from _idle_servers(virtual, now)


def _who_answers(virtual: ServiceSnapshot) -> Iterator[Sentence]:
    if virtual.waits:
        yield Sentence("It takes no connections yet: it waits for the first results of its checks.")
    if virtual.uses_sorry_server:
        yield Sentence("The sorry server answers.")
    elif not virtual.up and any(real.gets_connections for real in virtual.servers):
        yield Sentence("The servers that are left answer: it has no sorry server.")
    elif not virtual.up:
        yield Sentence("Nobody answers: it has no sorry server.")


def _idle_servers(virtual: ServiceSnapshot, now: float) -> Iterator[Sentence]:
    servers = virtual.real_servers
    idle = [real for real in servers if real.unused or not real.gets_connections]
    if not idle:
        return
    named = [Reason(Why.WHO, (real.endpoint, why_idle(real, now))) for real in idle[:MAX_NAMED]]
    if len(idle) > MAX_NAMED:
        named.append(in_words("…"))
    yield Sentence(
        "{count} of {all} servers get no new connections: {named}.", count=len(idle), all=len(servers), named=several(named)
    )


def _shield(shield: ShieldState, now: float) -> Iterator[Sentence]:
    rate = shield.strangers_per_s
    if shield.since_at is not None:
        yield Sentence(
            "Its shield has been up for {time}: unknown clients, who send {rate} SYNs a second, must first prove their address.",
            time=span(now - shield.since_at),
            rate=rate,
        )
    elif shield.above is not None:
        yield Sentence(
            "Its shield goes up when unknown clients send more than {above} SYNs a second; now it is {rate}.",
            above=shield.above,
            rate=rate,
        )
    if shield.offenders:
        named = ", ".join(offender.source for offender in shield.offenders)
        yield Sentence("Sources above their limits get no new connections, most often {named}.", named=named)


def firewall(balancer: BalancerSnapshot, now: float) -> Sentence | None:
    """Say what the host's firewall has dropped, and when. The plane counts neither by client nor by service."""
    count = balancer.packets.get("drop_filtered")
    if not count:
        return None
    if balancer.filtered_at is None:
        return Sentence("The firewall of this host has dropped first packets ({count} in all); when is not known.", count=count)
    values = {"count": count, "time": span(now - balancer.filtered_at)}
    if is_filtering(balancer, now):
        return Sentence(
            "The firewall of this host drops first packets, of whichever clients ({count} in all, the last {time} ago): "
            "nft list ruleset.",
            **values,
        )
    return Sentence("The firewall of this host has dropped no first packet for {time} ({count} before that).", **values)


def is_filtering(balancer: BalancerSnapshot, now: float) -> bool:
    """Whether the host's firewall has dropped a first packet so lately that it may be why a client gets no answer."""
    return balancer.filtered_at is not None and now - balancer.filtered_at < MENTIONED_S


def elsewhere(snapshot: Snapshot, virtual: ServiceSnapshot) -> Iterator[Sentence]:
    """Say why a service that is well has no clients here."""
    if (router := moved_elsewhere(snapshot, virtual.address)) is not None:
        yield Sentence("Clients do not come to this node: {name} is {state} here.", name=router.name, state=router.state)


def moved_elsewhere(snapshot: Snapshot, address: str) -> InstanceSnapshot | None:
    """Return the virtual router that has an address, if this node is not its master."""
    for router in snapshot.director.instances:
        if router.state != "MASTER" and any(virtual.partition("/")[0] == address for virtual in router.addresses):
            return router
    return None


def other_service(balancer: BalancerSnapshot) -> Iterator[Sentence]:
    """Explain a service that the plane has, and the file has not."""
    yield Sentence("It is not in the file: Relevo does not check its servers, and relevo ipvsadm -L -n lists them.")
    if balancer.plane == "ipvs":
        yield Sentence("It is the kernel's, and a reload leaves it alone.")
    else:
        yield Sentence("It was added by relevo ipvsadm, and does not outlast a restart of the daemon or its balancer.")
