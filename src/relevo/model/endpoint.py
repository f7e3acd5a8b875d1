"""Addresses with ports, transport protocols, and the keys of services."""

import enum
from typing import Final

import msgspec

DNS_PORT: Final = 53


class Protocol(enum.StrEnum):
    """Transport protocol of a virtual service."""

    TCP = "TCP"
    UDP = "UDP"
    SCTP = "SCTP"


class Endpoint(msgspec.Struct, frozen=True, order=True, gc=False):
    """An IP address and a port.

    Frozen values cannot form cycles, so those that exist in tens of thousands are excluded from garbage collection
    (``gc=False``), which would otherwise take half the time of a snapshot.
    """

    address: str
    """IP address in canonical text form."""
    port: int = 0
    """Port number; 0 means any port."""

    def __str__(self) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.port}"

    def formatted(self, protocol: Protocol) -> str:
        """Format the endpoint as in keepalived's logs and emails: ``[192.0.2.1]:tcp:80``."""
        return f"[{self.address}]:{protocol.lower()}:{self.port}"


class ServiceKey(msgspec.Struct, frozen=True, order=True, gc=False):
    """Key of a virtual service: protocol, address and port or port range, or a firewall mark."""

    protocol: Protocol
    """Transport protocol; not meaningful for a firewall mark service."""
    endpoint: Endpoint
    """Address and port; for a firewall mark service, the unspecified address of its IP version."""
    mark: int = 0
    """Firewall mark; 0 if there is none."""
    last_port: int = 0
    """Last port of a port range, whose first port is that of ``endpoint``; 0 if the service is not a range."""

    def __str__(self) -> str:
        if self.mark:
            return f"FWM {self.mark}" + (" IPv6" if self.is_ipv6 else "")
        return f"{self.protocol.value} {self.socket_address}"

    @property
    def socket_address(self) -> str:
        """The address with its port or port range: ``192.0.2.1:5000-5999``."""
        return f"{self.endpoint}-{self.last_port}" if self.last_port else str(self.endpoint)

    @property
    def ports(self) -> range:
        """The ports of a range, or the single port."""
        return range(self.endpoint.port, (self.last_port or self.endpoint.port) + 1)

    def with_ports(self, first: int, last: int) -> "ServiceKey":
        """Return the key for these ports of the same address. A range of one port is a single port."""
        return ServiceKey(self.protocol, Endpoint(self.endpoint.address, first), last_port=last if last > first else 0)

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.endpoint.address

    @classmethod
    def of_mark(cls, mark: int, *, ipv6: bool = False) -> "ServiceKey":
        """Return the key of a firewall mark's service."""
        return cls(Protocol.TCP, Endpoint("::" if ipv6 else "0.0.0.0"), mark)  # noqa: S104 - a placeholder, not a bind address
