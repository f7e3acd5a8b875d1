"""Any port of a range names the range, unless a single-port service has that port."""

from __future__ import annotations

from pathlib import Path

import pytest

from relevo.api import schema
from relevo.errors import UnknownName
from relevo.model import ServerMode
from relevo.observe.explain import explain
from relevo.observe.service_names import served_ports, title
from relevo.observe.snapshot_filter import select
from tests.unit.config.compile_shortcuts import compiled
from tests.unit.daemon.config.test_server_overrides import Daemon
from tests.unit.model.test_port_ranges import group, single
from tests.unit.observe.test_health import node, server, service
from tests.unit.web.test_api_lists import get_json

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
    assert [row["name"] for row in get_json(f"/services?name={name}", NODE)["services"]] == expected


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
    assert served_ports(RANGE, NODE.balancer.services) == [(400, 442), (444, 500)]


def test_override_accepts_any_port_of_a_range(tmp_path: Path) -> None:
    configuration = compiled(single(15) + group("A", "10-20")).configuration

    def drained(port: int) -> list[str]:
        request = schema.Server(f"192.0.2.1:{port}", f"10.0.0.1:{port}", ServerMode.DRAIN)
        return [override.service for override in Daemon(tmp_path).overrides.apply(request, configuration, "anna")]

    assert (drained(14), drained(15)) == (["[A]:0"], ["[192.0.2.1]:tcp:15"])
    with pytest.raises(UnknownName):
        drained(21)
