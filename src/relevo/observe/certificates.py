"""The certificates of a node, and which of them somebody has to replace.

They are the dashboard's, those of the ``SSL`` block, and those that real servers show to checks. A check verifies none unless the
file says so. So a server whose certificate has expired stays in service, while clients refuse it: that is why they are watched.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from relevo.model.certificate import Certificate
from relevo.model.reason import Reason, Why
from relevo.observe.snapshot import CheckSnapshot, ServerSnapshot, Snapshot

NOTICE_S: Final = 14 * 86400.0
NOTICE_SHARE: Final = 0.25
"""A certificate has to be replaced when less than ``NOTICE_S`` and less than this share of its life are left.

Programs that renew certificates do so with a third left. With a quarter they have failed, be it one of 90 days or of six hours.
"""


class Unfit(msgspec.Struct, frozen=True):
    """A certificate that has to be replaced, why, and since when it is too late. ``felt``: clients get it, and it is not valid.

    ``shown_by`` are real servers, none for a file of this node. ``ask`` is the command that says more, or reads a new file.
    """

    name: str
    why: Reason
    since_at: float | None
    ask: str
    shown_by: tuple[str, ...] = ()
    felt: bool = False


class Sighting(NamedTuple):
    """A certificate that a server has shown to one of its checks."""

    certificate: Certificate
    server: ServerSnapshot
    check: CheckSnapshot

    @property
    def reaches_clients(self) -> bool:
        """Whether clients get it too: the server is in service, and was checked at the port to which they are sent."""
        return self.server.gets_connections and self.check.target == self.server.endpoint


def date(at: float) -> str:
    """Format a time in UTC, in which certificates state theirs."""
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(at))


def fault(certificate: Certificate, now: float) -> Why | None:
    """Return why a certificate has to be replaced, ``None`` if it is well."""
    if now >= certificate.ends_at:
        return Why.CERTIFICATE_ENDED
    if now < certificate.begins_at:
        return Why.CERTIFICATE_EARLY
    notice_s = min(NOTICE_S, NOTICE_SHARE * (certificate.ends_at - certificate.begins_at))
    return Why.CERTIFICATE_ENDS if now >= certificate.ends_at - notice_s else None


def of_servers(snapshot: Snapshot) -> Iterator[Sighting]:
    """Yield the certificates that checks have met."""
    for service in snapshot.balancer.services:
        for server in service.servers:
            for check in server.checks:
                if check.certificate is not None:
                    yield Sighting(check.certificate, server, check)


def unfit(snapshot: Snapshot) -> Iterator[Unfit]:
    """Yield the certificates that have to be replaced. Servers with one of the same name are one problem."""
    now = snapshot.taken_at
    for certificate in (snapshot.web_certificate, *snapshot.balancer.certificates):
        if certificate is not None and (why := fault(certificate, now)) is not None:
            yield _unfit(certificate, why, "relevo reload")
    # By the reason too: one server that was forgotten at the last renewal must not hide behind those that end soon.
    alike: dict[tuple[str, Why], list[Sighting]] = {}
    for sighting in of_servers(snapshot):
        if (why := fault(sighting.certificate, now)) is not None:
            alike.setdefault((sighting.certificate.name, why), []).append(sighting)
    for (_, why), sightings in alike.items():
        soonest = min((sighting.certificate for sighting in sightings), key=lambda certificate: certificate.ends_at)
        servers = tuple(dict.fromkeys(sighting.server.endpoint for sighting in sightings))
        is_valid = why is Why.CERTIFICATE_ENDS  # it ends soon, and has not yet
        felt = not is_valid and any(sighting.reaches_clients for sighting in sightings)
        yield _unfit(soonest, why, f"relevo explain {servers[0]}", servers, felt=felt)


def _unfit(certificate: Certificate, why: Why, ask: str, shown_by: tuple[str, ...] = (), *, felt: bool = False) -> Unfit:
    at = certificate.begins_at if why is Why.CERTIFICATE_EARLY else certificate.ends_at
    since_at = at if why is Why.CERTIFICATE_ENDED else None
    return Unfit(certificate.name, Reason(why, (date(at),)), since_at, ask, shown_by, felt)
