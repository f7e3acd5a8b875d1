"""The conformance suite for data planes: scheduling, persistence, thresholds, draining, counters and rejections.

An ``Adapter`` connects a data plane to the suite. The expected sequences were recorded from the kernel's IPVS.
"""

from __future__ import annotations

import enum
import random
import time
from collections.abc import Mapping
from itertools import count, islice
from typing import Protocol

import pytest
from msgspec.structs import replace

from relevo.fsm.pool import PoolMachine
from relevo.model import Endpoint, RealServer, ServerMode, ServerOverride, ServiceKey, Sysctl, VirtualServer
from relevo.model import Protocol as Transport
from relevo.model.scheduling import ALGORITHMS
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    Desired,
    EditServer,
    EditService,
    Flow,
    Operation,
    ServerEntry,
    ServerState,
    ServiceEntry,
    ServiceState,
    Trace,
    TraceDecision,
)
from relevo.model.services import PersistenceGroup
from relevo.model.sysctls import EXPIRE_QUIESCENT
from relevo.node.balancer.table.operations import reconcile
from relevo.planes.interface import Refused
from relevo.planes.refusals import Kind
from tests.blocking_plane import BlockingPlane
from tests.support.waiting import wait_until

TCP, UDP = Transport.TCP, Transport.UDP
REFUSED = "refused"
"""The port is closed: ECONNREFUSED."""
RESET = "reset"
"""Reset before the first byte."""
_GROUP_NUMBERS = count(1)
"""Each test has its own groups, because templates outlive their services."""


class Link(Protocol):
    """A client's connection. ``server`` is the name of the server that answered, or ``REFUSED`` or ``RESET``."""

    server: str

    def alive(self) -> bool:
        """Whether bytes still reach the server and are echoed."""

    def was_reset(self) -> bool:
        """Whether the peer has reset the connection."""

    def echo(self, size: int) -> int:
        """Send ``size`` bytes and read the echo; return the bytes that the server has sent on this connection."""

    def half_close(self) -> None:
        """Half-close the connection. The server may continue to send."""

    def close(self) -> None:
        """Close the connection and wait until the data plane no longer counts it."""


class OptionalFeature(enum.Enum):
    """A feature that a data plane may not support."""

    REFUSAL_COUNTS = "counting rejected connections"
    OVERLOAD_FLAG = "reporting overload and applying thresholds immediately"
    SHORT_TEMPLATES = "ending a connection without changing the lifetime of its template"
    TEMPLATE_REMOVAL = "removing templates when persistence is turned off"
    RETAINED_CONNECTIONS = "keeping the connections of selected removed servers"
    GROUPS = "persistence across the members of a group"


class Adapter(BlockingPlane):
    """The interface through which the suite controls a data plane. The servers A, B, C … already exist.

    The defaults are those of the proxy.
    """

    transfers_data = True
    counts_headers = False
    """Whether packet headers are included in byte counts, as in IPVS."""
    no_server_result = RESET
    """The result for a client when no server of the service is available: ``REFUSED`` or ``RESET``."""
    any_port_refusal = Kind.NO_ANY_PORT
    unsupported: Mapping[OptionalFeature, str] = {}
    """The features that this data plane does not support, each with the reason."""

    def key(self, protocol: Transport = TCP) -> ServiceKey:
        """Return an unused address and port for a service."""

    def endpoint(self, name: str, protocol: Transport = TCP) -> Endpoint:
        """Return the endpoint of server ``name``."""

    def client(self, network: int, host: int) -> str:
        """Return a client address. Addresses with the same ``network`` are in the same /24."""
        return f"10.7.{network}.{host}"

    def set_sysctls(self, *wanted: Sysctl) -> None:
        """Set these sysctls and reset all others. A user-space data plane has none, and always drains its servers."""
        assert self._run(lambda: self.plane.set_sysctls(wanted)) == []

    def connect(self, key: ServiceKey, client: str) -> Link:
        """Connect, and wait until a server has answered or the connection has failed."""

    def elapse(self, seconds: float) -> None:
        """Wait, or advance the clock of the data plane."""
        time.sleep(seconds)

    def wait_for_counters(self) -> None:
        """Wait until the counters are up to date."""


def source_hash(client: str, servers: list[tuple[str, int]]) -> str:
    """Return the server that the kernel's sh scheduler selects, computed independently. ``servers`` are in the order added."""
    newest_first = servers[::-1]
    buckets: list[str] = []
    while len(buckets) < 256:
        for name, weight in newest_first:
            buckets.extend(name for _ in range(weight or 1))
    parts = [int(part) for part in client.split(".")]
    number = parts[0] << 24 | parts[1] << 16 | parts[2] << 8 | parts[3]
    return buckets[number * 0x61C88647 % 2**32 >> 24]


