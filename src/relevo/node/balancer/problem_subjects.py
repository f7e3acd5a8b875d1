"""The subject and the suggested command of a problem that the balancer raises for a service."""

from __future__ import annotations

from relevo.model import ServiceKey


def subject_of(key: ServiceKey) -> str:
    return f"mark {key.mark}" if key.mark else str(key)


def explain_command(key: ServiceKey) -> str:
    return f"relevo explain '{subject_of(key)}'" if key.mark else f"relevo explain {key.socket_address}"
