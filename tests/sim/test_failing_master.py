"""``preempt_failing_master`` with ``nopreempt``: the VIP moves away from a node whose check fails, and for no other reason."""

import pytest

from relevo.config import compile_text
from relevo.model import TrackerKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.inputs import InterfaceAddress, Observation
from relevo.sim.host import Host
from relevo.sim.lan import Simulation

KEYWORDS = "nopreempt\npreempt_failing_master"
SCRIPT = "vrrp_script chk {{\nscript /bin/true\nweight {}\n}}\n"
TRACK = "track_script {\nchk\n}"
INSTANCE = (
    "vrrp_instance V{0} {{\ninterface eth0\nvirtual_router_id {0}\npriority {1}\n{2}\nvirtual_ipaddress {{\n10.0.0.{0}\n}}\n}}\n"
)
TAKEOVER_S = 5.0
"""The next advert, and the master-down time."""


def file(priority: int, lines: str = KEYWORDS, weight: int = 2) -> str:
    return SCRIPT.format(weight) + INSTANCE.format(51, priority, f"{lines}\n{TRACK}")


class Nodes:
    """Nodes with these configurations, whose checks pass initially. The first node is master."""

    def __init__(self, *files: str) -> None:
        self.simulation = Simulation()
        self.hosts: list[Host] = []
        self.configurations = [compile_text(text, "keepalived.conf").configuration for text in files]
        for number, configuration in enumerate(self.configurations):
            self.hosts.append(host := Host(f"lb{number}", self.simulation))
            host.kernel.add(InterfaceAddress(host.kernel.add_link("eth0").index, f"10.0.0.{number + 1}", 24))
            host.attach("eth0", "lan")
            host.start(configuration)
            self.checks({number: 1})

    def checks(self, results: dict[int, int], then_s: float = TAKEOVER_S) -> list[int]:
        """Set the nodes' check results, wait ``then_s``, and return the node number of each master."""
        for number, result in results.items():
            self.hosts[number].observe_source(Observation(TrackerKind.SCRIPT, result, "chk"))
        self.simulation.run(self.simulation.now + then_s)
        return [number for number, machine in self._machines() if machine.state is VrrpState.MASTER]

    def takeovers(self) -> int:
        return sum(machine.counters.became_master for _, machine in self._machines()) - 1

    def _machines(self):
        return [(number, router.machine) for number, host in enumerate(self.hosts) for router in host.engine.routers.values()]


@pytest.mark.parametrize("weight", ["2", "-2", "-200"])
def test_vip_leaves_failing_master_for_any_weight_and_does_not_fail_back(weight) -> None:
    nodes = Nodes(file(150, weight=weight), file(100, weight=weight))
    assert nodes.checks({0: 0}) == [1]
    assert nodes.checks({0: 1}, 600) == [1]
    assert nodes.checks({1: 0}) == [0]
    assert nodes.takeovers() == 2


@pytest.mark.parametrize("priorities", [(150, 100), (100, 150), (100, 100)])
def test_no_failover_while_both_nodes_fail(priorities) -> None:
    nodes = Nodes(*map(file, priorities))
    assert nodes.checks({0: 0}, 2) == [0]  # both check one database, and the second detects its failure later
    assert nodes.checks({1: 0}, 600) == [0]
    assert nodes.takeovers() == 0
    assert nodes.checks({1: 1}) == [1]


def test_failing_backup_takes_over_when_master_crashes() -> None:
    nodes = Nodes(file(150), file(100))
    nodes.checks({1: 0})
    nodes.hosts.pop(0).crash()
    nodes.simulation.run(nodes.simulation.now + TAKEOVER_S)
    assert nodes.hosts[0].has("10.0.0.51")


def test_only_healthy_node_of_three_takes_over() -> None:
    nodes = Nodes(file(150), file(120), file(100))
    assert nodes.checks({0: 0, 1: 0}) == [2]
    assert nodes.takeovers() == 1


@pytest.mark.parametrize(("lines", "failing_s"), [(KEYWORDS, 2), (f"{KEYWORDS}\npreempt_delay 20", 15)])
def test_repeated_short_failures_cause_no_failover(lines: str, failing_s: float) -> None:
    nodes = Nodes(file(100, lines), file(150, lines))
    for _ in range(20):
        nodes.checks({0: 0}, failing_s)
        nodes.checks({0: 1}, 2)
    assert nodes.takeovers() == 0
    assert nodes.checks({0: 0}, 20 + TAKEOVER_S) == [1]


def test_starting_node_does_not_preempt_before_its_first_check_result() -> None:
    nodes = Nodes(file(150), file(100))
    nodes.checks({0: 0, 1: 0})
    nodes.hosts[1].sources.clear()
    nodes.hosts[1].start(nodes.configurations[1])
    assert nodes.checks({}, 30) == [0]
    assert nodes.checks({1: 1}) == [1]


@pytest.mark.parametrize(
    ("master", "backup", "moves"),
    [
        (file(150), file(100, "nopreempt"), False),
        (file(150, "nopreempt"), file(100), False),
        (file(150), file(100, ""), True),
        (file(150, "nopreempt", weight=-253), file(100), True),
    ],
)
def test_cluster_with_keyword_on_one_node_has_one_master(master: str, backup: str, moves: bool) -> None:
    assert Nodes(master, backup).checks({0: 0}, 60) == [int(moves)]


def test_sync_group_fails_over_when_one_member_check_fails() -> None:
    group = "vrrp_sync_group G {\ngroup {\nV51\nV52\n}\nsync_group_tracking_weight\n}\n"
    nodes = Nodes(*(group + file(priority) + INSTANCE.format(52, priority, "nopreempt") for priority in (150, 100)))
    assert nodes.checks({0: 0}) == [1, 1]
    assert nodes.checks({0: 1}, 60) == [1, 1]