EXPECTED_ORDERS = [
    ("rr", (1, 1, 1), "CBACBACBA"),
    ("rr", (1, 2, 3), "CBACBA"),
    ("wrr", (1, 2, 3), "CBACCBCBACCB"),
    ("wrr", (4, 3, 2), "CBAABACBACBAABACBA"),
    ("lc", (1, 1, 1), "CBACBA"),
    ("lc", (1, 2, 3), "CBACBA"),
    ("wlc", (1, 2, 3), "CBACBCCBACBC"),
    ("sed", (1, 2, 3), "CBCCBACBCCBA"),
    ("nq", (1, 2, 3), "CBACCBCBCCBACBCCBACB"),
    ("fo", (1, 2, 3), "CCCCCC"),
    ("fo", (2, 2, 1), "BBBB"),
    ("ovf", (1, 2, 3), "CCCCBBBAA-"),
]


class PlaneSuite:
    """Base class. A subclass defines the fixture ``plane``, which returns an ``Adapter``."""

    def add_service(
        self,
        plane: Adapter,
        servers: str | tuple[tuple[str, int], ...] = "ABC",
        *,
        scheduler: str = "rr",
        flags: tuple[str, ...] = (),
        protocol: Transport = TCP,
        persistence: int = 0,
        granularity: int = 32,
        netmask: str = "",
        upper: int = 0,
        lower: int = 0,
        group: PersistenceGroup | None = None,
    ) -> ServiceKey:
        key = plane.key(protocol) if group is None else self.member_key(plane)
        entry = ServiceEntry(
            key=key,
            scheduler=scheduler,
            scheduler_flags=flags,
            persistence_timeout_s=persistence,
            persistence_granularity=granularity,
            persistence_netmask=netmask,
            persistence_group=group,
        )
        weighted = [(name, 1) for name in servers] if isinstance(servers, str) else servers
        added = [
            AddServer(
                key,
                ServerEntry(endpoint=plane.endpoint(name, protocol), weight=weight, upper_threshold=upper, lower_threshold=lower),
            )
            for name, weight in weighted
        ]
        assert plane.apply(AddService(entry), *added) == []
        return key

    def service(self, plane: Adapter, key: ServiceKey) -> ServiceState:
        return next(state for state in plane.observe() if state.service.key == key)

    def server(self, plane: Adapter, key: ServiceKey, name: str) -> ServerState:
        endpoint = plane.endpoint(name, key.protocol)
        return next(server for server in self.service(plane, key).servers if server.server.endpoint == endpoint)

    def edit(self, plane: Adapter, key: ServiceKey, name: str, **changes: int) -> None:
        entry = ServerEntry(endpoint=plane.endpoint(name, key.protocol), **changes)  # type: ignore[arg-type]
        assert plane.apply(EditServer(key, entry)) == []

    def open(self, plane: Adapter, key: ServiceKey, count: int, client: str | None = None) -> list[Link]:
        return [plane.connect(key, client or plane.client(i // 200, 1 + i % 200)) for i in range(count)]

    def names(self, links: list[Link]) -> str:
        return "".join(link.server for link in links)

    def require(self, plane: Adapter, feature: OptionalFeature) -> None:
        """Skip the test, with the reason, if the data plane does not support a feature."""
        if feature in plane.unsupported:
            pytest.skip(f"the data plane does not support {feature.value}: {plane.unsupported[feature]}")

    # -- scheduling --------------------------------------------------------------------------------------------

    @pytest.mark.parametrize(("scheduler", "weights", "expected"), EXPECTED_ORDERS)
    def test_scheduler_order_matches_the_kernel(
        self, plane: Adapter, scheduler: str, weights: tuple[int, ...], expected: str
    ) -> None:
        key = self.add_service(plane, tuple(zip("ABC", weights, strict=True)), scheduler=scheduler)
        links = self.open(plane, key, len(expected))
        assert "".join("-" if link.server == plane.no_server_result else link.server for link in links) == expected

    @pytest.mark.parametrize("persistence", [0, 60])
    @pytest.mark.parametrize("scheduler", ["rr", "wrr", "lc", "wlc", "sed", "nq", "fo", "ovf", "sh", "mh"])
    def test_trace_predicts_the_selected_server(self, plane: Adapter, scheduler: str, persistence: int) -> None:
        key = self.add_service(plane, (("A", 2), ("B", 3), ("C", 4)), scheduler=scheduler, persistence=persistence)
        for number in range(12):
            client = plane.client(0, 1 + number % 9)
            found = plane.trace(Flow(Endpoint(client), key.endpoint))
            assert found.service == key
            assert found.by is (TraceDecision.TEMPLATE if persistence and number >= 9 else TraceDecision.SCHEDULER)
            server = plane.connect(key, client).server
            assert plane.endpoint(server) in ((found.server,) if found.server else found.candidates)

    def test_trace_reports_why_no_server_is_selected(self, plane: Adapter) -> None:
        key = self.add_service(plane, (("A", 0),))
        flow = Flow(Endpoint(plane.client(0, 1)), key.endpoint)
        assert plane.trace(flow) == Trace(by=TraceDecision.NO_SERVER, service=key)
        assert plane.apply(DeleteService(key)) == []
        assert plane.trace(flow) == Trace(by=TraceDecision.NO_SERVICE)

    def test_wlc_counts_udp_flows_as_inactive_like_the_kernel(self, plane: Adapter) -> None:
        key = self.add_service(plane, (("A", 1), ("B", 2), ("C", 3)), scheduler="wlc", protocol=UDP)
        assert self.names(self.open(plane, key, 12)) == "CBACBCCBACBC"
        assert self.server(plane, key, "C").active == 0
        assert self.server(plane, key, "C").inactive == 6

    def test_rr_rotates_udp_clients(self, plane: Adapter) -> None:
        key = self.add_service(plane, protocol=UDP)
        assert self.names(self.open(plane, key, 6)) == "CBACBA"

    def test_lc_prefers_the_server_whose_connections_closed(self, plane: Adapter) -> None:
        key = self.add_service(plane, scheduler="lc")
        links = self.open(plane, key, 6)
        links[1].close()
        links[4].close()
        assert self.names(self.open(plane, key, 3)) == "BBC"

    def test_sh_matches_the_kernel_for_every_client(self, plane: Adapter) -> None:
        servers = [("A", 1), ("B", 2), ("C", 3)]
        key = self.add_service(plane, tuple(servers), scheduler="sh")
        clients = [plane.client(i * 7 % 250, 1 + i * 37 % 250) for i in range(24)]
        expected = [source_hash(client, servers) for client in clients]
        assert set(expected) == {"A", "B", "C"}
        assert [plane.connect(key, client).server for client in clients] == expected

    def test_sh_rejects_clients_of_a_quiesced_server_unless_fallback_is_set(self, plane: Adapter) -> None:
        servers = [("A", 0), ("B", 1)]
        clients = [plane.client(1, 1 + i) for i in range(40)]
        client_of_a = next(c for c in clients if source_hash(c, servers) == "A")
        plain = self.add_service(plane, tuple(servers), scheduler="sh")
        assert plane.connect(plain, client_of_a).server == plane.no_server_result
        falling_back = self.add_service(plane, tuple(servers), scheduler="sh", flags=("sh-fallback",))
        assert plane.connect(falling_back, client_of_a).server == "B"

    def test_sh_spreads_one_client_over_servers_only_with_sh_port(self, plane: Adapter) -> None:
        client = plane.client(3, 3)
        with_port = self.add_service(plane, scheduler="sh", flags=("sh-port",))
        assert len(set(self.names(self.open(plane, with_port, 24, client)))) > 1
        without = self.add_service(plane, scheduler="sh")
        assert len(set(self.names(self.open(plane, without, 6, client)))) == 1

    def test_an_unknown_scheduler_behaves_as_wlc(self, plane: Adapter) -> None:
        key = self.add_service(plane, (("A", 1), ("B", 2), ("C", 3)), scheduler="nonesuch")
        assert self.names(self.open(plane, key, 6)) == "CBACBC"

    def test_rr_continues_from_the_predecessor_of_a_removed_server(self, plane: Adapter) -> None:
        key = self.add_service(plane, "ABCD")
        assert self.names(self.open(plane, key, 2)) == "DC"
        assert plane.apply(DeleteServer(key, plane.endpoint("C"))) == []
        assert self.names(self.open(plane, key, 4)) == "BADB"

    def test_re_added_server_is_first_in_the_list(self, plane: Adapter) -> None:
        key = self.add_service(plane, scheduler="lc")
        entry = ServerEntry(endpoint=plane.endpoint("A"))
        assert plane.apply(DeleteServer(key, entry.endpoint), AddServer(key, entry)) == []
        assert self.names(self.open(plane, key, 3)) == "ACB"

    # -- rejections --------------------------------------------------------------------------------------------

    def test_service_without_servers_refuses_connections(self, plane: Adapter) -> None:
        key = self.add_service(plane, "")
        assert plane.connect(key, plane.client(0, 1)).server == REFUSED

    def test_service_refuses_without_servers_and_accepts_once_one_is_added(self, plane: Adapter) -> None:
        key = self.add_service(plane, "A")
        assert plane.connect(key, plane.client(0, 1)).server == "A"
        assert plane.apply(DeleteServer(key, plane.endpoint("A"))) == []
        assert plane.connect(key, plane.client(0, 1)).server == REFUSED
        assert plane.apply(AddServer(key, ServerEntry(endpoint=plane.endpoint("B")))) == []
        assert plane.connect(key, plane.client(0, 1)).server == "B"

    def test_a_deleted_service_refuses_and_its_connections_are_reset(self, plane: Adapter) -> None:
        key = self.add_service(plane)
        links = self.open(plane, key, 3)
        assert plane.apply(DeleteService(key)) == []
        assert [link.was_reset() for link in links] == [True] * 3
        assert plane.connect(key, plane.client(0, 1)).server == REFUSED
        wait_until(lambda: plane.connections() == [], 5, "no connection is left")

    def test_service_with_only_weight_0_servers_rejects_and_counts_clients(self, plane: Adapter) -> None:
        key = self.add_service(plane, (("A", 0), ("B", 0)))
        assert [link.server for link in self.open(plane, key, 3)] == [plane.no_server_result] * 3
        self.require(plane, OptionalFeature.REFUSAL_COUNTS)
        assert self.service(plane, key).refused == {"no_destination": 3}

    # -- draining ----------------------------------------------------------------------------------------------

    def test_weight_0_keeps_old_connections_and_takes_no_new_ones(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB")
        old = self.open(plane, key, 2)
        assert self.names(old) == "BA"
        self.edit(plane, key, "B", weight=0)
        assert self.names(self.open(plane, key, 3)) == "AAA"
        assert old[0].alive()
        assert self.server(plane, key, "B").active == 1
        self.edit(plane, key, "B", weight=1)
        assert "B" in self.names(self.open(plane, key, 2))

    def test_persistent_client_moves_off_a_weight_0_server(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB", persistence=60)
        old, new = plane.client(0, 1), plane.client(0, 2)
        assert plane.connect(key, old).server == "B"
        plane.set_sysctls(EXPIRE_QUIESCENT)
        self.edit(plane, key, "B", weight=0)
        assert self.names(self.open(plane, key, 3, old)) == "AAA"
        assert self.names(self.open(plane, key, 3, new)) == "AAA"
        plane.set_sysctls()

    def test_removing_a_server_resets_only_its_connections(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB")
        links = self.open(plane, key, 4)
        assert self.names(links) == "BABA"
        assert plane.apply(DeleteServer(key, plane.endpoint("B"))) == []
        assert [link.was_reset() for link in links[::2]] == [True, True]
        assert [link.alive() for link in links[1::2]] == [True, True]
        assert self.names(self.open(plane, key, 2)) == "AA"

    def test_retained_server_keeps_its_connections_until_re_added_or_released(self, plane: Adapter) -> None:
        self.require(plane, OptionalFeature.RETAINED_CONNECTIONS)
        key = self.add_service(plane, "ABC", persistence=60)
        clients = [plane.client(0, number) for number in (1, 2)]
        c, b = (plane.connect(key, client) for client in clients)
        at_b, at_c = ((key, plane.endpoint(name)) for name in "BC")
        assert plane.apply(DeleteServer(*at_b), DeleteServer(*at_c), retained=frozenset((at_b, at_c))) == []
        assert (b.alive(), c.alive()) == (True, True)
        assert [plane.connect(key, client).server for client in clients] == ["A", "A"]
        assert plane.apply(AddServer(key, ServerEntry(endpoint=plane.endpoint("B"))), retained=frozenset((at_c,))) == []
        assert (b.alive(), c.alive(), self.server(plane, key, "B").active) == (True, True, 1)
        assert plane.apply(retained=frozenset()) == []
        assert (b.alive(), c.was_reset()) == (True, True)

    def test_a_client_of_a_removed_server_is_scheduled_again(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB", persistence=60)
        client = plane.client(0, 1)
        assert plane.connect(key, client).server == "B"
        assert plane.apply(DeleteServer(key, plane.endpoint("B"))) == []
        assert self.names(self.open(plane, key, 2, client)) == "AA"

    def test_udp_flows_of_a_removed_server_move_immediately(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB", protocol=UDP)
        links = self.open(plane, key, 2)
        assert self.names(links) == "BA"
        assert plane.apply(DeleteServer(key, plane.endpoint("B", UDP))) == []
        assert links[1].alive()
        wait_until(lambda: {c.server for c in plane.connections()} == {plane.endpoint("A", UDP)}, 5, "all flows use A")

    # -- persistence -------------------------------------------------------------------------------------------

    def test_persistence_keeps_each_client_on_its_server(self, plane: Adapter) -> None:
        key = self.add_service(plane, persistence=60)
        first, second = plane.client(0, 1), plane.client(0, 2)
        assert self.names(self.open(plane, key, 3, first)) == "CCC"
        assert self.names(self.open(plane, key, 3, second)) == "BBB"
        assert plane.connect(key, first).server == "C"

    def member_key(self, plane: Adapter) -> ServiceKey:
        """Return an unused key for a member of a group."""
        return plane.key()

    def add_group(self, plane: Adapter, members: int, mark: int = 1000) -> list[ServiceKey]:
        self.require(plane, OptionalFeature.GROUPS)
        group = PersistenceGroup(next(_GROUP_NUMBERS), mark)
        return [self.add_service(plane, persistence=60, group=group) for _ in range(members)]

    def servers_of(self, plane: Adapter, client: str, *keys: ServiceKey) -> str:
        return self.names([plane.connect(key, client) for key in keys])

    def test_persistence_holds_across_a_group_but_not_between_groups(self, plane: Adapter) -> None:
        (http, https), (other,) = self.add_group(plane, 2), self.add_group(plane, 1, mark=1001)
        first, second = plane.client(0, 1), plane.client(0, 2)
        assert self.servers_of(plane, first, http) == "C"
        assert self.servers_of(plane, second, http, https, http, other) == "BBBC"
        found = plane.trace(Flow(Endpoint(first), https.endpoint))
        assert (found.by, found.service, found.server) == (TraceDecision.TEMPLATE, https, plane.endpoint("C"))
        assert sum(connection.template for connection in plane.connections()) == 3

    def test_group_moves_a_client_off_a_removed_server_on_all_members(self, plane: Adapter) -> None:
        http, https = self.add_group(plane, 2)
        client = plane.client(0, 1)
        assert self.servers_of(plane, client, http) == "C"
        assert plane.apply(*(DeleteServer(key, plane.endpoint("C")) for key in (http, https))) == []
        assert self.servers_of(plane, client, https, http, https) in ("AAA", "BBB")

    def test_group_keeps_its_clients_when_members_and_marks_change(self, plane: Adapter) -> None:
        old, kept = self.add_group(plane, 2)
        client = plane.client(0, 2)
        assert self.servers_of(plane, plane.client(0, 1), old) + self.servers_of(plane, client, old) == "CB"
        link = plane.connect(kept, client)
        entry = self.service(plane, kept).service
        renumbered = replace(entry.persistence_group, mark=1001)
        edit = EditService(replace(entry, persistence_group=renumbered))
        assert plane.apply(DeleteService(old), edit) == []
        new = self.add_service(plane, persistence=60, group=renumbered)
        assert self.servers_of(plane, client, new, kept) == "BB"
        assert link.alive()

    def test_connections_survive_joining_and_leaving_a_group(self, plane: Adapter) -> None:
        (key,) = self.add_group(plane, 1)
        entry, links = self.service(plane, key).service, []
        for group in (None, entry.persistence_group, None):
            links.append(plane.connect(key, plane.client(0, 1)))
            assert plane.apply(EditService(replace(entry, persistence_group=group))) == []
            assert [state.service.persistence_group for state in plane.observe()] == [group]
        assert [link.alive() for link in links] == [True] * 3

    def test_persistence_granularity_groups_clients_by_network(self, plane: Adapter) -> None:
        key = self.add_service(plane, persistence=60, granularity=24)
        picks = [plane.connect(key, plane.client(n, h)).server for n, h in ((0, 1), (0, 200), (1, 1), (1, 77), (2, 9), (0, 3))]
        assert picks == ["C", "C", "B", "B", "A", "C"]
        assert [self.server(plane, key, name).persistent for name in "ABC"] == [1, 1, 1]

    def test_non_contiguous_netmask_groups_clients_by_its_bits(self, plane: Adapter) -> None:
        key = self.add_service(plane, persistence=60, granularity=24, netmask="255.255.0.255")
        assert [plane.connect(key, plane.client(n, h)).server for n, h in ((0, 1), (1, 1), (0, 2), (2, 2))] == list("CCBB")
        assert [state.service.persistence_netmask for state in plane.observe()] == ["255.255.0.255"]

    def test_template_expires_after_its_timeout(self, plane: Adapter) -> None:
        self.require(plane, OptionalFeature.SHORT_TEMPLATES)
        key = self.add_service(plane, persistence=1)
        client = plane.client(0, 1)
        link = plane.connect(key, client)
        assert link.server == "C"
        link.close()
        plane.elapse(1.05)
        assert self.server(plane, key, "C").persistent == 0
        assert plane.connect(key, client).server == "B"

    def test_persistence_lasts_for_its_timeout_after_a_long_connection_closes(self, plane: Adapter) -> None:
        key = self.add_service(plane, persistence=1)
        client = plane.client(0, 1)
        link = plane.connect(key, client)
        plane.elapse(1.05)
        # The longer timeout applies from the close, so that a slow host cannot exceed it.
        assert plane.apply(EditService(replace(self.service(plane, key).service, persistence_timeout_s=60))) == []
        link.close()
        assert plane.connect(key, client).server == link.server

    def test_a_template_does_not_expire_while_a_connection_is_open(self, plane: Adapter) -> None:
        key = self.add_service(plane, persistence=1)
        client = plane.client(0, 1)
        link = plane.connect(key, client)
        assert link.server == "C"
        plane.elapse(1.05)
        assert plane.connect(key, client).server == "C"

    def test_new_connection_restarts_the_template_timeout(self, plane: Adapter) -> None:
        self.require(plane, OptionalFeature.SHORT_TEMPLATES)
        key = self.add_service(plane, persistence=1)
        client = plane.client(0, 1)
        for _ in range(3):
            link = plane.connect(key, client)
            assert link.server == "C"
            link.close()
            plane.elapse(0.6)
        assert plane.connect(key, client).server == "C"

    def test_a_persistent_client_is_listed_as_a_template_of_its_network(self, plane: Adapter) -> None:
        key = self.add_service(plane, "A", persistence=60, granularity=24)
        client = plane.client(5, 9)
        link = plane.connect(key, client)
        (template,) = [c for c in plane.connections() if c.template]
        assert template.client == Endpoint(client.rsplit(".", 1)[0] + ".0", 0)
        assert (template.virtual, template.server, template.state) == (key.endpoint, plane.endpoint("A"), "ASSURED")
        assert template.expires_s is not None
        assert 50 < template.expires_s <= 60
        self.require(plane, OptionalFeature.SHORT_TEMPLATES)
        link.close()
        assert [c.state for c in plane.connections()] == ["ASSURED"]

    def test_persistence_applies_to_udp_clients(self, plane: Adapter) -> None:
        key = self.add_service(plane, protocol=UDP, persistence=60)
        client = plane.client(0, 1)
        assert self.names(self.open(plane, key, 3, client)) == "CCC"

    def test_turning_persistence_off_removes_templates_and_keeps_connections(self, plane: Adapter) -> None:
        key = self.add_service(plane, persistence=60)
        client = plane.client(0, 1)
        link = plane.connect(key, client)
        assert plane.apply(EditService(ServiceEntry(key=key, scheduler="rr"))) == []
        self.require(plane, OptionalFeature.TEMPLATE_REMOVAL)
        assert self.server(plane, key, "C").persistent == 0
        assert link.alive()
        assert self.names(self.open(plane, key, 2, client)) == "BA"

    # -- thresholds --------------------------------------------------------------------------------------------

    def test_a_full_server_refuses_until_it_is_below_its_lower_threshold(self, plane: Adapter) -> None:
        key = self.add_service(plane, "A", upper=4, lower=2)
        links = self.open(plane, key, 5)
        assert [link.server for link in links] == ["A"] * 4 + [plane.no_server_result]
        assert self.server(plane, key, "A").overloaded
        for still_refused in (3, 2):
            links.pop(0).close()
            assert plane.connect(key, plane.client(9, 1)).server == plane.no_server_result, still_refused
        links.pop(0).close()
        assert plane.connect(key, plane.client(9, 1)).server == "A"

    def test_lower_threshold_defaults_to_three_quarters_of_the_upper(self, plane: Adapter) -> None:
        key = self.add_service(plane, "A", upper=8)
        links = self.open(plane, key, 9)
        assert [link.server for link in links] == ["A"] * 8 + [plane.no_server_result]
        for link in islice(links, 2):
            link.close()
        assert plane.connect(key, plane.client(9, 1)).server == plane.no_server_result
        links[2].close()
        assert plane.connect(key, plane.client(9, 1)).server == "A"

    def test_a_full_server_is_skipped_and_keeps_its_connections_and_persistent_clients(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB", persistence=60, upper=1)
        client = plane.client(0, 1)
        first = plane.connect(key, client)
        assert first.server == "B"
        assert plane.connect(key, plane.client(0, 2)).server == "A"
        assert plane.connect(key, plane.client(0, 3)).server == plane.no_server_result
        assert plane.connect(key, client).server == "B"
        assert first.alive()

    def test_edited_thresholds_take_effect_at_once(self, plane: Adapter) -> None:
        self.require(plane, OptionalFeature.OVERLOAD_FLAG)
        key = self.add_service(plane, "A")
        self.open(plane, key, 3)
        self.edit(plane, key, "A", upper_threshold=3)
        assert plane.connect(key, plane.client(9, 1)).server == plane.no_server_result
        self.edit(plane, key, "A", upper_threshold=4)
        assert self.server(plane, key, "A").overloaded  # 3 connections are not below 4 - 4 // 4
        self.edit(plane, key, "A", upper_threshold=5)
        assert not self.server(plane, key, "A").overloaded
        self.edit(plane, key, "A", upper_threshold=3)
        self.edit(plane, key, "A")
        assert plane.connect(key, plane.client(9, 1)).server == "A"

    # -- counters ----------------------------------------------------------------------------------------------

    def test_connection_is_active_then_inactive_at_half_close_then_uncounted(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB")
        links = self.open(plane, key, 4)
        plane.wait_for_counters()
        before = [(s.active, s.inactive, s.traffic.connections) for s in self.service(plane, key).servers]
        assert before == [(2, 0, 2), (2, 0, 2)]
        assert self.service(plane, key).traffic.connections == 4
        links[0].half_close()
        wait_until(lambda: self.server(plane, key, "B").inactive == 1, 5, "one connection is inactive")
        assert self.server(plane, key, "B").active == 1
        for link in links:
            link.close()
        after = [(s.active, s.inactive, s.traffic.connections) for s in self.service(plane, key).servers]
        assert after == [(0, 0, 2), (0, 0, 2)]

    def test_bytes_are_counted_both_ways_while_the_connection_is_open(self, plane: Adapter) -> None:
        if not plane.transfers_data:
            pytest.skip("this data plane does not transfer data")
        key = self.add_service(plane, "AB")
        links = self.open(plane, key, 2)
        sent_back = links[0].echo(300_000)
        plane.wait_for_counters()
        time.sleep(0.1)  # the last acknowledgement is delayed
        seen = self.service(plane, key)  # a single observation, so that the counters are consistent
        actual = {server.server.endpoint: server.traffic for server in seen.servers}
        traffic, idle = (actual[plane.endpoint(link.server)] for link in links)
        if plane.counts_headers:
            assert 300_000 < traffic.bytes_in < 330_000
            assert sent_back < traffic.bytes_out < sent_back * 1.1
        else:
            assert (traffic.bytes_in, traffic.bytes_out) == (300_000, sent_back)
        total = seen.traffic
        assert total.bytes_in == traffic.bytes_in + (idle.bytes_in if plane.counts_headers else 0)
        assert total.bytes_out == traffic.bytes_out + idle.bytes_out
        links[0].close()
        after = self.server(plane, key, links[0].server).traffic
        assert after.bytes_out - traffic.bytes_out <= (500 if plane.counts_headers else 0)  # closing packets have headers too

    def test_every_connection_is_listed_with_its_endpoints(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB")
        clients = [plane.client(0, 1), plane.client(0, 2)]
        for client in clients:
            plane.connect(key, client)
        found = {c.client.address: c for c in plane.connections()}
        assert set(found) == set(clients)
        assert {c.server for c in found.values()} == {plane.endpoint("A"), plane.endpoint("B")}
        assert {(c.protocol, c.virtual, c.state, c.template) for c in found.values()} == {
            (TCP, key.endpoint, "ESTABLISHED", False)
        }

    # -- editing -----------------------------------------------------------------------------------------------

    def test_new_weight_applies_to_new_connections_only(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB", scheduler="wlc")
        old = self.open(plane, key, 2)
        self.edit(plane, key, "A", weight=10)
        assert self.names(self.open(plane, key, 6)) == "AAAAAA"
        assert [link.alive() for link in old] == [True, True]
        assert [s.server.endpoint for s in self.service(plane, key).servers] == [plane.endpoint("A"), plane.endpoint("B")]

    def test_changing_the_scheduler_keeps_connections(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB", scheduler="rr")
        old = self.open(plane, key, 1)
        assert plane.apply(EditService(ServiceEntry(key=key, scheduler="lc"))) == []
        assert self.names(self.open(plane, key, 3)) == "ABA"
        assert old[0].alive()
        assert self.service(plane, key).service.scheduler == "lc"

    def test_wrr_does_not_restart_its_cycle_when_a_weight_is_set_to_the_same_value(self, plane: Adapter) -> None:
        key = self.add_service(plane, (("A", 1), ("B", 2), ("C", 3)), scheduler="wrr")
        assert self.names(self.open(plane, key, 4)) == "CBAC"
        self.edit(plane, key, "B", weight=2)
        assert self.names(self.open(plane, key, 2)) == "CC"

    # -- relevo server -----------------------------------------------------------------------------------------

    def add_pool(self, plane: Adapter, scheduler: str, weights: tuple[int, ...], *, inhibit: bool = False) -> PoolMachine:
        key = plane.key()
        servers = tuple(
            RealServer(endpoint=plane.endpoint(name), weight=weight, inhibit_on_failure=inhibit)
            for name, weight in zip("ABC", weights, strict=False)
        )
        pool = PoolMachine(VirtualServer(endpoint=key.endpoint, protocol=TCP, scheduler=scheduler, real_servers=servers), 0.0)
        assert plane.apply(*reconcile(pool.desired(), [])) == []
        return pool

    def override(self, plane: Adapter, pool: PoolMachine, name: str, mode: ServerMode | None) -> None:
        endpoint, (key,) = plane.endpoint(name), pool.service.keys
        pool.set_override(endpoint, mode and ServerOverride(pool.service.name, str(endpoint), mode), 0.0)
        assert plane.apply(*reconcile(pool.desired(), [self.service(plane, key)])) == []
        assert reconcile(pool.desired(), [self.service(plane, key)]) == []

    @pytest.mark.parametrize("scheduler", ALGORITHMS)
    def test_clients_of_a_drained_server_go_to_the_other_servers(self, plane: Adapter, scheduler: str) -> None:
        pool = self.add_pool(plane, scheduler, (40, 40, 40) if scheduler == "ovf" else (1, 1, 1), inhibit=True)
        (key,) = pool.service.keys
        (first,) = self.open(plane, key, 1)
        for mode in (ServerMode.DRAIN, ServerMode.MAINT, ServerMode.WEIGHT):
            self.override(plane, pool, first.server, mode)
            assert {link.server for link in self.open(plane, key, 4)} <= set("ABC") - {first.server}
            self.override(plane, pool, first.server, None)
        assert first.alive()

    @pytest.mark.parametrize("scheduler", ["sh", "mh"])
    def test_drain_moves_no_client_of_another_server(self, plane: Adapter, scheduler: str) -> None:
        pool = self.add_pool(plane, scheduler, (1, 1, 1))
        (key,) = pool.service.keys
        before = self.names(self.open(plane, key, 16))
        assert set(before) == set("ABC")
        for drained in ("A", "AB"):
            self.override(plane, pool, drained[-1], ServerMode.DRAIN)
            for old, link in zip(before, self.open(plane, key, 16), strict=True):
                assert link.server in (set("ABC") - set(drained) if old in drained else {old})
        for name in "AB":
            self.override(plane, pool, name, None)
        assert self.names(self.open(plane, key, 16)) == before

    def test_mh_serves_every_client_while_a_server_with_nearly_all_slots_is_drained(self, plane: Adapter) -> None:
        pool = self.add_pool(plane, "mh", (63, 1))
        self.override(plane, pool, "A", ServerMode.DRAIN)
        assert self.names(self.open(plane, pool.service.keys[0], 16)) == "B" * 16

    def test_sh_refuses_the_clients_of_a_configured_weight_0_again_after_a_drain(self, plane: Adapter) -> None:
        pool = self.add_pool(plane, "sh", (0, 1, 1))
        for mode in (ServerMode.DRAIN, None):
            self.override(plane, pool, "B", mode)
        assert {link.server for link in self.open(plane, pool.service.keys[0], 16)} == {"B", "C", plane.no_server_result}

    # -- reconciling -------------------------------------------------------------------------------------------

    def test_reconciling_reaches_any_desired_table_in_one_step(self, plane: Adapter) -> None:
        rng = random.Random(20)
        keys = [plane.key(), plane.key(), plane.key(UDP)]
        for _ in range(25):
            desired = [self.random_service(plane, rng, key) for key in keys if rng.random() < 0.7]
            operations = reconcile(desired, plane.observe())
            assert plane.apply(*operations) == []
            observed = plane.observe()
            assert reconcile(desired, observed) == []
            assert {s.service.key: s.service for s in observed} == {d.service.key: d.service for d in desired}
            for item in desired:
                actual = next(s for s in observed if s.service.key == item.service.key)
                assert {s.server for s in actual.servers} == set(item.servers)

    def random_service(self, plane: Adapter, rng: random.Random, key: ServiceKey) -> Desired:
        names = rng.sample("ABCD", rng.randint(0, 4))
        servers = tuple(
            ServerEntry(
                endpoint=plane.endpoint(name, key.protocol),
                weight=rng.randint(0, 3),
                upper_threshold=rng.choice((0, 5)),
                proxy_protocol=rng.choice((0, 1, 2)),
            )
            for name in names
        )
        return Desired(
            ServiceEntry(
                key=key, scheduler=rng.choice(("rr", "wrr", "lc", "wlc", "sh")), persistence_timeout_s=rng.choice((0, 50))
            ),
            servers,
        )

    def test_reconciling_an_equal_table_touches_no_connection(self, plane: Adapter) -> None:
        key = self.add_service(plane, "AB")
        links = self.open(plane, key, 2)
        entries = tuple(ServerEntry(endpoint=plane.endpoint(name)) for name in "AB")
        desired = [Desired(ServiceEntry(key=key, scheduler="rr"), (*entries, ServerEntry(endpoint=plane.endpoint("C"))))]
        operations = reconcile(desired, plane.observe())
        assert operations == [AddServer(key, desired[0].servers[2])]
        assert plane.apply(*operations) == []
        assert [link.alive() for link in links] == [True, True]

    # -- refused operations ------------------------------------------------------------------------------------

    def rejections(self, refused: list[Refused]) -> list[tuple[Operation, Kind]]:
        return [(each.operation, each.reason.kind) for each in refused]

    def test_sctp_service_is_added_or_rejected_with_a_reason(self, plane: Adapter) -> None:
        key = ServiceKey(Transport.SCTP, plane.key().endpoint)
        refused = [reason for _, reason in self.rejections(plane.apply(AddService(ServiceEntry(key=key))))]
        exists = key in [state.service.key for state in plane.observe()]
        assert (refused, exists) in (([], True), ([Kind.NO_SCTP], False))

    def test_invalid_operations_are_rejected_with_a_reason_and_the_rest_applied(self, plane: Adapter) -> None:
        key, absent = self.add_service(plane, "A"), plane.key()
        existing, missing = ServerEntry(endpoint=plane.endpoint("A")), ServerEntry(endpoint=plane.endpoint("B"))
        before = self.service(plane, key)
        any_port = ServiceEntry(key=ServiceKey(TCP, Endpoint(key.endpoint.address, 0)))
        invalid: list[tuple[Operation, Kind]] = [
            (AddService(ServiceEntry(key=key)), Kind.SERVICE_EXISTS),
            (EditService(ServiceEntry(key=absent)), Kind.NO_SERVICE),
            (DeleteService(absent), Kind.NO_SERVICE),
            (AddServer(key, existing), Kind.DESTINATION_EXISTS),
            (AddServer(absent, existing), Kind.UNDEFINED_SERVICE),
            (EditServer(key, missing), Kind.NO_DESTINATION),
            (EditServer(absent, existing), Kind.NO_DESTINATION),
            (DeleteServer(key, missing.endpoint), Kind.NO_DESTINATION),
            (DeleteServer(absent, existing.endpoint), Kind.NO_DESTINATION),
            (AddService(any_port), plane.any_port_refusal),
        ]
        assert self.rejections(plane.apply(*(operation for operation, _ in invalid))) == invalid
        assert self.service(plane, key) == before
        assert self.rejections(plane.apply(invalid[0][0], AddServer(key, missing), invalid[1][0])) == invalid[:2]
        assert self.names(self.open(plane, key, 2)) == "BA"
