"""The contents of this node's hellos, and when they are due."""

from types import SimpleNamespace

from relevo.model import Configuration, GlobalDefs
from relevo.model.readiness import MAX_MASTERS
from relevo.model.reason import Reason, ReasonKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.config_consistency import ServiceStatus, declared_digest, table_digest
from relevo.node.cluster.hello import MAX_PREFIXES, MAX_TEXT
from relevo.node.cluster.hello_exchange import HealthSummary, HelloSender, StepDownReasons
from tests.unit.node.balancer.scenario import configuration_of, server, service

WITH_SERVICE = configuration_of(service(server(1)))


def make_sender(configuration=WITH_SERVICE, routers=()):
    context = SimpleNamespace(configuration=configuration, routers=dict(routers))
    return HelloSender(context, "host", 50.0), context


def test_hello_uses_the_current_router_id():
    sender, context = make_sender()
    hellos = []
    for router_id in ("lb1", "paris", ""):
        context.configuration = Configuration(global_defs=GlobalDefs(router_id=router_id))
        hellos.append(sender.next_hello(sender.describe(0.0)))
    assert [(hello.name, hello.number) for hello in hellos] == [("lb1", 1), ("paris", 2), ("host", 3)]


def test_node_without_virtual_servers_has_the_digests_that_an_empty_balancer_would_have():
    """Older releases ran a balancer on such a node, and compare these digests."""
    sender, context = make_sender()
    assert sender.describe(0.0).services == "", "unknown until the balancer has reported it"
    sender.receive(ServiceStatus("before", "a reload"))
    context.configuration = Configuration()
    state = sender.describe(0.0)
    assert (state.services, state.table) == (declared_digest(Configuration()), table_digest([]))


def test_hello_is_due_for_each_balancer_status_and_each_new_step_down_reason():
    (sender, _), stopping = make_sender(), Reason(ReasonKind.DAEMON_DIED)
    statuses = ServiceStatus(), ServiceStatus(), HealthSummary("ok"), StepDownReasons((), stopping), StepDownReasons((), stopping)
    assert [sender.receive(status) for status in statuses] == [True, True, False, True, False]


def test_hello_is_truncated_to_the_limits_of_the_format():
    master = SimpleNamespace(machine=SimpleNamespace(state=VrrpState.MASTER))
    sender, _ = make_sender(routers={f"VI_{number}": master for number in range(99)})
    sender.receive(ServiceStatus(announced=tuple(f"192.0.2.{number}/32" for number in range(99))))
    sender.receive(HealthSummary("warning", 1, "x" * 999))
    hello = sender.next_hello(sender.describe(0.0))
    assert (hello.routes, len(hello.announced), len(hello.masters)) == (99, MAX_PREFIXES, MAX_MASTERS)
    assert len(hello.worst.encode()) == MAX_TEXT
