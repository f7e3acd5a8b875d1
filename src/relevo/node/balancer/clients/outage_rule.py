"""Decides whether a service has the problem ``clients_not_served``, and with which level and cause.

A share of failures cannot decide that, because anyone can cause failures: a SYN flood, a scan, or a client that is banned on
purpose. None of them can remove the successes of other clients, or make a path check fail. ``judge`` therefore first establishes
that most attempts of real clients fail, and then takes the level from the first matching step of ``_level``.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.model.path_check import CLIENT_PLACEHOLDER, ClientSample, PathResult, PathStatus, command_on_server, forwarding_sysctl
from relevo.model.plane_state import Handshakes
from relevo.model.problem_kinds import Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_table import TRANSLATING, ServiceState
from relevo.node.balancer.clients.history import Interval, ServiceHistory
from relevo.node.balancer.clients.traffic_problems import mostly_fail, unexplained_timeouts
from relevo.node.balancer.inputs import CountersRead, Diagnosed

MIN_FAILURES: Final = 3
SEVERAL_ADDRESSES: Final = 3
MANY_ADDRESSES: Final = 10
"""Replaces ``SEVERAL_ADDRESSES`` if a ban may explain the failures, and the successes have not fallen."""
ONE_SERVER_SHARE: Final = 3 / 4
"""Up to this share of failures, a failing server beside a working one is left to its checks and to ``handshakes_failing``."""
FLOOD_FACTOR: Final = 4
"""Attempts at more than this multiple of the usual rate are not only the usual clients and their retries."""


class Outage(NamedTuple):
    level: Level
    cause: Reason


class Failures(NamedTuple):
    """The totals of consecutive intervals with many failures, of which ``latest`` is the last."""

    latest: Interval
    intervals: int
    total: int
    of_known_clients: int
    handshakes: Handshakes

    def including(self, new: Interval) -> Failures:
        return self._replace(
            total=self.total + new.failed,
            of_known_clients=self.of_known_clients + new.known_failed,
            handshakes=self.handshakes + new.handshakes,
        )


class Findings(NamedTuple):
    """The result of a diagnosis for one service."""

    paths: tuple[PathResult, ...] = ()
    sample: ClientSample | None = None
    """``None`` if no SYN was captured: none arrived, XDP has forwarded them, or CAP_NET_RAW is missing."""
    carries_data: bool = False
    methods: frozenset[Forwarding] = frozenset()
    terminates: bool = False
    shares_subnet: bool = False
    """Whether NAT servers reply to the failing clients directly, because both are in one subnet."""
    is_restricted: bool = False
    """Whether the deny list or the flood protection may be rejecting clients."""
    uncounted_per_s: float = 0.0
    """The rate of the sampled connections if most of them are in no counter, for example because the firewall drops them."""

    @classmethod
    def of(cls, state: ServiceState, result: Diagnosed, reading: CountersRead) -> Findings:
        key = state.service.key
        sample = next((sample for sample in result.samples if sample.service == key), None)
        methods = frozenset(Forwarding.FULLNAT if reading.terminates else server.server.forwarding for server in state.servers)
        protection = state.flood_protection
        return cls(
            paths=tuple(path for path in result.paths if path.service == key),
            sample=sample,
            carries_data=key in result.carrying_data,
            methods=methods,
            terminates=reading.terminates,
            shares_subnet=methods == {Forwarding.NAT} and sample is not None and _has_servers_in(sample.subnet, state),
            is_restricted=reading.denies_clients or bool(protection and (protection.up or protection.limited_sources)),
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

    @property
    def has_unknown_rule(self) -> bool:
        return self.sample is not None and self.sample.is_rule_unknown

    def node_fault(self, *, are_forwarded: bool) -> ReasonKind | None:
        """Return the setting of this node that stops the clients. Once they are forwarded, only their replies can be stopped."""
        if self.sample is None:
            return None
        stops_replies = self.sample.fault is ReasonKind.NO_ROUTE_TO_CLIENTS and self.methods <= TRANSLATING
        return self.sample.fault if stops_replies or not are_forwarded else None


class Evidence(msgspec.Struct, gc=False):
    """Everything on which the verdict about a service depends. ``diagnosis.DiagnosisMachine`` keeps it current."""

    history: ServiceHistory
    usual_per_s: float = 0.0
    """The steady rate of successes; 0 if there is none."""
    has_fallen: bool = False
    """Whether the successes of the latest interval are well below that rate."""
    is_silent: bool = False
    """Whether the counters have shown no success and no data lately."""
    failures: Failures | None = None
    findings: Findings | None = None
    addresses: int = 0
    """The highest number of failing addresses in one sample."""
    path_has_passed: bool = False
    harmless_fault: ReasonKind | None = None
    """A fault that was found while the usual clients were served, such as a server's ACL."""
    ban_may_stop_all: bool = False
    """Whether a possible ban may affect the only client: the service has never served one, or has stopped with the ban."""
    client: str = ""
    """A failing address, for the commands in the message. It stays the same during a problem."""

    @property
    def key(self) -> ServiceKey:
        return self.history.state.service.key

    @property
    def is_udp(self) -> bool:
        return self.key.protocol is Protocol.UDP

    @property
    def are_forwarded(self) -> bool:
        """Whether most of the failing clients have been passed to a server."""
        if self.failures is None:
            return False
        latest = self.failures.latest
        return 2 * (latest.forwarded - latest.completed) >= latest.failed

    @property
    def are_refused(self) -> bool:
        """Whether the failures belong to the problem ``clients_refused``."""
        return not self.are_forwarded and any(each.refused for each in self.history.intervals)

    @property
    def fault(self) -> ReasonKind | None:
        """A rule with an unknown effect may pass the SYNs, so the path check takes precedence over it."""
        if self.findings is None:
            return None
        node_fault, path_fault = self.findings.node_fault(are_forwarded=self.are_forwarded), self.findings.path_fault
        is_doubtful = node_fault is ReasonKind.FIREWALL_DROPS and self.findings.has_unknown_rule
        if is_doubtful and path_fault is not ReasonKind.NO_RETURN_ROUTE:
            return path_fault or node_fault
        return node_fault or path_fault


