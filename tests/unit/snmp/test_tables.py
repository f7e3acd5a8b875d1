"""The lookup of variables, and the age of the snapshots that it uses."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.config.text.macro_definitions import HostEnvironment
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import BalancerSnapshot, TrafficRates
from relevo.snmp import node_state
from relevo.snmp.mibs import SUBTREES, enabled_subtrees
from relevo.snmp.mibs.keepalived_checker import SERVERS, SERVICES
from relevo.snmp.mibs.keepalived_vrrp import INSTANCES
from relevo.snmp.tables import SnapshotOutdated, VariableTree
from relevo.wire.agentx import Oid, SearchRange, Syntax, VarBind, encode_variables
from tests.unit.config.compile_shortcuts import corpus_files, corpus_text
from tests.unit.observe import snapshots
from tests.unit.snmp.sample_node import FILE, SampleNode, balancer_snapshot, compiled, vrrp_snapshot

OCTETS = (Syntax.STRING, Syntax.IP_ADDRESS)
STATE = (*INSTANCES.oid, 4, 1)


class Agent:
    """A tree whose lookups wait for the snapshots that they need."""

    def __init__(self, text: str = FILE) -> None:
        self.node = SampleNode(text)
        self.tree = VariableTree(enabled_subtrees(self.node.configuration), self.node)

    def get(self, name: Oid) -> VarBind:
        return self._retry(lambda: self.tree.get(name))

    def get_next(self, start: Oid, include: bool = False, end: Oid = ()) -> VarBind:
        return self._retry(lambda: self.tree.get_next(SearchRange(start, include, end)))

    def walk(self) -> list[VarBind]:
        variables = [self.get_next(())]
        while variables[-1].syntax is not Syntax.END_OF_MIB_VIEW:
            variables.append(self.get_next(variables[-1].name))
        return variables[:-1]

    @staticmethod
    def _retry(lookup: Callable[[], VarBind]) -> VarBind:
        while True:
            try:
                return lookup()
            except SnapshotOutdated as outdated:
                asyncio.run(outdated.cache.refresh())


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=1000.0, time=lambda: 0.0)
    clock.monotonic = lambda: clock.now
    monkeypatch.setattr(node_state, "time", clock)
    return clock


@pytest.fixture(scope="module")
def walked() -> tuple[Agent, list[Oid]]:
    agent = Agent()
    return agent, [variable.name for variable in agent.walk()]


def test_walk_is_in_oid_order_and_get_finds_each_variable(walked: tuple[Agent, list[Oid]]) -> None:
    agent, names = walked
    assert names == sorted(set(names))
    assert len(names) > 250
    assert all(agent.get(name).value is not None for name in names)


@given(data=st.data(), include=st.booleans())
def test_get_next_returns_the_first_variable_in_any_range(
    walked: tuple[Agent, list[Oid]], data: st.DataObject, include: bool
) -> None:
    agent, names = walked
    suffixes = st.lists(st.integers(0, 60), max_size=2)
    near = st.builds(lambda name, cut, more: (*name[:cut], *more), st.sampled_from(names), st.integers(0, 20), suffixes)
    start, end = data.draw(near), data.draw(near)
    inside = [name for name in names if (name >= start if include else name > start) and (not end or name < end)]
    found = agent.get_next(start, include, end)
    assert (found.name, found.syntax is Syntax.END_OF_MIB_VIEW) == ((inside[0], False) if inside else (start, True))


@pytest.mark.parametrize(
    ("name", "syntax"),
    [
        ((1, 2), Syntax.NO_SUCH_OBJECT),
        ((*INSTANCES.oid, 99, 1), Syntax.NO_SUCH_OBJECT),
        ((*INSTANCES.oid, 4), Syntax.NO_SUCH_INSTANCE),
        ((*INSTANCES.oid, 4, 2), Syntax.NO_SUCH_INSTANCE),
        ((*SERVERS.oid, 8, 1, 1), Syntax.NO_SUCH_INSTANCE),  # only the second server has a connection limit
        ((*SERVERS.oid, 8, 1, 2), Syntax.GAUGE32),
    ],
)
def test_get_distinguishes_missing_objects_from_missing_instances(name: Oid, syntax: Syntax) -> None:
    assert Agent().get(name).syntax is syntax


@pytest.mark.parametrize("path", corpus_files(), ids=lambda path: path.stem)
def test_every_value_of_every_corpus_file_can_be_encoded(path: Path) -> None:
    node = SampleNode()
    node.configuration = compile_text(corpus_text(path), "file", environment=HostEnvironment(snmp=True)).configuration
    node.report_configuration()
    asyncio.run(node.vrrp.refresh())
    asyncio.run(node.balancer.refresh())
    cells = [
        (column, row)
        for subtree in SUBTREES
        for table in subtree.tables
        for row in table.rows(node).values()
        for column in table.columns
    ]
    values = [(column, value) for column, row in cells if (value := column.read(row)) is not None]
    assert [column.name for column, value in values if isinstance(value, int) is (column.syntax in OCTETS)] == []
    assert encode_variables(VarBind((), column.syntax, value) for column, value in values)
    assert len(SERVERS.rows(node)) == sum(
        len(each.real_servers) + bool(each.sorry_server) for each in node.configuration.virtual_servers
    )


def test_vrrp_query_does_not_request_the_balancer_snapshot() -> None:
    agent = Agent()
    assert agent.get(STATE).value == 2
    assert agent.node.fetched == ["vrrp"]


def test_service_that_the_balancer_has_not_reported_has_no_rows() -> None:
    agent = Agent()
    agent.node.next_balancer = BalancerSnapshot()
    assert not [variable for variable in agent.walk() if variable.name[: len(SERVERS.oid)] in (SERVERS.oid, SERVICES.oid)]


def test_event_makes_the_next_query_fetch_a_snapshot(clock: SimpleNamespace) -> None:
    agent = Agent()
    agent.get(STATE)
    agent.node.next_vrrp = vrrp_snapshot("FAULT")
    clock.now += 0.5
    assert agent.get(STATE).value == 2
    agent.node.vrrp.invalidate()
    assert agent.get(STATE).value == 3


def test_slow_snapshot_is_used_for_a_limited_time_after_an_event(clock: SimpleNamespace) -> None:
    async def fetch() -> str:
        clock.now += 3.5
        return "snapshot"

    cache, usable = node_state.CachedSnapshot(fetch, ""), []
    asyncio.run(cache.refresh())
    cache.invalidate()
    for passed_s in (1.5, 0.5):
        clock.now += passed_s
        usable.append(cache.is_usable(5.0))
    assert usable == [True, False]


def test_update_intervals_limit_the_age_of_each_table(clock: SimpleNamespace) -> None:
    agent = Agent(FILE.replace("enable_traps", "snmp_vs_stats_update_interval 20\nsnmp_rs_stats_update_interval 3"))
    service, server = (*SERVICES.oid, 27, 1), (*SERVERS.oid, 14, 1, 1)
    for passed_s, name, fetches in ((0, service, 1), (2, server, 1), (17, service, 1), (0, server, 2), (21, service, 3)):
        clock.now += passed_s
        agent.get(name)
        assert len(agent.node.fetched) == fetches


def test_rate_of_a_group_is_the_sum_of_the_measured_rates_of_its_members() -> None:
    agent = Agent()
    (member,) = balancer_snapshot().services
    rates = TrafficRates(connections=2.4), None, TrafficRates(connections=3.3, bytes_out=7.0)
    agent.node.next_balancer = BalancerSnapshot(services=tuple(replace(member, rates=each) for each in rates))
    assert [agent.get((*SERVICES.oid, column, 1)).value for column in range(32, 37)] == [6, 0, 0, 0, 7]


@pytest.mark.parametrize(
    ("keywords", "descriptions"),
    [
        ("enable_snmp_keepalived", ["Keepalived", "KEEPALIVED-VRRP"]),
        ("enable_snmp_checker", ["Keepalived", "Healthchecker"]),
        ("enable_snmp_rfcv2", ["VRRP"]),
        ("enable_snmp_rfcv3", ["VRRPV3"]),
        ("enable_snmp_rfc", ["VRRP", "VRRPV3"]),
    ],
)
def test_each_keyword_enables_its_own_subtrees(keywords: str, descriptions: list[str]) -> None:
    configuration = compiled(f"global_defs {{\n{keywords}\n}}\n" + FILE.partition("}")[2])
    assert [subtree.description for subtree in enabled_subtrees(configuration)] == descriptions


@pytest.mark.parametrize(("table", "prefix", "last"), [(SERVICES, "virtualServer", 78), (SERVERS, "realServer", 63)])
def test_large_counters_wrap_in_32_bit_columns_and_rates_are_split_into_halves(table, prefix, last) -> None:
    large = 5 * 2**32 + 7
    row = SimpleNamespace(total=lambda _: large, rate=lambda _: large)
    columns = {column.name.removeprefix(prefix): column for column in table.columns}
    expected = {"StatsConns": 7, "StatsConns64": large, "RateCps": 7, "RateCpsLow": 7, "RateCpsHigh": 5, "RateCps64": large}
    assert {name: columns[name].read(row) for name in expected} == expected
    assert len({column.number for column in table.columns}) == len(table.columns)
    assert max(column.number for column in table.columns) == last


def test_each_script_path_is_the_file_that_the_supervisor_has_resolved() -> None:
    text = FILE.replace("uthreshold 9", "notify_up /a x\nnotify_down /b").replace(
        "protocol TCP", "protocol TCP\nquorum_up /c\nquorum_down /d"
    )
    node = SampleNode(text)
    node.program_files = {name: name.upper() for name in ("/a", "/b", "/c", "/d")}
    columns = node.columns(snapshots.node(*balancer_snapshot().services))
    names = ("realServerNotifyUpPath", "realServerNotifyDownPath", "virtualServerQuorumUpPath", "virtualServerQuorumDownPath")
    assert [columns[name] for name in names] == [[None, "/A"], [None, "/B"], ["/C"], ["/D"]]


@pytest.mark.parametrize(
    ("kind", "number"),
    [(ReasonKind.MASTER_STEPPED_DOWN, 1), (ReasonKind.MASTER_LOWER, 2), (ReasonKind.OWNER, 2), (ReasonKind.WITH_GROUP, 3)],
)
def test_new_master_reason_is_that_of_the_last_takeover(kind, number) -> None:
    node = SampleNode(FILE.replace("interface eth0", "interface eth0\nversion 3"))
    for state, field in (("MASTER", "why"), ("BACKUP", "took_over")):
        vrrp = vrrp_snapshot(state, became_master=1, **{field: Reason(kind)})
        assert node.columns(snapshots.node(vrrp=vrrp))["vrrpv3StatisticsNewMasterReason"] == [number]
