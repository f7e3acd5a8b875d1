"""Finds the TLS certificates that must be replaced.

This covers the certificates of the dashboard, of the ``SSL`` block, and those that real servers present to health checks. Checks
verify certificates only if configured to, so a server with an expired certificate stays in service while clients reject it.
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
"""A certificate must be replaced when its remaining validity is below both ``NOTICE_S`` and this fraction of its lifetime.

Renewal tools act when a third is left, so a quarter means that renewal has failed, whether the lifetime is 90 days or 6 hours.
"""


class Unfit(msgspec.Struct, frozen=True):
    """A certificate that must be replaced, with the reason and the expiry time. ``felt``: it is invalid and served to clients.

    ``shown_by`` lists real servers, and is empty for a local file. ``ask`` is the command that shows details or loads a new file.
    """

    name: str
    why: Reason
    since_at: float | None
    ask: str
    shown_by: tuple[str, ...] = ()
    felt: bool = False


class Sighting(NamedTuple):
    """A certificate that a server presented to one of its checks."""

    certificate: Certificate
    server: ServerSnapshot
    check: CheckSnapshot

    @property
    def reaches_clients(self) -> bool:
        """Whether clients also get this certificate: the server is in service and was checked on its service port."""
        return self.server.gets_connections and self.check.target == self.server.endpoint


def date(at: float) -> str:
    """Format a time in UTC, the time zone that certificates use."""
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(at))


def fault(certificate: Certificate, now: float) -> Why | None:
    """Return why a certificate must be replaced, or ``None``."""
    if now >= certificate.ends_at:
        return Why.CERTIFICATE_ENDED
    if now < certificate.begins_at:
        return Why.CERTIFICATE_EARLY
    notice_s = min(NOTICE_S, NOTICE_SHARE * (certificate.ends_at - certificate.begins_at))
    return Why.CERTIFICATE_ENDS if now >= certificate.ends_at - notice_s else None


def of_servers(snapshot: Snapshot) -> Iterator[Sighting]:
    """Yield the certificates that servers presented to health checks."""
    for service in snapshot.balancer.services:
        for server in service.servers:
            for check in server.checks:
                if check.certificate is not None:
                    yield Sighting(check.certificate, server, check)


def unfit(snapshot: Snapshot) -> Iterator[Unfit]:
    """Yield the certificates that must be replaced. Servers whose certificates have the same name are grouped."""
    now = snapshot.taken_at
    for certificate in (snapshot.web_certificate, *snapshot.balancer.certificates):
        if certificate is not None and (why := fault(certificate, now)) is not None:
            yield _unfit(certificate, why, "relevo reload")
    # Also group by reason, so that one expired certificate is not hidden among those that expire soon.
    alike: dict[tuple[str, Why], list[Sighting]] = {}
    for sighting in of_servers(snapshot):
        if (why := fault(sighting.certificate, now)) is not None:
            alike.setdefault((sighting.certificate.name, why), []).append(sighting)
    for (_, why), sightings in alike.items():
        soonest = min((sighting.certificate for sighting in sightings), key=lambda certificate: certificate.ends_at)
        servers = tuple(dict.fromkeys(sighting.server.endpoint for sighting in sightings))
        is_valid = why is Why.CERTIFICATE_ENDS  # expires soon, but has not expired yet
        felt = not is_valid and any(sighting.reaches_clients for sighting in sightings)
        yield _unfit(soonest, why, f"relevo explain {servers[0]}", servers, felt=felt)


def _unfit(certificate: Certificate, why: Why, ask: str, shown_by: tuple[str, ...] = (), *, felt: bool = False) -> Unfit:
    at = certificate.begins_at if why is Why.CERTIFICATE_EARLY else certificate.ends_at
    since_at = at if why is Why.CERTIFICATE_ENDED else None
    return Unfit(certificate.name, Reason(why, (date(at),)), since_at, ask, shown_by, felt)
