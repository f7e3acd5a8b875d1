"""Lists of virtual and real servers: pages, filters and counts."""

from __future__ import annotations

from itertools import product
from typing import Any
from urllib.parse import quote

import msgspec
import pytest

from relevo.model.server_states import ServerStatus, ServiceStatus
from relevo.web.api import arguments
from relevo.web.daemon_client import CachedSnapshot
from tests.unit.observe.snapshots import PASSED, REASON, REFUSED, node, server, service
from tests.unit.views import get_json
from tests.unit.web.fake_client import snapshot


def names(page: Any) -> list[str]:
    return [server["name"] for server in page["servers"]]


@pytest.mark.parametrize(("path", "limit"), [("/servers", 7), ("/servers", 60), ("/services", 1), ("/services", 12)])
def test_pages_return_every_row_once_sorted_by_name(path: str, limit: int) -> None:
    state, after, rows = snapshot(servers=12, services=12), "", []
    for _ in range(150):
        page = get_json(f"{path}?limit={limit}&after={quote(after)}", state)
        rows += [(row.get("service", ""), row["name"]) for row in page[path[1:]]]
        assert page["total"] == len(get_json(f"{path}?limit=10000", state)[path[1:]])
        after = page["next"]
        if not after:
            break
    real, virtual = [f"10.0.0.{n}:80" for n in range(12)], [f"TCP 192.0.2.{n}:80" for n in range(12)]
    assert rows == ([*product(virtual, real)] if path == "/servers" else [("", name) for name in virtual])


def test_pagination_continues_after_a_removed_server() -> None:
    after = quote("TCP 192.0.2.80:80 10.0.0.5:80")
    assert names(get_json(f"/servers?after={after}")) == ["10.0.0.10:80", "10.0.0.2:80", "10.0.0.3:80"]
    assert get_json(f"/servers?after={quote('Z')}") == {"total": 5, "next": "", "servers": []}


def test_services_of_one_mark_are_on_one_page() -> None:
    """The IPv4 and IPv6 services of one mark have the same name, so a cursor cannot separate them."""
    both = [service(server(1), address=address, port=0, mark=5) for address in ("0.0.0.0", "::")]
    first = get_json("/services?limit=1", node(*both, service(server(1))))
    assert [row["name"] for row in first["services"]] == ["TCP 192.0.2.80:80"]
    second = get_json(f"/services?limit=1&after={quote(first['next'])}", node(*both, service(server(1))))
    assert ([row["name"] for row in second["services"]], second["next"]) == (["mark 5", "mark 5"], "")
    assert get_json("/services?limit=1", node(*both))["services"] == second["services"]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("name=10.0.0.1", ["10.0.0.1:80"]),  # an exact match, so 10.0.0.10 is excluded
        ("name=10.0.0.", ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.10:80", "10.0.0.2:80", "10.0.0.3:80"]),
        ("name=10.0.0.2&service=192.0.2.81", ["10.0.0.2:80"]),
        ("service=web", ["10.0.0.2:80", "10.0.0.3:80"]),
        ("service=[192.0.2.80]:tcp:80&state=UP", ["10.0.0.1:80", "10.0.0.10:80"]),
        ("state=MAINT", ["10.0.0.3:80"]),
        ("name=" + "x" * 256, []),
    ],
)
def test_filters_of_real_servers(query: str, expected: list[str]) -> None:
    page = get_json(f"/servers?{query}")
    assert (names(page), page["total"]) == (expected, len(expected))


def test_row_gives_the_reason_why_a_server_is_out_of_service() -> None:
    drained = server(1, override="drain", overridden_by="anna", override_reason="disk swap")
    others = server(3, checks=(PASSED,)), server(4, override="maint"), server(5, unused=REASON)
    rows = get_json("/servers", node(service(drained, server(2, up=False, checks=(PASSED, REFUSED)), *others)))["servers"]
    assert [row["reason"] for row in rows] == [
        "drain by anna: disk swap",
        "TCP_CHECK: connection refused",
        "",
        "maint",
        "stopped",
    ]


def test_filters_of_services() -> None:
    pages = [get_json(f"/services?{query}")["services"] for query in ("name=192.0.2.80&state=UP", "name=we", "state=DOWN")]
    rows = [[f"{row['name']}/{row['group']}" for row in page] for page in pages]
    assert rows == [["TCP 192.0.2.80:80/"], ["TCP 192.0.2.81:80/web"], []]


def test_summary_counts_match_the_lists() -> None:
    counts = get_json("/summary")
    for name, words in (("services", arguments.ServiceStatus), ("servers", ServerStatus)):
        assert counts[name] == {word: get_json(f"/{name}?state={word}")["total"] for word in words}
    assert (counts["level"], counts["problems"], counts["instances"]) == ("warning", 1, {"MASTER": 1, "BACKUP": 0, "FAULT": 0})


def test_counters_are_included_only_on_request() -> None:
    for path in ("/summary", "/services", "/servers"):
        with_them, without = get_json(f"{path}?counters=true"), get_json(path)
        rows = [(with_them, without)] if path == "/summary" else zip(with_them[path[1:]], without[path[1:]], strict=True)
        for row, short in rows:
            assert {*row.pop("counters")} >= {"active", "connections", "bytes_in", "bytes_out", "rates", "usage"}
            assert row == short


def test_every_state_maps_to_an_enum_member() -> None:
    flags = product((True, False), (True, False), (True, False), ("", "drain", "maint", "weight 3"))
    real = tuple(
        server(n, up=up, sorry=sorry, fail_open=fail_open, override=override)
        for n, (up, sorry, fail_open, override) in enumerate(flags)
    )
    virtual = [service(*real, up=up, uses_sorry_server=sorry) for up, sorry in product((True, False), repeat=2)]
    virtual.append(service(*real, critical_problem="clients_refused"))
    cached = CachedSnapshot(msgspec.json.encode(node(*virtual)))
    assert {server.snapshot.state for server in cached.servers} == {*ServerStatus}
    assert {service.snapshot.state for service in cached.services} == {*ServiceStatus}
