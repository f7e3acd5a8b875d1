"""Interprets the diagnosis of one service: what it shows about the clients, and the likely cause of their failure."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import NamedTuple

from relevo.model import Forwarding
from relevo.model.path_check import TIMEOUT_CAUSES, ClientSample, PathResult, PathStatus
from relevo.model.reason import ReasonKind
from relevo.model.service_table import TRANSLATING, ServiceState
from relevo.node.balancer.inputs import CountersRead, Diagnosed


class Findings(NamedTuple):
    """The result of a diagnosis for one service."""

    paths: tuple[PathResult, ...]
    sample: ClientSample | None
    """``None`` if no SYN was captured: none arrived, XDP has forwarded them, or CAP_NET_RAW is missing."""
    carries_data: bool
    methods: frozenset[Forwarding]
    shares_subnet: bool
    """Whether NAT servers reply to the failing clients directly, because both are in one subnet."""
    is_restricted: bool
    """Whether the deny list or the flood protection may be rejecting clients."""

    @classmethod
    def of(cls, state: ServiceState, result: Diagnosed, read: CountersRead) -> Findings:
        key = state.service.key
        sample = next((sample for sample in result.samples if sample.service == key), None)
        methods = frozenset(Forwarding.FULLNAT if read.terminates else server.server.forwarding for server in state.servers)
        protection = state.flood_protection
        return cls(
            paths=tuple(path for path in result.paths if path.service == key),
            sample=sample,
            carries_data=key in result.carrying_data,
            methods=methods,
            shares_subnet=methods == {Forwarding.NAT} and sample is not None and _has_servers_in(sample.subnet, state),
            is_restricted=read.denies_clients or bool(protection and (protection.up or protection.limited_sources)),
        )

    @property
    def some_path_passes(self) -> bool:
        return any(path.status is PathStatus.VERIFIED for path in self.paths)

    @property
    def path_fault(self) -> ReasonKind | None:
        """The most common cause among the servers that fail the path check."""
        causes = [path.reason.kind for path in self.paths if path.status is PathStatus.FAILED and path.reason is not None]
        return max(ReasonKind, key=causes.count) if causes else None

    @property
    def may_be_ban(self) -> bool:
        return self.is_restricted or (self.sample is not None and self.sample.may_be_ban)

    def node_fault(self, *, are_forwarded: bool) -> ReasonKind | None:
        """Return the setting of this node that stops the clients. Once they are forwarded, only their replies can be stopped."""
        if self.sample is None:
            return None
        stops_replies = self.sample.fault is ReasonKind.NO_ROUTE_TO_CLIENTS and self.methods <= TRANSLATING
        return self.sample.fault if stops_replies or not are_forwarded else None

    def likely_cause(self, *, are_forwarded: bool, servers_respond: bool) -> ReasonKind:
        """Return the cause if neither the path check nor a setting shows one."""
        if not are_forwarded:
            return ReasonKind.REPLIES_LOST if self.sample and self.sample.are_answered else ReasonKind.CLIENTS_UNANSWERED
        if self.shares_subnet:
            return ReasonKind.CLIENTS_IN_SERVER_SUBNET
        if servers_respond:
            return ReasonKind.REPLIES_LOST
        if self.some_path_passes:
            return ReasonKind.SERVERS_IGNORE_CLIENTS
        return TIMEOUT_CAUSES[min(self.methods, default=Forwarding.NAT)]


def _has_servers_in(subnet: str, state: ServiceState) -> bool:
    return bool(subnet) and all(ip_address(server.server.endpoint.address) in ip_network(subnet) for server in state.servers)
