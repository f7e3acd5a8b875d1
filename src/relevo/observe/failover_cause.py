"""Finds out why the former master went, on the node that took over from it.

Adverts only show whether the master gave up (priority 0) or fell silent. The cause behind that is the last value of the
takeover's ``Reason``, and is amended as evidence comes in. Each source outranks those above it:

    source                      gave up                             fell silent
    adverts alone               handed over, stopped, or a fault    died, or is cut off
    ARP, neighbour discovery                                        its host answers, or does not
    ICMP, for unicast peers     no program there takes adverts      the same
    hellos of ``directors``     the cause that it reports           the cause that it reports; its daemon lived; it was cut off

keepalived and former releases report no cause, so the last row does not apply to them. Times are monotonic.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.model.reason import Reason, Why
from relevo.node.balancer.peer_table import LOST_S, SILENT_S
from relevo.non_utf8 import in_one_line
from relevo.wire.hello import MAX_NAME, Hello, shortened

TAKEOVERS: Final = (Why.MASTER_SILENT, Why.MASTER_GAVE_UP, Why.MASTER_LOWER)
"""Kinds of the reasons for which a router takes over from another one."""
OF_THE_NETWORK: Final = (Why.SILENT_UNTOLD, Why.GAVE_UP_UNTOLD, Why.HOST_GONE, Why.HOST_THERE, Why.DAEMON_GONE)
"""Causes that are known without a hello, the best one last."""
EVIDENCE_S: Final = 30.0
"""Seconds after a takeover in which the network says something of it: later the host may have been switched off."""
LATE_S: Final = 1.0
"""Seconds by which a master may note its departure after the takeover: a hand-over ends with the successor's first advert."""


class Amended(msgspec.Struct, frozen=True):
    """A better ``reason`` for the takeover of ``instance``, which replaces the ``former`` one."""

    instance: str
    former: Reason
    reason: Reason


class _Hello(msgspec.Struct, frozen=True):
    hello: Hello
    at: float


class _Claim(msgspec.Struct, frozen=True):
    """When a director last said in a hello that it is master of an instance."""

    director: str
    at: float


class _Unexplained(msgspec.Struct):
    """A takeover whose cause may still become known. ``director`` is the address of the master's hellos, if it sends any."""

    reason: Reason
    router_id: int
    at: float
    director: str


