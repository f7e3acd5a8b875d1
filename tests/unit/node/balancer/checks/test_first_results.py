"""A check with ``role``, and a discovered server, get no client before their first result, and that wait causes no outage."""

import pytest

from relevo.fsm.check import Result
from relevo.fsm.events import QuorumChanged
from relevo.model.discovery import FoundServer
from relevo.model.server_states import Failure
from relevo.node.discovery.discovered_servers import DiscoveredServers
from relevo.observe.balancer_snapshot import ServiceView
from relevo.observe.health import derived_problems
from tests.sim.service_host import PROBE_S, ServiceHost
from tests.unit.config.compile_shortcuts import compiled
from tests.unit.observe.snapshots import node

SOON_S = 0.1 + PROBE_S
PRIMARY = "PGSQL_CHECK {\nuser a\nrole primary\n}\nreal_server 10.0.0.1 80\nreal_server 10.0.0.2 80"


class Site(ServiceHost):
    """The servers with an odd number pass. ``used`` has every set of servers to which the data plane has sent clients."""

    def __init__(self, body, failure=Failure.CONNECTION_REFUSED):
        super().__init__(lambda check: Result(None if int(check.connect.address[-1]) % 2 else failure), draw=lambda: 0.99)
        self.used = []
        self.declared = compiled(f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\n{body}\n}}").configuration
        self.discovered = DiscoveredServers()
        self.discovered.configure(self.declared, 0.0)

    def _reconcile(self):
        super()._reconcile()
        servers = (each.server for state in self.table.values() for each in state.servers)
        used = {int(server.endpoint.address[-1]) for server in servers if server.weight}
        if self.used[-1:] != [used]:
            self.used.append(used)

    def lists(self, *numbers):
        (source,) = self.declared.virtual_servers[0].discovery.sources
        servers = tuple(FoundServer(f"10.0.0.{number}", 80) for number in numbers)
        self.discovered.receive(source, servers, self.now)
        self.configure(self.discovered.applied(self.declared))

    def problems(self):
        services = ServiceView(self.balancer, dict(self.table), 0.0).services()
        return [problem.kind.name for problem in derived_problems(node(*services))]


def test_role_check_keeps_clients_from_a_replica_and_runs_at_once():
    site = Site(PRIMARY, Failure.WRONG_ROLE)
    site.configure(site.declared)
    assert site.problems() == ["STARTING"]
    site.run(SOON_S)
    assert (site.used, site.problems()) == ([set(), {1}], [])


def test_restarted_daemon_keeps_its_table_until_a_role_check_has_passed():
    before, site = Site(PRIMARY, Failure.WRONG_ROLE), Site(PRIMARY, Failure.WRONG_ROLE)
    before.configure(before.declared)
    before.run(SOON_S)
    site.table = before.table
    site.configure(site.declared)
    site.run(SOON_S)
    assert site.used == [{1}]


def test_check_without_role_uses_a_server_before_its_first_result_as_in_keepalived():
    site = Site(PRIMARY.replace("role primary", ""))
    site.configure(site.declared)
    site.run(50)
    assert site.used == [{1, 2}]


@pytest.mark.parametrize("template", ["TCP_CHECK {\n}", "real_server * {\nTCP_CHECK {\nalpha off\n}\n}"])
def test_discovered_server_gets_clients_only_after_it_has_passed(template):
    site = Site(f"discover dns web.example.com\n{template}")
    site.lists(1)
    site.run(SOON_S)
    site.lists(1, 2, 3)
    site.run(2 * SOON_S)
    assert site.used == [set(), {1}, {1, 3}]


@pytest.mark.parametrize(("listed", "used", "quorums"), [((2, 3), {3}, []), ((2, 4), set(), [False])])
def test_replacement_of_all_discovered_servers_loses_quorum_only_if_the_new_ones_fail(listed, used, quorums):
    site = Site("discover dns web.example.com\nmax_leaving 100%\nTCP_CHECK {\n}")
    site.lists(1)
    site.run(SOON_S)
    site.effects.clear()
    site.lists(*listed)
    site.run(2 * SOON_S)
    assert site.used == [set(), {1}, used]
    assert [effect.up for effect in site.effects if isinstance(effect, QuorumChanged)] == quorums


def test_discovered_server_whose_agent_does_not_reply_is_used():
    site = Site("discover dns web.example.com\nAGENT_CHECK {\nconnect_port 9\n}")
    site.lists(2)
    site.run(SOON_S)
    assert site.used == [set(), {2}]
