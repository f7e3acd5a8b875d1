"""``preempt_failing_master`` beside ``nopreempt``: the address leaves a node whose check fails, and moves for nothing else."""

import pytest

from relevo.config import compile_text
from relevo.fsm.vrrp import State
from relevo.model import TrackerKind
from relevo.node.vrrp.inputs import Observation, SetAddress
from relevo.sim.host import Host
from relevo.sim.lan import Simulation

OURS = "nopreempt\npreempt_failing_master"
SCRIPT = "vrrp_script chk {{\nscript /bin/true\nweight {}\n}}\n"
TRACK = "track_script {\nchk\n}"
INSTANCE = (
    "vrrp_instance V{0} {{\ninterface eth0\nvirtual_router_id {0}\npriority {1}\n{2}\nvirtual_ipaddress {{\n10.0.0.{0}\n}}\n}}\n"
)
TAKEOVER_S = 5.0
"""The next advert, and the master-down time."""


def file(priority: int, lines: str = OURS, weight: int = 2) -> str:
    return SCRIPT.format(weight) + INSTANCE.format(51, priority, f"{lines}\n{TRACK}")


class Nodes:
    """Directors with these files, whose checks pass. The first one is master."""

    def __init__(self, *files: str) -> None:
        self.simulation = Simulation()
        self.hosts: list[Host] = []
        self.configurations = [compile_text(text, "keepalived.conf").configuration for text in files]
        for number, configuration in enumerate(self.configurations):
            self.hosts.append(host := Host(f"lb{number}", self.simulation))
            host.kernel.add(SetAddress(host.kernel.add_link("eth0").index, f"10.0.0.{number + 1}", 24))
            host.attach("eth0", "lan")
            host.start(configuration)
            self.checks({number: 1})

    def checks(self, results: dict[int, int], then_s: float = TAKEOVER_S) -> list[int]:
        """Give nodes the results of their checks; return the node of each master after a time."""
        for number, result in results.items():
            self.hosts[number].observe_source(Observation(TrackerKind.SCRIPT, result, "chk"))
        self.simulation.run(self.simulation.now + then_s)
        return [number for number, machine in self._machines() if machine.state is State.MASTER]

    def takeovers(self) -> int:
        return sum(machine.counters.became_master for _, machine in self._machines()) - 1

    def _machines(self):
        return [(number, router.machine) for number, host in enumerate(self.hosts) for router in host.director.routers.values()]


@pytest.mark.parametrize("weight", ["2", "-2", "-200"])
def test_the_address_leaves_a_failing_master_whatever_the_weight_and_does_not_come_back(weight) -> None:
    nodes = Nodes(file(150, weight=weight), file(100, weight=weight))
    assert nodes.checks({0: 0}) == [1]
    assert nodes.checks({0: 1}, 600) == [1]
    assert nodes.checks({1: 0}) == [0]
    assert nodes.takeovers() == 2


@pytest.mark.parametrize("priorities", [(150, 100), (100, 150), (100, 100)])
def test_where_both_fail_nothing_moves_until_one_is_well(priorities) -> None:
    nodes = Nodes(*map(file, priorities))
    assert nodes.checks({0: 0}, 2) == [0]  # the same database: the second notices it a little later
    assert nodes.checks({1: 0}, 600) == [0]
    assert nodes.takeovers() == 0
    assert nodes.checks({1: 1}) == [1]


def test_a_failing_node_is_better_than_none() -> None:
    nodes = Nodes(file(150), file(100))
    nodes.checks({1: 0})
    nodes.hosts.pop(0).crash()
    nodes.simulation.run(nodes.simulation.now + TAKEOVER_S)
    assert nodes.hosts[0].has("10.0.0.51")


def test_of_three_the_one_that_is_well_takes_over() -> None:
    nodes = Nodes(file(150), file(120), file(100))
    assert nodes.checks({0: 0, 1: 0}) == [2]
    assert nodes.takeovers() == 1


@pytest.mark.parametrize(("lines", "failing_s"), [(OURS, 2), (f"{OURS}\npreempt_delay 20", 15)])
def test_short_failures_do_not_add_up(lines: str, failing_s: float) -> None:
    nodes = Nodes(file(100, lines), file(150, lines))
    for _ in range(20):
        nodes.checks({0: 0}, failing_s)
        nodes.checks({0: 1}, 2)
    assert nodes.takeovers() == 0
    assert nodes.checks({0: 0}, 20 + TAKEOVER_S) == [1]


def test_a_node_that_starts_preempts_no_failing_master_before_its_own_check_has_a_result() -> None:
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
def test_beside_a_node_without_the_keyword_there_is_one_master(master: str, backup: str, moves: bool) -> None:
    assert Nodes(master, backup).checks({0: 0}, 60) == [int(moves)]


def test_a_group_moves_as_a_whole_for_the_check_of_one_member() -> None:
    group = "vrrp_sync_group G {\ngroup {\nV51\nV52\n}\nsync_group_tracking_weight\n}\n"
    nodes = Nodes(*(group + file(priority) + INSTANCE.format(52, priority, "nopreempt") for priority in (150, 100)))
    assert nodes.checks({0: 0}) == [1, 1]
    assert nodes.checks({0: 1}, 60) == [1, 1]
