"""``relevo failover``: orders do not go with the address, and the command says so."""

import pytest
from click.testing import CliRunner

from relevo.api import schema
from relevo.cli import failover
from tests.unit.observe.test_health import node, server, service


@pytest.mark.parametrize(("order", "said"), [("", ""), ("drain", "relevo: orders are of this node alone: 10.0.0.2:80 drain.")])
def test_a_hand_over_names_the_servers_that_are_out_by_an_order(monkeypatch, order, said):
    state = node(service(server(1), server(2, order=order)), service(server(2, order=order), port=443))
    monkeypatch.setattr(failover, "ask_daemon", lambda _, request: state if isinstance(request, schema.Status) else None)
    done = CliRunner().invoke(failover.failover, ["VI_1"])
    assert (done.exit_code, done.stdout, done.stderr.partition(" Give")[0]) == (0, "VI_1 is handed over\n", said)
