"""Which removals a verified reload asks about, and which changes it leaves to another procedure."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from relevo.daemon.reload.planning import busy_removals, other_procedure
from relevo.model import GlobalDefs
from relevo.model.snapshot import TrafficRates
from tests.unit.observe.snapshots import node, router, server, service
from tests.unit.reload.reloads import OLD, edited

WITHOUT_SERVICES = replace(OLD, virtual_servers=())
NO_TRAFFIC = TrafficRates(connections=0)

BUSY_SERVICES = {
    "new connections": service(server(1), rates=TrafficRates(connections=5)),
    "recent attempts": service(server(1), rates=NO_TRAFFIC, recent_attempts=3),
    "open connections": service(server(1), server(2, active=1), rates=NO_TRAFFIC),
    "closing connections or UDP flows": service(server(1), server(2, inactive=1), rates=NO_TRAFFIC),
}


def removals(snapshot, new, previous=OLD):
    return list(busy_removals(snapshot, previous, new))


@pytest.mark.parametrize("busy", BUSY_SERVICES.values(), ids=BUSY_SERVICES)
def test_service_with_recent_clients_is_named_only_if_it_is_removed(busy):
    assert removals(node(busy), WITHOUT_SERVICES) == [busy.name]
    assert removals(node(busy), OLD) == []


@pytest.mark.parametrize("rates", [None, NO_TRAFFIC])
def test_removal_of_an_idle_service_is_not_named(rates):
    assert removals(node(service(server(1), rates=rates)), WITHOUT_SERVICES) == []


@pytest.mark.parametrize(
    ("state", "is_named"),
    [
        ({"active": 1, "weight": 0}, True),
        ({"inactive": 1}, True),
        ({"inactive": 1, "weight": 0}, False),
        ({"active": 1, "sorry": True}, False),
        ({}, False),
    ],
)
def test_removed_server_is_named_only_if_it_has_clients(state, is_named):
    busy = service(server(1, active=1), server(9, **state))
    assert removals(node(busy), OLD) == [f"{busy.servers[1].address}:80 of {busy.name}"] * is_named


@pytest.mark.parametrize(
    ("old", "new", "state", "is_named"),
    [
        ("80/24", "88/24", "MASTER", True),
        ("_id 51", "_id 51\nno_accept", "MASTER", False),
        ("} }\nvirtual_server 192.0.2.80", "} \n no_accept }\nvirtual_server 192.0.2.81", "MASTER", True),
        ("80/24", "88/24", "BACKUP", False),
        ("80/24", "80/24 \n 192.0.2.88/24", "MASTER", False),
    ],
)
def test_vip_that_the_node_holds_is_named_whether_or_not_clients_are_seen(old, new, state, is_named):
    snapshot = node(**router(state=state, addresses=("192.0.2.80/24",)))
    subject = "the access to the VIP" if "no_accept" in new else "the VIP"
    assert removals(snapshot, edited(old, new)) == [f"{subject} 192.0.2.80"] * is_named


@pytest.mark.parametrize(("state", "is_refused"), [("BACKUP", True), ("MASTER", False)])
async def test_backup_without_directors_refuses_adverts_that_its_master_would_drop(state, is_refused):
    previous, new = (replace(each, global_defs=GlobalDefs()) for each in (OLD, edited("_id 51", "_id 15")))
    snapshot = node(**router(state=state, master_address="192.0.2.1"))
    daemon = Mock(configuration=previous, snapshot=AsyncMock(return_value=snapshot))
    assert ("cannot change node by node" in await other_procedure(daemon, new, all_nodes=False)) is is_refused