def judge(evidence: Evidence, *, may_diagnose: bool) -> Outage | None:
    """Return the verdict if most clients fail. Without ``may_diagnose``, only the counters decide, as for UDP."""
    if evidence.failures is not None and evidence.is_udp:
        cause = Reason(ReasonKind.NO_UDP_REPLIES, next_step=Reason(ReasonKind.CAPTURE_UDP))
        return _judge_counters(evidence, evidence.failures, cause)
    if evidence.failures is not None and not may_diagnose and not evidence.are_refused:
        return _judge_counters(evidence, evidence.failures, Reason(ReasonKind.NOT_DIAGNOSED))
    findings = evidence.findings
    if findings is None or not _are_most(evidence, findings) or not _are_real(evidence, findings):
        return None
    is_confirmed = _is_confirmed(evidence, findings)
    if not is_confirmed and not _are_enough(evidence, findings):
        return None
    level = _level(evidence, findings, is_confirmed=is_confirmed)
    return Outage(level, _describe(evidence, findings, is_confirmed=is_confirmed))


def _level(evidence: Evidence, findings: Findings, *, is_confirmed: bool) -> Level:
    """These are the rows of the table in the monitoring guide."""
    serves_some = findings.carries_data or not evidence.is_silent
    if is_confirmed and not serves_some:
        return Level.CRITICAL
    if not _several_addresses_fail(evidence, findings):
        return Level.WARNING
    if evidence.history.has_served and not evidence.has_fallen:
        return Level.WARNING
    if serves_some and not is_confirmed:
        return Level.WARNING
    return Level.CRITICAL


def _judge_counters(evidence: Evidence, failures: Failures, cause: Reason) -> Outage | None:
    """No diagnosis shows whether the packets are forged, so only the loss of the usual successes can be critical."""
    latest = failures.latest
    if failures.intervals < 2 or failures.total < MIN_FAILURES or latest.failed <= latest.completed:
        return None
    is_flood = latest.forwarded > FLOOD_FACTOR * evidence.usual_per_s * latest.seconds
    has_stopped = evidence.is_silent and evidence.has_fallen and evidence.history.state.counts_clients
    return Outage(Level.CRITICAL if has_stopped and not is_flood else Level.WARNING, cause)


def silent_server(history: ServiceHistory) -> Outage | None:
    """Name a server that has sent no data in the last intervals with attempts, of which there must be at least two."""
    busy = [each.silent_servers for each in reversed(history.intervals) if each.attempts]
    for server in busy[0] if busy else ():
        length = next((index for index, servers in enumerate(busy) if server not in servers), len(busy))
        if length > 1 and sum(servers[server] for servers in busy[:length]) >= MIN_FAILURES:
            is_udp = history.state.service.key.protocol is Protocol.UDP
            cause = ReasonKind.SERVER_DOES_NOT_REPLY if is_udp else ReasonKind.ENDS_WITHOUT_DATA
            return Outage(Level.WARNING, Reason(cause, (str(server),)))
    return None


# -- whether most clients fail ---------------------------------------------------------------------------------------


def _are_most(evidence: Evidence, findings: Findings) -> bool:
    """Whether the failures are most of the attempts, including those that no counter has."""
    if evidence.has_fallen and findings.node_fault(are_forwarded=True):  # a busy monitor can have half of the attempts
        return True
    if evidence.are_refused:
        return False
    if evidence.failures is not None:
        latest = evidence.failures.latest
        share = ONE_SERVER_SHARE if findings.path_fault and findings.some_path_passes else 1 / 2
        return latest.failed > share * latest.attempts
    if findings.is_restricted and findings.node_fault(are_forwarded=False) is None:
        return False
    return findings.uncounted_per_s > 2 * evidence.history.latest.completed_per_s


