"""Rates, shares and the use of limits as text, for ``relevo status`` and ``relevo top``. An unknown value is never shown as 0."""

from __future__ import annotations

from relevo.model.snapshot import BalancerSnapshot, ServerSnapshot, ServiceSnapshot, TrafficRates, Usage
from relevo.observe.wording import RESOURCE_LABELS


def format_size(count: float) -> str:
    """Return a number in about three digits, such as ``1.2k``."""
    for prefix in ("", "k", "M", "G"):
        if count < 1000:
            return f"{count:.1f}{prefix}" if prefix and count < 100 else f"{count:.0f}{prefix}"
        count /= 1000
    return f"{count:.1f}T"


def format_share(server: ServerSnapshot) -> str:
    """Return the actual and the expected share of new connections, such as ``31%/33%``."""
    return "/".join("-" if share is None else f"{share:.0%}" for share in (server.share, server.expected_share))


def format_usage(usage: Usage) -> str:
    limit = "" if usage.fraction is None else f" of {usage.limit} ({usage.fraction:.0%})"
    return f"{usage.used}{limit}, peak {usage.peak}"


def format_success_rate(service: ServiceSnapshot) -> str:
    if service.recent_attempts is None:
        return "not measured: Relevo cannot observe whether these clients are served"
    if service.success_rate is None:
        return "no recent attempts"
    return f"{service.success_rate:.1%} ({service.recent_attempts} attempted)"


def rate_lines(rates: TrafficRates | None, *, all_replies: bool = True) -> list[str]:
    """Return a line for connections and one for bytes and packets. Without ``all_replies``, the replies are a partial total."""
    if rates is None:
        return ["connections/s: not measured yet"]
    refused = "refusals not measured" if rates.refused is None else f"{rates.refused:.1f} refused"
    replies = _direction(rates.bytes_out, rates.packets_out)
    if rates.bytes_out is not None and not all_replies:
        replies += " (without DR/TUN)"
    return [
        f"connections/s: {rates.connections:.1f} new, {refused}",
        f"in: {_direction(rates.bytes_in, rates.packets_in)}; out: {replies}",
    ]


def node_lines(balancer: BalancerSnapshot) -> list[str]:
    """Return the rates of the node, and a line for each of its resources."""
    resources = [f"{RESOURCE_LABELS.get(name, name)}: {format_usage(usage)}" for name, usage in balancer.usage.items()]
    return [*rate_lines(balancer.rates, all_replies=balancer.replies_measured), *resources]


def _direction(bytes_per_s: float | None, packets_per_s: float | None) -> str:
    if bytes_per_s is None:
        return "not measured"
    packets = "" if packets_per_s is None else f", {format_size(packets_per_s)} packets/s"
    return f"{format_size(bytes_per_s)} bytes/s{packets}"
