"""The errors with which a data plane rejects a table change: a kind for programs, and a message for operators.

``str(Refusal(Kind.TOO_MANY_SERVERS, limit=65536))`` is "the table is limited to 65536 servers".
"""

from __future__ import annotations

import enum

import msgspec


class Kind(enum.StrEnum):
    """The error kinds and their messages. Control socket clients receive the kinds, which are stable; messages may change."""

    text: str

    def __new__(cls, kind: str, text: str) -> Kind:
        member = str.__new__(cls, kind)
        member._value_ = kind
        member.text = text
        return member

    SERVICE_EXISTS = "service_exists", "service already exists"
    NO_SERVICE = "no_service", "no such service"
    UNDEFINED_SERVICE = "undefined_service", "service not defined"
    """Like ``NO_SERVICE``, when adding a server: ipvsadm uses a different message for that."""
    DESTINATION_EXISTS = "destination_exists", "destination already exists"
    NO_DESTINATION = "no_destination", "no such destination"
    NO_SCHEDULER = "no_scheduler", "no such scheduler"
    NO_PERMISSION = "no_permission", "the kernel requires CAP_NET_ADMIN in the initial user namespace"
    SYSTEM = "system", "{detail}"
    """Any other kernel error, with the kernel's text."""

    NO_MARKS = "no_marks", "fwmark services require the ipvs or ebpf data plane"
    NO_ANY_PORT = "no_any_port", "wildcard-port services require the ipvs or ebpf data plane"
    NO_PORT_RANGES = "no_port_ranges", "a virtual server with more than {limit} ports requires the ebpf data plane"
    NO_SCTP = "no_sctp", "SCTP services require the ipvs data plane"
    NOT_PERSISTENT = "not_persistent", "wildcard-port services require persistence"
    NO_TRANSLATION = (
        "no_translation",
        "a server of another IP version requires TUN or FULLNAT; a server on a loopback address requires the proxy data plane",
    )
    NO_TUNNEL = "no_tunnel", "the ebpf data plane does not support tunnel type {detail}"
    NO_TUNNEL_CHECKSUM = "no_tunnel_checksum", "the ebpf data plane does not support tunnel checksums"
    NO_TUNNEL_PORT = "no_tunnel_port", "a GUE tunnel requires a port"
    INVALID_ADDRESS = (
        "invalid_address",
        "the kernel rejected this destination (address not unicast, or not of the service's family)",
    )
    INVALID_WEIGHT = "invalid_weight", "weight {detail} is not between 0 and {limit}"
    INVALID_THRESHOLDS = "invalid_thresholds", "the lower threshold is greater than the upper threshold"

    TOO_MANY_SERVICES = "too_many_services", "the table is limited to {limit} services"
    TOO_MANY_SERVERS = "too_many_servers", "the table is limited to {limit} servers"
    TOO_MANY_SERVERS_PER_SERVICE = (
        "too_many_servers_per_service",
        "the ebpf data plane supports at most {limit} servers per service",
    )
    TOO_MANY_LOCAL_ADDRESSES = "too_many_local_addresses", "the table is limited to {limit} local addresses"


class Refusal(msgspec.Struct, frozen=True):
    """The reason why an operation was rejected, with the values for its message."""

    kind: Kind
    detail: str = ""
    limit: int = 0

    def __str__(self) -> str:
        return self.kind.text.format(detail=self.detail, limit=self.limit)