def _are_real(evidence: Evidence, findings: Findings) -> bool:
    """Whether something other than forged SYNs or a scan is failing."""
    sample = findings.sample
    if sample is not None and sample.are_failing:
        return True
    if evidence.failures is None:
        return False
    path_fails = findings.path_fault not in (None, evidence.harmless_fault) and not findings.some_path_passes
    if findings.terminates or (path_fails and evidence.path_has_passed):
        return True
    if sample is not None and not sample.addresses:
        return False
    # A client that is refused, or gives up within a second, does not retransmit.
    return mostly_fail(evidence.failures.handshakes) or (path_fails and not evidence.history.has_served)


def _are_enough(evidence: Evidence, findings: Findings) -> bool:
    """Whether the failures are a problem although no fault is confirmed."""
    is_only_client = evidence.ban_may_stop_all and evidence.is_silent and not findings.carries_data
    if _may_be_banned(evidence, findings) and evidence.addresses < SEVERAL_ADDRESSES and not is_only_client:
        return False
    if evidence.is_silent and findings.sample is not None and findings.sample.are_failing:
        return True  # a client that waits long for each attempt makes only one
    counted = evidence.failures.total if evidence.failures else 0
    sampled = findings.sample.connections if findings.sample else 0
    return max(counted, sampled) >= MIN_FAILURES


def _may_be_banned(evidence: Evidence, findings: Findings) -> bool:
    """Whether this node stops the clients with a setting that may be meant for them, and has lost no successes."""
    is_stopped = findings.node_fault(are_forwarded=evidence.are_forwarded) is not None
    return is_stopped and findings.may_be_ban and not evidence.has_fallen


def _several_addresses_fail(evidence: Evidence, findings: Findings) -> bool:
    if findings.terminates and evidence.failures is not None:  # the servers see only the address of the proxy
        return True
    return evidence.addresses >= (MANY_ADDRESSES if _may_be_banned(evidence, findings) else SEVERAL_ADDRESSES)


# -- the fault -------------------------------------------------------------------------------------------------------


def _is_confirmed(evidence: Evidence, findings: Findings) -> bool:
    """Whether the path check or a setting of this node shows a fault that does not depend on the client."""
    fault, has_served = evidence.fault, evidence.history.has_served
    if fault is None:
        return findings.shares_subnet and evidence.are_forwarded and not has_served
    if fault is evidence.harmless_fault:
        return False
    if fault is not findings.path_fault:
        return not findings.may_be_ban
    # A server's ACL can reject the path check as it does other clients. With NAT, the health checks have another source.
    if evidence.path_has_passed or not has_served or _were_served_before(evidence):
        return True
    return _several_addresses_fail(evidence, findings) and (evidence.has_fallen or Forwarding.NAT not in findings.methods)


def _were_served_before(evidence: Evidence) -> bool:
    """Whether most failures are those of addresses that were served before. This is assumed if they are not counted."""
    failures = evidence.failures
    if failures is None or not evidence.history.state.counts_clients:
        return True
    return 2 * failures.of_known_clients > failures.handshakes.failed + failures.handshakes.refused


def _has_servers_in(subnet: str, state: ServiceState) -> bool:
    return bool(subnet) and all(ip_address(server.server.endpoint.address) in ip_network(subnet) for server in state.servers)


# -- the message -----------------------------------------------------------------------------------------------------

_BEFORE_FORWARDING: Final = frozenset(
    (ReasonKind.NO_ROUTE_TO_CLIENTS, ReasonKind.NO_VIP_ON_NODE, ReasonKind.REVERSE_PATH_FILTER, ReasonKind.NO_ROUTE_TO_SERVER)
)
"""The faults, other than the firewall, that keep a SYN on this node."""
_ON_REPLY_PATH: Final = frozenset(
    (ReasonKind.NO_ROUTE_TO_CLIENTS, ReasonKind.REPLIES_DROPPED, ReasonKind.REPLIES_NOT_ACCEPTED, ReasonKind.FORWARDING_OFF)
)
"""The faults that keep a server's reply on this node."""


