"""The sentences of ``relevo explain`` and the dashboard: why an instance, a route, a virtual or a real server has its state.

    VI_1
      MASTER for 1 min 0 s: no advert received for 3.6 s.
      Its priority is 150 = 100 +50 (eth1).
      It stays master until it fails, or hears an advert of higher priority.

``explain`` finds the subject in a snapshot; ``instance``, ``route``, ``service`` and ``server`` yield the sentences.
Any sentence may be reworded, together with its Spanish in ``web.words``: programs read the snapshot, not these texts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise
from typing import Any, Final

from relevo.model.reason import Reason, Why, in_words, several
from relevo.model.table import ShieldState
from relevo.observe.certificates import date
from relevo.observe.names import (
    is_named,
    is_same,
    names_in_router,
    names_of_director,
    names_of_other,
    names_of_server,
    names_of_service,
    names_of_sorry_server,
    server_and_service,
    title,
)
from relevo.observe.snapshot import (
    BalancerSnapshot,
    BgpRouteSnapshot,
    CheckSnapshot,
    DroppedSnapshot,
    InstanceSnapshot,
    ServerSnapshot,
    ServiceSnapshot,
    Snapshot,
    TrackerSnapshot,
)

MAX_NAMED: Final = 5
"""Servers that a sentence about a virtual server names."""
MENTIONED_S: Final = 60.0
"""Seconds for which a dropped advert is worth a sentence; more where adverts are rarer."""
WAITING: Final = {
    "nopreempt": "It does not take over from the master of lower priority: nopreempt.",
    "handed_over": "It does not take over, because it was handed over; relevo failover {name} --back ends that.",
    "data_plane": "It does not take over yet: its data plane is not ready.",
    "connections": "It does not take over yet: it has not every connection of the master.",
    "preempt_delay": "It does not take over yet: preempt_delay.",
}
"""Why a backup lets a master of lower priority be, by ``InstanceSnapshot.waiting``."""


class Sentence:
    """A template, and what stands in its braces: by the template the dashboard finds the same sentence in Spanish.

    A value that is a ``Reason`` is translated too; a text stays, as a name or the words of somebody else. Templates stand in the
    calls themselves, where the test of the translations looks for them.
    """

    __slots__ = ("template", "values")

    def __init__(self, template: str, **values: Any) -> None:
        self.template = template
        self.values = values

    def __str__(self) -> str:
        return self.template.format(**self.values)

    def __repr__(self) -> str:
        return f"Sentence({str(self)!r})"


def explain(snapshot: Snapshot, subject: str) -> list[tuple[str, list[Sentence]]]:
    """Return a heading and sentences for everything that ``subject`` names.

    ``subject`` is the name of an instance or a sync group, an announced prefix, a virtual or a real server, in any spelling.
    """
    subject, of_service = server_and_service(subject)
    is_meant = partial(is_named, is_same, subject)
    now = snapshot.taken_at
    members = {name for group in snapshot.director.groups if is_meant(group.name) for name in group.members}
    routers = [router for router in snapshot.director.instances if router.name in members or is_meant(router.name)]
    routes = [announced for announced in snapshot.bgp.routes if is_meant(announced.prefix, announced.prefix.split("/")[0])]
    explained = [(router.name, [*instance(router, now)]) for router in routers]
    explained += [(announced.prefix, [*route(announced, now)]) for announced in routes]
    for virtual in snapshot.balancer.services:
        if of_service and not is_named(is_same, of_service, *names_of_service(virtual)):
            continue
        if not of_service and is_meant(*names_of_service(virtual)):
            explained.append((title(virtual), [*service(virtual, snapshot.balancer, now), *elsewhere(snapshot, virtual)]))
        for real in virtual.servers:
            if is_meant(*names_of_server(real, virtual)):
                explained.append((f"{real.endpoint} of {title(virtual)}", [*server(real, now), *elsewhere(snapshot, virtual)]))
    for name in snapshot.balancer.other_services:
        if not of_service and is_meant(*names_of_other(name)):
            explained.append((name, [*other_service(snapshot.balancer)]))
    return explained or [*_by_secondary_names(snapshot, is_meant)]


def _by_secondary_names(snapshot: Snapshot, is_meant: Callable[..., bool]) -> Iterator[tuple[str, list[Sentence]]]:
    """Explain an instance by its address, interface or tracker; a sorry server; a BFD session; another director."""
    now = snapshot.taken_at
    for router in snapshot.director.instances:
        if is_meant(*names_in_router(router)):
            yield router.name, [*instance(router, now)]
    for virtual in snapshot.balancer.services:
        if is_meant(*names_of_sorry_server(virtual)):
            sorry = Sentence("It is the sorry server: it answers while the quorum is missing.")
            unused = Sentence("It is not in the data plane, and gets no connections.")
            yield f"{virtual.sorry_server} of {title(virtual)}", [sorry, unused]
    for session in snapshot.director.sessions:
        if is_meant(session.name, session.neighbour):
            values = {"state": session.state, "time": span(now - session.since_at), "reason": session.reason}
            yield session.name, [Sentence("{state} for {time}: {reason}.", **values)]
    silent = {director.address: director for director in snapshot.balancer.silent_directors}
    for missed in silent.values():
        if is_meant(*names_of_director(missed.name, missed.address)):
            since = Sentence("{state} for {time}.", state="SILENT", time=span(now - missed.since_at))
            yield f"director {missed.name or missed.address}", [since]
    for director in snapshot.balancer.directors:
        if director.address not in silent and is_meant(*names_of_director(director.name, director.address)):
            state: Reason | str = director.level or "-"
            if director.worst:
                state = Reason(Why.OF, (director.level, director.why or director.worst))
            sentence = Sentence("It said {time} ago how it is: {state}.", time=span(now - director.heard_at), state=state)
            yield f"director {director.name}", [sentence]


# -- states in a word, for tables -------------------------------------------------------------------------------------


def state_of_service(virtual: ServiceSnapshot) -> str:
    """Return the state of a virtual server in a word."""
    if virtual.up:
        return "UP"
    return "SORRY" if virtual.uses_sorry_server else "DOWN"


def state_of_server(real: ServerSnapshot) -> str:
    """Return the state of a real server in a word: what an administrator said comes before its checks."""
    if real.order in ("drain", "maint"):  # a weight is an order too, and no state
        return real.order.upper()
    if real.sorry or real.kept:
        return "SORRY" if real.sorry else "KEPT"
    return "UP" if real.up else "DOWN"


def worst_check(real: ServerSnapshot) -> Reason | None:
    """Return the last result of a check that fails, else of any; ``None`` without one."""
    checks = (check for check in real.checks if check.last_result)
    worst = min(checks, key=lambda check: check.up, default=None)
    return None if worst is None else Reason(Why.OF, (worst.kind, worst.why or worst.last_result))


def ordered(real: ServerSnapshot, now: float) -> str:
    """Say what an administrator ordered, as a part of a line: ``drained by anna, 12 min ago: disk swap``."""
    if real.ordered_at is None:
        return real.order
    text = str(_order(real, now)).removesuffix(".")
    return text[:1].lower() + text[1:]


def is_ordered_out(real: ServerSnapshot) -> bool:
    """Whether an administrator is the cause that a server gets no new connections: another weight than 0 is none."""
    return real.order in ("drain", "maint", "weight 0")


def remarks(real: ServerSnapshot, now: float) -> list[Reason | str]:
    """Return what a table says of a server besides its checks: who gave an order, and why it is not used."""
    candidates = (ordered(real, now), "" if is_ordered_out(real) else real.unused)
    return [remark for remark in candidates if remark]


def moved_elsewhere(snapshot: Snapshot, address: str) -> InstanceSnapshot | None:
    """Return the virtual router that has an address, if this node is not its master."""
    for router in snapshot.director.instances:
        if router.state != "MASTER" and any(virtual.partition("/")[0] == address for virtual in router.addresses):
            return router
    return None


def dropped_lately(router: InstanceSnapshot, now: float) -> DroppedSnapshot | None:
    """Return the last advert that was not admitted, if its sender may still be there."""
    last = router.dropped
    return last if last is not None and now - last.at <= max(router.master_down_s, MENTIONED_S) else None


# -- VRRP -------------------------------------------------------------------------------------------------------------


def instance(router: InstanceSnapshot, now: float) -> Iterator[Sentence]:
    """Explain the state of a virtual router. The first sentence says what tables have in columns of their own."""
    yield Sentence(
        "{state} for {time}: {reason}.",
        state=router.state,
        time=span(now - router.since_at),
        reason=router.why or router.reason,
    )
    if router.took_over_at is not None and router.took_over != router.why:
        yield Sentence("It last took over {time} ago: {reason}.", time=span(now - router.took_over_at), reason=router.took_over)
    shares = [f"{tracker.contribution:+d} ({tracker.name})" for tracker in router.trackers if tracker.contribution]
    if router.is_last_resort:
        yield Sentence("Its priority is 1 while something fails here, so that a node that is well takes over.")
    elif shares:
        total = " ".join([str(router.base_priority), *shares])
        yield Sentence("Its priority is {priority} = {sum}.", priority=router.priority, sum=total)
    else:
        yield Sentence("Its priority is {priority}.", priority=router.priority)
    yield from _what_next(router)
    yield from _dropped(router, now)
    yield from (_tracked(tracker) for tracker in router.trackers if tracker.fault or tracker.value is None)


def _what_next(router: InstanceSnapshot) -> Iterator[Sentence]:
    """Say what an instance waits for."""
    down = f"{router.master_down_s:.3g} s"
    match router.state:
        case "MASTER":
            yield Sentence("It stays master until it fails, or hears an advert of higher priority.")
            yield Sentence(
                "If it falls silent, other nodes take over; one with the same settings does so after {time}.", time=down
            )
        case "BACKUP" if router.master_address:
            master, priority = router.master_address, router.master_priority
            yield Sentence("The master is {master}, with priority {priority}.", master=master, priority=priority)
            if router.waiting in WAITING:
                yield Sentence(WAITING[router.waiting], name=router.name)
            elif router.priority > router.master_priority:  # whose adverts no longer restart its timer (RFC 9568 §6.4.2)
                yield Sentence("It takes over soon, because its own priority is higher.")
            yield Sentence("If the master falls silent, it takes over {time} after the last advert.", time=down)
        case "BACKUP":
            yield Sentence("It has heard no master yet, and takes over if none is heard for {time}.", time=down)
        case "FAULT":
            yield Sentence("It takes part again when this is over: {faults}.", faults=router.why or router.reason)


def _dropped(router: InstanceSnapshot, now: float) -> Iterator[Sentence]:
    """Name another node whose adverts come and are not admitted: each of the two takes the other for dead."""
    if (last := dropped_lately(router, now)) is not None:
        yield Sentence(
            "Adverts of {source} are dropped, the last one {time} ago: {reason}.",
            source=last.source,
            time=span(now - last.at),
            reason=last.reason,
        )
        yield Sentence("It may be master too: relevo pair compares the files of both.")


def _tracked(tracker: TrackerSnapshot) -> Sentence:
    """Explain a tracker that is not known, or that is a fault."""
    values = {"kind": tracker.kind, "name": tracker.name}
    if tracker.value is None:
        return Sentence("track_{kind} {name} is unknown, and not counted.", **values)
    if tracker.kind == "file":
        return Sentence("track_{kind} {name} has the number {number}, which is a fault.", number=tracker.value, **values)
    if tracker.reverse:
        return Sentence("track_{kind} {name} is up, which is a fault.", **values)
    return Sentence("track_{kind} {name} is down, which is a fault.", **values)


# -- routes -----------------------------------------------------------------------------------------------------------


def route(announced: BgpRouteSnapshot, now: float) -> Iterator[Sentence]:
    """Explain why a route is announced, or is not."""
    state = "ANNOUNCED" if announced.announced else "WITHHELD"
    yield Sentence("{state} for {time}.", state=state, time=span(now - announced.since_at))
    if not announced.announced:
        yield Sentence("It is announced when this is over: {reason}.", reason=announced.detail)
    elif not announced.neighbours:
        yield Sentence("No neighbour is told so far.")
    else:
        neighbours, prefix = ", ".join(announced.neighbours), announced.prefix
        yield Sentence("{neighbours} are told that traffic for {prefix} may come here.", neighbours=neighbours, prefix=prefix)


# -- virtual and real servers -----------------------------------------------------------------------------------------


def service(virtual: ServiceSnapshot, balancer: BalancerSnapshot, now: float) -> Iterator[Sentence]:
    """Explain the state of a virtual server."""
    yield Sentence(
        "{state} for {time}: its servers have weight {weight}, the quorum is {quorum}.",
        state="UP" if virtual.up else "DOWN",
        time=span(now - virtual.since_at),
        weight=virtual.live_weight,
        quorum=virtual.quorum,
    )
    if virtual.waits:
        yield Sentence("It takes no connections yet: it waits for the first results of its checks.")
    if virtual.uses_sorry_server:
        yield Sentence("The sorry server answers.")
    elif not virtual.up and any(real.gets_connections for real in virtual.servers):
        yield Sentence("The servers that are left answer: it has no sorry server.")
    elif not virtual.up:
        yield Sentence("Nobody answers: it has no sorry server.")
    if virtual.shield is not None:
        yield from _shield(virtual.shield, now)
    if virtual.listening:
        yield Sentence("It does not listen: {reason}.", reason=virtual.listening)
    if balancer.plane_error:
        yield Sentence("The data plane fails: {reason}.", reason=balancer.plane_error)
    if filtered := firewall(balancer, now):
        yield filtered
    if idle := [real for real in virtual.real_servers if real.unused or not real.gets_connections]:
        named = [Reason(Why.WHO, (real.endpoint, _why_out(real, now))) for real in idle[:MAX_NAMED]]
        if len(idle) > MAX_NAMED:
            named.append(in_words("…"))
        counts = {"count": len(idle), "all": len(virtual.real_servers)}
        yield Sentence("{count} of {all} servers get no new connections: {named}.", **counts, named=several(named))


def is_filtering(balancer: BalancerSnapshot, now: float) -> bool:
    """Whether the host's firewall has dropped a first packet so lately that it may be why a client gets no answer."""
    return balancer.filtered_at is not None and now - balancer.filtered_at < MENTIONED_S


