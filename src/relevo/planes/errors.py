"""Why a plane refuses a change of its table: a kind for programs, and a text for people.

``str(Refusal(Kind.MANY_SERVERS, limit=65536))`` is "no room for more than 65536 servers: restart to resize the table".
"""

from __future__ import annotations

import enum

import msgspec


class Kind(enum.StrEnum):
    """Each kind with its text, and there only. Clients of the control socket get the kinds: those do not change, texts may."""

    text: str

    def __new__(cls, kind: str, text: str) -> Kind:
        member = str.__new__(cls, kind)
        member._value_ = kind
        member.text = text
        return member

    SERVICE_EXISTS = "service_exists", "service already exists"
    NO_SERVICE = "no_service", "no such service"
    UNDEFINED_SERVICE = "undefined_service", "service not defined"
    """As ``NO_SERVICE``, for a new server: ipvsadm has other words for it."""
    DESTINATION_EXISTS = "destination_exists", "destination already exists"
    NO_DESTINATION = "no_destination", "no such destination"
    NO_SCHEDULER = "no_scheduler", "no such scheduler"
    NO_RIGHT = "no_right", "the kernel requires CAP_NET_ADMIN in the initial user namespace"
    SYSTEM = "system", "{detail}"
    """Any other error of the kernel, in its own words."""

    NO_MARKS = "no_marks", "a firewall mark's service needs plane ipvs or ebpf"
    NO_ANY_PORT = "no_any_port", "a service of every port needs plane ipvs or ebpf"
    NO_SCTP = "no_sctp", "an SCTP service needs plane ipvs"
    NOT_PERSISTENT = "not_persistent", "a service of every port needs persistence"
    NO_FORWARDING = "no_forwarding", "the kernel's IPVS cannot forward by {detail}"
    NO_TRANSLATION = (
        "no_translation",
        "a server of another IP version needs TUN or FULLNAT; one at a loopback address, plane proxy",
    )
    NO_TUNNEL = "no_tunnel", "no tunnels of type {detail} on the ebpf plane"
    NO_TUNNEL_CHECKSUM = "no_tunnel_checksum", "no checksums in tunnels on the ebpf plane"
    NO_TUNNEL_PORT = "no_tunnel_port", "a GUE tunnel needs a port"
    WRONG_ADDRESS = "wrong_address", "the kernel refuses this destination (address not unicast, or not of the service's family)"
    WRONG_WEIGHT = "wrong_weight", "weight {detail} is not between 0 and {limit}"
    WRONG_THRESHOLDS = "wrong_thresholds", "the lower threshold is above the upper one"

    MANY_SERVICES = "many_services", "no room for more than {limit} services: restart to resize the table"
    MANY_SERVERS = "many_servers", "no room for more than {limit} servers: restart to resize the table"
    MANY_SERVERS_OF_SERVICE = "many_servers_of_service", "a service has at most {limit} servers on the ebpf plane"
    MANY_LOCAL_ADDRESSES = "many_local_addresses", "no room for more than {limit} local addresses"


class Refusal(msgspec.Struct, frozen=True):
    """Why an operation is refused, with what the text of its kind names."""

    kind: Kind
    detail: str = ""
    limit: int = 0

    def __str__(self) -> str:
        return self.kind.text.format(detail=self.detail, limit=self.limit)