class Takeovers:
    """The last takeover of each instance, as long as its cause is open, and the last hello of each director."""

    def __init__(self) -> None:
        self._open: dict[str, _Unexplained] = {}  # by instance
        self._heard: dict[str, _Hello] = {}  # by the address of the director
        self._claims: dict[str, _Claim] = {}  # by the name of the instance, as shortened in hellos

    def begin(self, instance: str, router_id: int, reason: Reason, now: float) -> Reason:
        """Note that an instance has become master; return its reason with what is known already."""
        self._open.pop(instance, None)
        if reason.kind not in (Why.MASTER_SILENT, Why.MASTER_GAVE_UP):
            return reason
        silence_s = _silence_s(reason)
        director = self._director_of(instance, master_of(reason), last_advert_at=now - silence_s)
        takeover = _Unexplained(reason, router_id, now, director)
        if (heard := self._heard.get(director)) is not None:
            if (cause := _reported_cause(heard, takeover)) is not None:
                return _with_cause(reason, cause)
            # A master that died may have sent hellos for one interval after its last advert, but not in the last third of the
            # silence. A hello from then shows that its daemon lived.
            if heard.at > now - silence_s / 3:
                return _with_cause(reason, Reason(Why.DAEMON_THERE))
        self._open[instance] = takeover
        return reason

    def _director_of(self, instance: str, master: str, last_advert_at: float) -> str:
        """Return where the hellos of a master come from: adverts may have another address, such as a link-local one."""
        if master in self._heard:
            return master
        claim = self._claims.get(shortened(instance, MAX_NAME))
        return claim.director if claim is not None and last_advert_at - claim.at <= LOST_S else ""

    def hear(self, director: str, hello: Hello, now: float) -> list[Amended]:
        """Take the hello of another director; return the takeovers from that director which the hello explains."""
        before, heard = self._heard.get(director), _Hello(hello, now)
        self._heard[director] = heard
        self._note_claims(director, hello, now)
        if before is None:
            return []
        is_same_daemon = hello.started_at == before.hello.started_at
        amended = []
        for instance, takeover in list(self._open.items()):
            if takeover.director != director:
                continue
            cause = _reported_cause(heard, takeover)
            if cause is None and is_same_daemon and takeover.reason.kind == Why.MASTER_SILENT:
                cause = Reason(Why.WAS_CUT_OFF if now - before.at > SILENT_S else Why.DAEMON_THERE)
            if cause is not None:
                amended.append(Amended(instance, takeover.reason, _with_cause(takeover.reason, cause)))
            if cause is not None or not is_same_daemon:
                del self._open[instance]
        return amended

    def _note_claims(self, director: str, hello: Hello, now: float) -> None:
        """Renew the claims of a director, and forget those that it has not repeated for ``LOST_S``."""
        for instance, claim in list(self._claims.items()):
            if claim.director == director and now - claim.at > LOST_S:
                del self._claims[instance]
        self._claims |= dict.fromkeys(hello.masters, _Claim(director, now))

    def learn(self, master: str, cause: Why, now: float) -> list[Amended]:
        """Take what the network says of the host of a former master: a cause of ``OF_THE_NETWORK``."""
        amended = []
        for instance, takeover in self._open.items():
            former = takeover.reason
            if master_of(former) != master or now - takeover.at > EVIDENCE_S:
                continue
            # Whether the host answers explains a silence. A master that gave up had a host when it said so.
            explains = former.kind == Why.MASTER_SILENT or cause is Why.DAEMON_GONE
            if explains and OF_THE_NETWORK.index(cause) > OF_THE_NETWORK.index(cause_of(former).kind):
                takeover.reason = _with_cause(former, Reason(cause))
                amended.append(Amended(instance, former, takeover.reason))
        return amended

    def ending_of(self, director: str) -> Reason | None:
        """Return why the daemon of a director has ended, if its last hello said so."""
        last = self._heard.get(director)
        return _sanitised(last.hello.ending) if last is not None and last.hello.ending is not None else None


def master_of(reason: Reason) -> str:
    """Return the address of the master that a reason of ``TAKEOVERS`` is about."""
    return str(reason.values[0])


def cause_of(reason: Reason) -> Reason:
    """Return why that master fell silent, or gave it up."""
    cause = reason.values[-1]
    assert isinstance(cause, Reason)
    return cause


def _silence_s(reason: Reason) -> float:
    """Return for how long no advert came before a takeover. A reason has that as text: ``3.6 s``."""
    return float(str(reason.values[1]).removesuffix(" s")) if reason.kind == Why.MASTER_SILENT else 0.0


def _reported_cause(heard: _Hello, takeover: _Unexplained) -> Reason | None:
    """Return why a director says that it left this virtual router. What happened to it after the takeover is not its cause."""
    for departure in heard.hello.departures:
        if takeover.router_id in departure.routers and heard.at - departure.ago_s <= takeover.at + LATE_S:
            return _sanitised(departure.why)
    # A daemon that ends sends priority 0 at once. So its end explains a master that gave up just then, and no silence.
    is_near = takeover.reason.kind == Why.MASTER_GAVE_UP and abs(heard.at - takeover.at) <= LOST_S
    return _sanitised(heard.hello.ending) if is_near and heard.hello.ending is not None else None


def _with_cause(reason: Reason, cause: Reason) -> Reason:
    return Reason(reason.kind, (*reason.values[:-1], cause))


def _sanitised(reason: Reason) -> Reason:
    """Return the words of another host so that they stay a part of one line of a log or a mail."""
    values = (in_one_line(value) if isinstance(value, str) else _sanitised(value) for value in reason.values)
    return Reason(in_one_line(reason.kind), tuple(values))