def firewall(balancer: BalancerSnapshot, now: float) -> Sentence | None:
    """Say what the host's firewall has dropped, and when. The plane counts neither by client nor by service."""
    if not (count := balancer.packets.get("drop_filtered")):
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


def other_service(balancer: BalancerSnapshot) -> Iterator[Sentence]:
    """Explain a service that the plane has, and the file has not."""
    yield Sentence("It is not in the file: Relevo does not check its servers, and relevo ipvsadm -L -n lists them.")
    if balancer.plane == "ipvs":
        yield Sentence("It is the kernel's, and a reload leaves it alone.")
    else:
        yield Sentence("It was added by relevo ipvsadm, and does not outlast a restart of the daemon or its balancer.")


def elsewhere(snapshot: Snapshot, virtual: ServiceSnapshot) -> Iterator[Sentence]:
    """Say why a service that is well has no clients here."""
    if (router := moved_elsewhere(snapshot, virtual.address)) is not None:
        yield Sentence("Clients do not come to this node: {name} is {state} here.", name=router.name, state=router.state)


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


def _why_out(real: ServerSnapshot, now: float) -> Reason | str:
    if is_ordered_out(real):
        return ordered(real, now)
    if real.unused:
        return real.unused
    failed = next((check for check in real.checks if not check.up), None)
    if failed is None:  # a daemon of a former release does not say why
        return ordered(real, now) or "weight 0"
    return Reason(Why.OF, (failed.kind, failed.why or failed.last_result or "-"))


