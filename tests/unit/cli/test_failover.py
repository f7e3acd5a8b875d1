"""``relevo failover`` prints the instances that moved, and warns that overrides do not move with them."""

import json

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from relevo.api import schema
from relevo.cli import failover
from relevo.observe.remaining_capacity import local_overrides
from tests.unit.observe.snapshots import PEER, node, server, service

RESULT = schema.FailoverResult(
    True, (schema.MovedInstance("VI_1", ("10.0.0.9",), "10.0.0.2", "lb2"), schema.MovedInstance("VI_2", (), "10.0.1.2"))
)


def test_overrides_are_listed_up_to_five_unless_the_peers_have_the_same_table():
    drained = [server(number, override="maint") for number in range(1, 7)]
    assert [local_overrides(node(service(*drained[:count]))).split(", ")[5:] for count in (5, 6)] == [[], ["…"]]
    pairs = [{"directors": (PEER, replace(PEER, table=table))} for table in (PEER.table, "other")]
    assert [local_overrides(node(service(drained[0]), balancer=pair)) for pair in pairs] == ["", "10.0.0.1:80 maint"]


def test_json_lists_the_moved_instances(monkeypatch):
    monkeypatch.setattr(failover, "request_daemon", lambda _, request: node() if isinstance(request, schema.Status) else RESULT)
    printed = json.loads(CliRunner().invoke(failover.failover, ["VI_1", "--json"]).stdout)
    assert printed["handed_over"] is True
    assert printed["moved"][0] == {"name": "VI_1", "addresses": ["10.0.0.9"], "master_address": "10.0.0.2", "master_name": "lb2"}


@pytest.mark.parametrize(
    ("override", "warning"), [("", ""), ("drain", "relevo: these overrides apply only to this node: 10.0.0.2:80 drain")]
)
def test_planned_failover_warns_about_drained_servers(monkeypatch, override, warning):
    state = node(service(server(1), server(2, override=override)), service(server(2, override=override), port=443))
    monkeypatch.setattr(failover, "request_daemon", lambda _, request: state if isinstance(request, schema.Status) else RESULT)
    done = CliRunner().invoke(failover.failover, ["VI_1"])
    assert done.exit_code == 0
    assert done.stdout == "planned failover of VI_1 completed\n  VI_1 moved to lb2 (10.0.0.2)\n  VI_2 moved to 10.0.1.2\n"
    assert done.stderr.partition("; check")[0] == warning
