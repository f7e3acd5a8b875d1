"""Any port of a range names the range, unless a single-port service has that port."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.api import schema
from relevo.errors import UnknownName
from relevo.model import ServerMode
from relevo.model.service_names import served_ports, title
from relevo.observe.explain import explain
from relevo.observe.range_ports import with_range_ports
from relevo.observe.snapshot_filter import select
from relevo.web.prometheus_metrics import exposition
from tests.unit.config.compile_shortcuts import compiled, group, single
from tests.unit.daemon.overrides_harness import Daemon
from tests.unit.observe.snapshots import node, server, service
from tests.unit.views import get_json

RANGE = service(server(1, port=0), name="[media]:0", group="media", port=400, first_port=400, last_port=500)
INSIDE = service(server(1, port=443), name="[192.0.2.80]:tcp:443", port=443)
NODE = node(INSIDE, RANGE)
NAMES = {
    "192.0.2.80:400": RANGE,
    "[192.0.2.80]:tcp:450": RANGE,
    "TCP 192.0.2.80:500": RANGE,
    "192.0.2.80:400-500": RANGE,
    "[media]:tcp:400-500": RANGE,
    "[media]:0": RANGE,
    "192.0.2.80:443": INSIDE,
}


@pytest.mark.parametrize("name", NAMES)
def test_status_explain_and_api_accept_the_name(name: str) -> None:
    selected, expected = select(NODE, name), [title(NAMES[name])]
    assert selected is not None
    assert [title(virtual) for virtual in selected.balancer.services] == expected
    assert [heading for heading, _ in explain(NODE, name)] == expected
    rows = get_json(f"/services?name={name}", NODE)["services"]
    assert [row["name"] for row in rows if not (name == RANGE.name and row["port_range"])] == expected


@pytest.mark.parametrize("name", ["192.0.2.80:399", "192.0.2.80:501", "UDP 192.0.2.80:450", "192.0.2.81:450", "10.0.0.1:501"])
def test_port_outside_the_range_selects_nothing(name: str) -> None:
    assert select(NODE, name) is None


@pytest.mark.parametrize("name", ["192.0.2.80:450", "10.0.0.1:450", "10.0.0.1:450 of TCP 192.0.2.80:450"])
def test_selected_range_has_the_named_port_in_json(name: str) -> None:
    selected = select(NODE, name)
    assert selected is not None
    (virtual,) = selected.balancer.services
    assert (virtual.port, virtual.first_port, virtual.last_port, virtual.servers[0].port) == (450, 400, 500, 450)


def test_connections_of_a_range_exclude_the_services_inside_it() -> None:
    fixed = node(service(server(1, port=8080), port=450, first_port=400, last_port=500))
    assert [(each.port, each.servers[0].port) for each in select(fixed, "192.0.2.80:400").balancer.services] == [(400, 8080)]
    inside = [replace(INSIDE, protocol="UDP"), *(replace(INSIDE, port=port) for port in (401, 402, 500, 502))]
    assert (served_ports(RANGE, [RANGE, *inside]), served_ports(INSIDE, ())) == ([(400, 400), (403, 499)], [(443, 0)])


def test_override_accepts_any_port_of_a_range(tmp_path: Path) -> None:
    configuration = compiled(single(15) + group("A", "10-20")).configuration

    def drained(port: int) -> list[str]:
        request = schema.Server(f"192.0.2.1:{port}", f"10.0.0.1:{port}", ServerMode.DRAIN)
        return [override.service for override in Daemon(tmp_path).overrides.apply(request, configuration, "anna")]

    assert (drained(14), drained(15)) == (["[A]:0"], ["[192.0.2.1]:tcp:15"])
    with pytest.raises(UnknownName):
        drained(21)


def test_json_has_an_entry_for_each_port_and_counts_the_traffic_once() -> None:
    busy = replace(RANGE, connections=7, refused={"no_server": 2}, servers=(replace(RANGE.servers[0], connections=5, active=3),))
    entries = get_json("/status", node(INSIDE, busy))["balancer"]["services"]
    assert [entry["port"] for entry in entries] == [443, *range(400, 443), *range(444, 501)]
    assert [entry["port"] for entry in entries if entry["first_port"] or entry["last_port"]] == [400]
    assert {(entry["port_range"], entry["up"], entry["servers"][0]["port"] - entry["port"]) for entry in entries[2:]} == {
        ("TCP 192.0.2.80:400-500", True, 0)
    }
    counters = [
        (each["connections"], each["refused"], real["connections"], real["active"])
        for each in entries[1:]
        for real in each["servers"]
    ]
    assert counters == [(7, {"no_server": 2}, 5, 3)] + [(0, {}, 0, 0)] * 99


@pytest.mark.parametrize(
    ("name", "count"), [("media", 100), ("10.0.0.1", 101), ("192.0.2.80:400", 1), ("192.0.2.80:400-500", 1), ("10.0.0.1:450", 1)]
)
def test_filter_lists_the_ports_unless_it_names_the_range_or_one_of_them(name: str, count: int) -> None:
    assert len(get_json(f"/status?name={name}", NODE)["balancer"]["services"]) == count


def test_api_lists_have_a_row_for_the_range_and_for_each_port() -> None:
    rows = {row["name"]: row["port_range"] for row in get_json("/services?name=media&limit=200", NODE)["services"]}
    ports = {f"TCP 192.0.2.80:{port}": title(RANGE) for port in range(400, 501) if port != INSIDE.port}
    assert rows == {title(RANGE): ""} | ports
    filters = ("service=media", "name=10.0.0.1", "name=10.0.0.1:450", "service=192.0.2.80:450")
    assert [get_json(f"/servers?{query}", NODE)["total"] for query in filters] == [101, 102, 1, 1]


def test_only_the_state_gauge_has_a_series_for_each_port() -> None:
    lines = exposition(node(replace(RANGE, up=False)), keepalived=False).decode().splitlines()
    labels = '{local_address="192.0.2.80",local_port="%d",proto="TCP",local_mark=""}'
    assert [line for line in lines if 'local_port="450"' in line] == [f"relevo_service_up{labels % 450} 0"]
    assert f"relevo_service_last_port{labels % 400} 500" in lines


@pytest.mark.parametrize(("last_port", "count"), [(8192, 16_384), (8193, 2)])
def test_ports_are_listed_up_to_the_limit_of_a_virtual_server(last_port: int, count: int) -> None:
    first = service(name="[media]:0", port=1, first_port=1, last_port=8192)
    snapshot = node(first, replace(first, address="192.0.2.81", last_port=last_port))
    assert len(with_range_ports(snapshot, snapshot).balancer.services) == count