def server(real: ServerSnapshot, now: float) -> Iterator[Sentence]:
    """Explain the state of a real server."""
    yield Sentence("{state} for {time}.", state="UP" if real.up else "DOWN", time=span(now - real.since_at))
    if real.source:
        yield Sentence("It is not in the file, but comes from {source}.", source=real.source)
    if real.sorry:
        yield Sentence("It is the sorry server: it answers while the quorum is missing.")
    if real.order:
        yield _order(real, now)
    if real.ordered_at is not None:
        yield Sentence("It stays so, whatever its checks say; relevo server … ready ends that.")
    if real.kept:
        yield Sentence("Its checks fail, but it stays: too many others do (max_unavailable).")
    if real.grows:
        yield Sentence("It came back lately, and its weight grows (slow_start).")
    if real.unused and not is_ordered_out(real):
        yield Sentence("It gets no new connections: {reason}.", reason=real.unused)
    if real.in_plane:
        yield Sentence(
            "The data plane gives it weight {weight}; the file says {declared}. It has {active} connections.",
            weight=real.weight,
            declared=real.declared_weight,
            active=real.active,
        )
    elif not real.unused:
        yield Sentence("It is not in the data plane, and gets no connections.")
    yield from (_check(check, now) for check in real.checks)
    # Several checks of a server meet the same certificate.
    for certificate in dict.fromkeys(check.certificate for check in real.checks if check.certificate is not None):
        begins, ends = date(certificate.begins_at), date(certificate.ends_at)
        yield Sentence(
            "Its certificate for {name} is valid from {begins} to {ends}.", name=certificate.name, begins=begins, ends=ends
        )


