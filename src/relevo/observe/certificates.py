"""Finds the TLS certificates that must be replaced.

This covers the certificates of the dashboard, of the ``SSL`` block, and those that real servers present to health checks. Checks
verify certificates only if configured to, so a server with an expired certificate stays in service while clients reject it.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import CheckSnapshot, ServerSnapshot, Snapshot
from relevo.model.tls import Certificate

NOTICE_S: Final = 14 * 86400.0
NOTICE_FRACTION: Final = 0.25
"""A certificate must be replaced when its remaining validity is below both ``NOTICE_S`` and this fraction of its lifetime.

Renewal tools act when a third is left, so a quarter means that renewal has failed, whether the lifetime is 90 days or 6 hours.
"""


class CertificateProblem(msgspec.Struct, frozen=True):
    """A certificate that must be replaced. ``affects_clients`` is set if it is invalid and served to clients.

    ``presented_by`` lists real servers; it is empty for a local file. ``command`` shows details or loads a new file.
    """

    name: str
    reason: Reason
    since_at: float | None
    command: str
    presented_by: tuple[str, ...] = ()
    affects_clients: bool = False


class PresentedCertificate(NamedTuple):
    certificate: Certificate
    server: ServerSnapshot
    check: CheckSnapshot

    @property
    def reaches_clients(self) -> bool:
        """Whether clients also get this certificate: the server is in service and was checked on its service port."""
        return self.server.gets_connections and self.check.target == self.server.endpoint


def format_date(at: float) -> str:
    """Format a time in UTC, the time zone that certificates use."""
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(at))


def replacement_reason(certificate: Certificate, now: float) -> ReasonKind | None:
    if now >= certificate.ends_at:
        return ReasonKind.CERTIFICATE_EXPIRED
    if now < certificate.begins_at:
        return ReasonKind.CERTIFICATE_EARLY
    notice_s = min(NOTICE_S, NOTICE_FRACTION * (certificate.ends_at - certificate.begins_at))
    return ReasonKind.CERTIFICATE_EXPIRES if now >= certificate.ends_at - notice_s else None


def server_certificates(snapshot: Snapshot) -> Iterator[PresentedCertificate]:
    for service in snapshot.balancer.services:
        for server in service.servers:
            for check in server.checks:
                if check.certificate is not None:
                    yield PresentedCertificate(check.certificate, server, check)


def to_replace(snapshot: Snapshot) -> Iterator[CertificateProblem]:
    """Yield the certificates that must be replaced. Servers whose certificates have the same name are grouped."""
    now = snapshot.taken_at
    for certificate in (snapshot.web_certificate, *snapshot.balancer.certificates):
        if certificate is not None and (kind := replacement_reason(certificate, now)) is not None:
            yield _problem(certificate, kind, "relevo reload")
    # Also group by reason, so that one expired certificate is not hidden among those that expire soon.
    groups: dict[tuple[str, ReasonKind], list[PresentedCertificate]] = {}
    for presented in server_certificates(snapshot):
        if (kind := replacement_reason(presented.certificate, now)) is not None:
            groups.setdefault((presented.certificate.name, kind), []).append(presented)
    for (_, kind), group in groups.items():
        soonest = min((presented.certificate for presented in group), key=lambda certificate: certificate.ends_at)
        servers = tuple(dict.fromkeys(presented.server.endpoint for presented in group))
        is_valid = kind is ReasonKind.CERTIFICATE_EXPIRES  # expires soon, but has not expired yet
        affects_clients = not is_valid and any(presented.reaches_clients for presented in group)
        yield _problem(soonest, kind, f"relevo explain {servers[0]}", servers, affects_clients=affects_clients)


def _problem(
    certificate: Certificate, kind: ReasonKind, command: str, presented_by: tuple[str, ...] = (), *, affects_clients: bool = False
) -> CertificateProblem:
    at = certificate.begins_at if kind is ReasonKind.CERTIFICATE_EARLY else certificate.ends_at
    since_at = at if kind is ReasonKind.CERTIFICATE_EXPIRED else None
    reason = Reason(kind, (format_date(at),))
    return CertificateProblem(certificate.name, reason, since_at, command, presented_by, affects_clients)
