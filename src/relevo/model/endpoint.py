"""Addresses with ports, and transport protocols."""

from __future__ import annotations

import enum

import msgspec


class Protocol(enum.StrEnum):
    """Transport protocol of a virtual service."""

    TCP = "TCP"
    UDP = "UDP"
    SCTP = "SCTP"


class Endpoint(msgspec.Struct, frozen=True, order=True, gc=False):
    """An address and a port.

    There are tens of thousands of some values, this one among them. Frozen ones are never in a cycle, so that the garbage
    collector need not look at them (``gc=False``): it took half the time of a snapshot.
    """

    address: str
    """In canonical text form."""
    port: int = 0
    """0 means any."""

    def __str__(self) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.port}"

    def formatted(self, protocol: Protocol) -> str:
        """Format the endpoint as keepalived's logs and mails do: ``[192.0.2.1]:tcp:80``."""
        return f"[{self.address}]:{protocol.lower()}:{self.port}"