def _order(real: ServerSnapshot, now: float) -> Sentence:
    """Say who ordered what a server does, when, and why if a reason was given. Former releases kept only the order."""
    if real.ordered_at is None:
        return Sentence("An administrator said {order} (relevo server), whatever its checks say.", order=real.order)
    reason = f": {real.order_reason}" if real.order_reason else ""
    values = {"who": real.ordered_by, "time": span(now - real.ordered_at), "reason": reason}
    match real.order:
        case "drain":
            return Sentence("Drained by {who}, {time} ago{reason}.", **values)
        case "maint":
            return Sentence("Taken out of service by {who}, {time} ago{reason}.", **values)
    return Sentence("Given {order} by {who}, {time} ago{reason}.", order=real.order, **values)


def _check(check: CheckSnapshot, now: float) -> Sentence:
    if check.is_hindered:
        return Sentence(
            "{kind} {target} was {result}. Its verdict stays.", kind=check.kind, target=check.target, result=check.why
        )
    if check.last_at is None:
        return Sentence("{kind} has not run yet.", kind=check.kind)
    result = check.why or check.last_result
    values = {"kind": check.kind, "target": check.target, "result": result, "time": span(now - check.last_at)}
    if check.up and not check.failures:  # while it retries, a check is up though its last probe has failed
        return Sentence("{kind} {target} succeeded {time} ago: {result}.", **values)
    return Sentence(
        "{kind} {target} fails, {failures} times in a row, last {time} ago: {result}.", failures=check.failures, **values
    )


# -- times ------------------------------------------------------------------------------------------------------------

UNITS: Final = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))


def span(seconds: float) -> str:
    """Format a duration in its two largest units."""
    if seconds < 10:
        return f"{max(0.0, seconds):.1f} s"
    whole = int(seconds)
    for (unit, size), (smaller, part) in pairwise(UNITS):
        if whole >= size:
            return f"{whole // size} {unit} {whole % size // part} {smaller}"
    return f"{whole} s"