def _describe(evidence: Evidence, findings: Findings, *, is_confirmed: bool) -> Reason:
    """Return how far the connections get, with the fault at that step or else the command that finds it.

    A fault at another step is real, but is not what stops these clients, and is therefore omitted. The number of clients has no
    effect on the step or on the command.
    """
    # A data plane may count a SYN as forwarded before it looks up the route.
    if evidence.failures is None or not evidence.are_forwarded or evidence.fault is ReasonKind.NO_ROUTE_TO_SERVER:
        return _describe_arrived(evidence, findings)
    latest = evidence.failures.latest
    has_counted_replies = 2 * (latest.handshakes.succeeded - latest.completed) > latest.failed
    if has_counted_replies or (findings.sample is not None and findings.sample.replies_stay):
        return _describe_answered(evidence, findings)
    return _describe_forwarded(evidence, findings, is_confirmed=is_confirmed)


def _describe_arrived(evidence: Evidence, findings: Findings) -> Reason:
    """Describe SYNs that were not forwarded. The proxy answers them itself."""
    observed, fault, sample = Reason(ReasonKind.NOT_FORWARDED), evidence.fault, findings.sample
    if fault in _BEFORE_FORWARDING:
        return Reason(fault, observed=observed)
    if fault is ReasonKind.SERVER_UNREACHABLE:  # the SYNs wait for its MAC address
        return Reason(fault, observed=observed, next_step=command_on_server(fault, evidence.key))
    rule = (sample.rule,) if sample and sample.rule else ()
    if fault is ReasonKind.FIREWALL_DROPS and not findings.has_unknown_rule:
        return Reason(fault, rule, observed)
    if sample is not None and sample.are_answered:
        return _lost_replies(evidence, ReasonKind.REPLIES_SENT)
    if sample is not None and sample.is_next_hop_silent and findings.terminates:
        return Reason(ReasonKind.NEXT_HOP_SILENT, observed=observed)
    command = Reason(ReasonKind.SHOW_RULE, rule) if rule else Reason(ReasonKind.SHOW_FIREWALL)
    return Reason(ReasonKind.CLIENTS_UNANSWERED, observed=observed, next_step=command)


def _describe_forwarded(evidence: Evidence, findings: Findings, *, is_confirmed: bool) -> Reason:
    """Describe SYNs to which no server has been seen to reply."""
    method = min(findings.methods, default=Forwarding.NAT)
    unexplained, fault = unexplained_timeouts(evidence.key, method, evidence.client), evidence.fault
    if fault in _ON_REPLY_PATH:  # a data plane may count a reply only when it sends it
        return _stopped_replies(evidence.key, fault, ReasonKind.FORWARDED_ONLY)
    if fault is ReasonKind.NO_RETURN_ROUTE and not is_confirmed:
        fault = ReasonKind.ACL_OR_RETURN_ROUTE
    elif fault is None and findings.shares_subnet:
        fault = ReasonKind.CLIENTS_IN_SERVER_SUBNET
    elif fault is None and findings.some_path_passes:
        fault = ReasonKind.SERVERS_IGNORE_CLIENTS
    if fault is None:
        reasons = (path.reason for path in findings.paths if path.reason is not None)
        ignored_nat = next((reason for reason in reasons if reason.kind == ReasonKind.SOURCE_NAT_IGNORED), None)
        return replace(unexplained, kind=ignored_nat.kind, values=ignored_nat.values) if ignored_nat else unexplained
    return Reason(fault, observed=unexplained.observed, next_step=command_on_server(fault, evidence.key, evidence.client))


def _describe_answered(evidence: Evidence, findings: Findings) -> Reason:
    """Describe connections to which the servers reply. A capture can miss the replies, for example with XDP."""
    sample, observed = findings.sample or ClientSample(service=evidence.key), Reason(ReasonKind.REPLIES_NOT_SENT)
    if sample.are_answered:
        return _lost_replies(evidence, ReasonKind.REPLIES_SENT)
    if evidence.fault in _ON_REPLY_PATH:
        return _stopped_replies(evidence.key, evidence.fault, ReasonKind.REPLIES_NOT_SENT)
    if sample.is_next_hop_silent:
        return Reason(ReasonKind.NEXT_HOP_SILENT, observed=observed)
    if sample.replies_stay:
        return Reason(ReasonKind.REPLIES_LOST, observed=observed, next_step=Reason(ReasonKind.SHOW_FIREWALL))
    return _lost_replies(evidence, ReasonKind.ANSWERED_ONLY)


def _stopped_replies(key: ServiceKey, fault: ReasonKind, observed: ReasonKind) -> Reason:
    values = (forwarding_sysctl(ipv6=key.is_ipv6),) if fault is ReasonKind.FORWARDING_OFF else ()
    return Reason(fault, values, Reason(observed))


def _lost_replies(evidence: Evidence, observed: ReasonKind) -> Reason:
    vip = "VIP" if evidence.key.mark else evidence.key.endpoint.address
    command = Reason(ReasonKind.SHOW_REPLY_ROUTE, (evidence.client or CLIENT_PLACEHOLDER, vip))
    return Reason(ReasonKind.REPLIES_LOST, observed=Reason(observed), next_step=command)
