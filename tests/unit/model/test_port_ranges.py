"""Overlapping port ranges have a defined result, and data planes without ranges get a service for each port."""

from __future__ import annotations

import pytest

from relevo.config.text.position import PositionIndex
from relevo.config.tools.lint import likely_mistakes, settings_shared_by_ports
from relevo.model import Configuration
from relevo.model.port_ranges import MAX_EXPANDED_PORTS
from relevo.planes import registry
from tests.unit.config.compile_shortcuts import compiled, group, messages, single


def ports_of(configuration: Configuration) -> list[str]:
    services = configuration.virtual_servers
    return [" ".join(key.socket_address.partition(":")[2] for key in service.keys) for service in services]


@pytest.mark.parametrize(
    ("text", "ports", "reported"),
    [
        (group("A", "10-20") + group("B", "21-30"), ["10-20", "21-30"], None),
        (
            group("A", "10-20") + group("B", "5-30"),
            ["10-20", "5-9 21-30"],
            "5-30 overlaps 192.0.2.1:10-20 of virtual server [A]:tcp:10-20: [B]:tcp:5-30 serves 15 of its 26 ports",
        ),
        (group("A", "10-20") + group("B", "12-13"), ["10-20"], "[B]:tcp:12-13 is ignored"),
        (group("A", "10-20") + group("B", "9-20"), ["10-20", "9"], "serves 1 of its 12 ports"),
        (group("A", "10-20") + single(15), ["10-20"], "error: TCP 192.0.2.1:15 overlaps 192.0.2.1:10-20"),
        (
            single(15) + group("A", "10-20"),
            ["15", "10-20"],
            "note: TCP 192.0.2.1:15 belongs to virtual server [192.0.2.1]:tcp:15",
        ),
        (single(10) + group("A", "10-20"), ["10", "11-20"], "is excluded from the range 192.0.2.1:10-20"),
        (single(10) + single(11) + group("A", "10-11"), ["10", "11"], "[A]:tcp:10-11 is ignored"),
        (group("A", "10-20", "15-25"), ["10-20 21-25"], "warning: 192.0.2.1:15-25 overlaps 192.0.2.1:10-20"),
        (group("A", "10-20", "15"), ["10-20"], "warning: 192.0.2.1:15 overlaps 192.0.2.1:10-20"),
    ],
)
def test_first_declaration_of_a_port_wins(text: str, ports: list[str], reported: str | None) -> None:
    result = compiled(text)
    assert ports_of(result.configuration) == ports
    assert [reported in message for message in messages(result)] == [True] if reported else not messages(result)


@pytest.mark.parametrize(("plane", "ports"), [("ebpf", "10-13"), ("ipvs", "10 11 13"), ("proxy", "10 11 13")])
def test_range_is_expanded_only_for_data_planes_without_ranges(plane: str, ports: str) -> None:
    configuration = compiled(single(12) + group("A", "10-13")).configuration
    assert ports_of(registry.adapt(plane, configuration)) == ["12", ports]


@pytest.mark.parametrize("plane", ["ipvs", "proxy"])
def test_range_beyond_the_limit_is_reported_and_not_expanded(plane: str) -> None:
    configuration = compiled(group("A", "10-11", "1000-65535")).configuration
    assert ports_of(registry.adapt(plane, configuration)) == ["10 11 1000-65535"]
    (limitation,) = registry.general_limitations(plane, configuration)
    assert f"at most {MAX_EXPANDED_PORTS} ports per virtual server, not 64538" in limitation


def with_settings(text: str, settings: str) -> str:
    return text.replace("protocol TCP", f"protocol TCP\n{settings}")


def test_separate_ports_expands_only_its_own_ranges_on_ebpf() -> None:
    configuration = compiled(with_settings(group("A", "10-12"), "separate_ports") + group("B", "20-22")).configuration
    assert ports_of(registry.adapt("ebpf", configuration)) == ["10 11 12", "20-22"]


@pytest.mark.parametrize(
    ("settings", "shared"),
    [
        ("real_server 10.0.0.2 {\nuthreshold 5\n}", ["uthreshold"]),
        ("src_conn_cur 5\npersistence_timeout 60", ["per-source limits, persistence"]),
        ("persistence_timeout 60\nseparate_ports", []),
        ("", []),
    ],
)
def test_check_names_separate_ports_if_the_ports_of_a_range_share_a_setting(settings: str, shared: list[str]) -> None:
    configuration = compiled(with_settings(group("A", "10-12") + single(80), settings)).configuration
    notes = list(settings_shared_by_ports(configuration, "ebpf"))
    assert [note.message.partition(" share ")[2] for note in notes if "separate_ports" in note.hint] == shared
    assert list(settings_shared_by_ports(configuration, "ipvs")) == []


@pytest.mark.parametrize(("count", "warnings"), [(MAX_EXPANDED_PORTS, 0), (MAX_EXPANDED_PORTS + 1, 1)])
def test_separate_ports_on_too_many_ports_is_a_warning(count: int, warnings: int) -> None:
    configuration = compiled(with_settings(group("A", f"1-{count}"), "separate_ports")).configuration
    assert len(list(likely_mistakes(configuration, PositionIndex(), "ebpf"))) == warnings
