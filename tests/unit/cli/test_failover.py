"""``relevo failover`` warns that overrides do not move with the VIP."""

import pytest
from click.testing import CliRunner

from relevo.api import schema
from relevo.cli import failover
from tests.unit.observe.test_health import node, server, service


@pytest.mark.parametrize(
    ("order", "warning"), [("", ""), ("drain", "relevo: these overrides apply only to this node: 10.0.0.2:80 drain")]
)
def test_planned_failover_warns_about_drained_servers(monkeypatch, order, warning):
    state = node(service(server(1), server(2, order=order)), service(server(2, order=order), port=443))
    monkeypatch.setattr(failover, "request_daemon", lambda _, request: state if isinstance(request, schema.Status) else None)
    done = CliRunner().invoke(failover.failover, ["VI_1"])
    assert (done.exit_code, done.stdout, done.stderr.partition("; check")[0]) == (
        0,
        "planned failover of VI_1 completed\n",
        warning,
    )
