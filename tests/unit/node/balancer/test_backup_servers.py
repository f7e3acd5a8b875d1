"""``backup_real_server``: when the backup servers replace the primary ones, and how that is reported."""

import pytest

from relevo.fsm.events import FailoverChanged, QuorumChanged
from relevo.model import ServerMode, ServerOverride
from relevo.node.balancer.inputs import UseOverrides
from tests.recordings import decisions, segments
from tests.sim.service_host import ServiceHost
from tests.unit.config.compile_shortcuts import compiled
from tests.unit.node.balancer.test_balancer import NAME, at

SORRY = "sorry_server 10.0.0.9 80"


def configuration(settings="", backups=(4, 5)):
    servers = [f"backup_real_server 10.0.0.{n}" for n in backups] + [f"real_server 10.0.0.{n}" for n in (1, 2, 3)]
    blocks = "".join(f"{server} 80 {{\nTCP_CHECK {{\n}}\n}}\n" for server in servers)
    return compiled(f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\ndelay_loop 1\n{settings}\n{blocks}}}").configuration


class Host(ServiceHost):
    def __init__(self, settings=""):
        super().__init__(lambda check: check.connect.address[-1] not in self.failed)
        self.configure(configuration(settings))

    def serving(self, failed=""):
        """Return the numbers of the servers that receive connections while those in ``failed`` fail."""
        self.failed = failed
        self.run(self.now + 5)
        (state,) = self.table.values()
        return "".join(sorted(each.server.endpoint.address[-1] for each in state.servers if each.server.weight))


@pytest.mark.parametrize("start", ["", "alpha", "inhibit_on_failure"])
@pytest.mark.parametrize(
    ("settings", "failed", "expected"),
    [
        ("", "12", "3"),
        ("", "123", "45"),
        (SORRY, "1234", "5"),
        (SORRY, "12345", "9"),
        ("failover_threshold 33", "1", "45"),
        ("failover_threshold 34", "1", "23"),
        ("failover_threshold 50", "1245", "3"),
        ("quorum 2", "12", "3"),
        (f"quorum 2\n{SORRY}", "12", "45"),
    ],
)
def test_backup_servers_take_over_at_the_threshold_and_before_the_sorry_server(start, settings, failed, expected):
    host = Host(f"{start}\n{settings}")
    assert [host.serving(failed), host.serving(), host.serving(failed)] == [expected, "123", expected]


def test_start_with_alpha_is_no_failover_and_quorum_counts_only_primary_servers():
    host = Host("alpha")
    for failed in ("", "123", ""):
        host.serving(failed)
    assert decisions(segments(balancer=host.recording), FailoverChanged, QuorumChanged) == [
        FailoverChanged(NAME, uses_backups=False, has_quorum=False),
        QuorumChanged(NAME, up=True, weight=1),
        QuorumChanged(NAME, up=False, weight=0, uses_backups=True),
        FailoverChanged(NAME, uses_backups=True, has_quorum=False),
        QuorumChanged(NAME, up=True, weight=1),
        FailoverChanged(NAME, uses_backups=False, has_quorum=True),
    ]


def test_max_unavailable_counts_only_primary_servers():
    host = Host("max_unavailable 34%")
    assert [host.serving("45"), host.serving("145"), host.serving("1245")] == ["123", "23", "23"]


def test_last_primary_server_keeps_its_connections_when_it_is_drained():
    host = Host()
    host.balancer.receive(UseOverrides((ServerOverride(NAME, str(at(3)), ServerMode.DRAIN),)), 0.0)
    assert host.serving("12") == "45"
    assert at(3) in {entry.endpoint for entry in host.balancer.table.desired()[0].servers}


def test_reload_starts_and_ends_a_failover_as_planned():
    host = Host()
    host.serving("1")
    for backups, expected in (((4,), "4"), ((), "23")):
        changed = configuration("failover_threshold 1", backups)
        assert host.plan(changed) == host.configure(changed)
        assert host.serving("1") == expected
