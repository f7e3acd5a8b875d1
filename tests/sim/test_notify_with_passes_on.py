"""Notify scripts and FIFOs receive the same calls with and without ``passes_on``: simulated nodes with a dispatcher each."""

import random

import pytest

from relevo.model import TrackerKind
from relevo.node.vrrp.inputs import Observation
from relevo.node.vrrp.resume_state import ResumeState
from tests.sim.clusters import TRACK
from tests.sim.rig import Cluster, block, compiled, sync_group, vrrp_instance
from tests.unit.alerts.dispatch_harness import Harness

ALL_NODES, ONE_NODE = "passes_on all_nodes", "passes_on one_node"
SETTLE_S = 12.0
"""Longer than the interval between two takeover offers and an election."""
NOTIFY = "notify /bin/notify"
LAYOUTS = {"instance": {}, "member": {"group": ""}, "group": {"instance": "", "group": TRACK}}


def file(keyword, priority, script="chk", instance=TRACK, group=None):
    text = block(f"vrrp_script {script}", block("REDIS_CHECK"), keyword) + block("track_file load", "file /run/load")
    text += vrrp_instance(priority, "nopreempt", NOTIFY, instance)
    if group is not None:
        text += vrrp_instance(priority, "nopreempt", NOTIFY, name="W", vrid=52, vip="10.0.0.241") + sync_group(NOTIFY, group)
    return compiled(text)


def started(keyword, priorities=(150,), *, seed=0, is_up=True, **fields):
    settings = [{"keyword": keyword, "priority": priority, **fields} for priority in priorities]
    cluster = Cluster(*(file(**each) for each in settings), seed=seed)
    return [Node(cluster, name, each, is_up) for name, each in zip(cluster.hosts, settings, strict=True)]


class Node(Harness):
    """As in the supervisor, the dispatcher receives a configuration or an observation before the VRRP engine."""

    def __init__(self, cluster, name, fields, is_up):
        super().__init__()
        self.cluster, self.host, self.fields = cluster, cluster.hosts[name], fields
        self.host.listener = self.dispatcher.receive
        self.dispatcher.configure(cluster.files[name])
        cluster.boot(name)
        self.report(int(is_up))

    def reload(self, **fields):
        self.fields |= fields
        self.dispatcher.configure(file(**self.fields))
        self.host.reload(file(**self.fields))

    def report(self, value, name="chk", kind=TrackerKind.SCRIPT, **fields):
        observation = Observation(kind, value, name, **fields)
        self.dispatcher.receive(observation)
        self.host.observe_source(observation)

    def restart_worker(self):
        masters = frozenset(name for name, router in self.host.engine.routers.items() if router.machine.has_addresses)
        self.host.start(self.host.engine.configuration, ResumeState(masters=masters, placed=self.host.local.placed))

    def calls(self):
        """Wait for a stable state; return the states and priorities that each script has received since the last call."""
        self.cluster.run(SETTLE_S)
        calls = {}
        for _, _, name, *arguments in map(str.split, self.runner.ran):
            calls.setdefault(name, []).append(" ".join(arguments))
        assert self.pipes.lines == [call.removeprefix("/bin/notify ") for call in self.runner.ran]
        self.runner.ran.clear()
        self.pipes.lines.clear()
        return calls


def lone_master(keyword, **fields):
    (node,) = started(keyword, **fields)
    assert node.calls()["V"] == ["BACKUP 150", "MASTER 150"]
    return node


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("seed", range(8))
def test_lone_node_makes_the_same_calls_as_without_passes_on(seed, layout):
    def history(keywords):
        draw = random.Random(seed)
        (node,) = started(keywords[0], seed=seed, is_up=seed % 2, **LAYOUTS[layout])
        events = [
            *[lambda: node.report(draw.randrange(2))] * 4,
            lambda: node.cluster.set_link("a", up=draw.random() < 0.7),
            lambda: node.reload(keyword=keywords[draw.randrange(len(keywords))]),
            lambda: node.reload(priority=draw.randrange(100, 200)),
            node.restart_worker,
        ]
        calls = [node.calls()]
        for event in [*draw.choices(events, k=20), node.host.stop]:
            event()
            calls.append(node.calls())
        return calls

    assert history([ALL_NODES, ALL_NODES, ONE_NODE, ""]) == history([""] * 4)


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("seed", range(4))
def test_pair_makes_the_same_calls_as_without_passes_on(seed, layout):
    def history(keyword):
        draw = random.Random(seed)
        nodes = started(keyword, (150, 100), seed=seed, **LAYOUTS[layout])
        calls = [[node.calls() for node in nodes]]
        for _ in range(12):
            draw.choice(nodes).report(draw.randrange(2))
            calls.append([node.calls() for node in nodes])
        return calls

    assert history(ALL_NODES) == history("")


def test_master_with_a_failed_service_notifies_fault_at_once_and_keeps_its_vrrp_state():
    node = lone_master(ALL_NODES, instance=f"{TRACK}\nnotify_priority_changes true")
    node.events.clear()
    node.report(0)
    assert node.pipes.lines == ["INSTANCE V FAULT 150"]
    assert (node.calls(), node.events, node.dispatcher.vrrp_state("V")) == ({"V": ["FAULT 150"]}, [], "MASTER")
    node.dispatcher.repeat_states()
    assert node.pipes.lines == ["INSTANCE V FAULT 150"]


@pytest.mark.parametrize("keyword", [ALL_NODES, ""])
def test_priority_argument_includes_the_weights_of_other_trackers(keyword):
    node = lone_master(keyword, instance=f"{TRACK}\ntrack_file {{\nload weight -1\n}}")
    node.report(20, "load", TrackerKind.FILE)
    node.report(0)
    node.report(1)
    assert node.calls() == {"V": ["FAULT 130", "BACKUP 130", "MASTER 130"]}


@pytest.mark.parametrize("keyword", [ALL_NODES, ""])
def test_tracker_counts_from_the_reload_that_adds_it_to_the_one_that_removes_it(keyword):
    node = lone_master(keyword, instance="")
    node.reload(instance=TRACK)
    node.report(0)
    assert node.calls() == {"V": ["FAULT 150"]}
    node.reload(instance="")
    assert node.calls() == {"V": ["BACKUP 150", "MASTER 150"]}


def test_reload_that_renames_a_failed_script_is_no_recovery():
    node = lone_master(ALL_NODES)
    node.report(0)
    node.reload(script="new", instance=TRACK.replace("chk", "new"))
    assert node.calls() == {"V": ["FAULT 150"]}
    node.report(1, "new")
    assert node.calls() == {"V": ["BACKUP 150", "MASTER 150"]}


def test_deletion_of_an_instance_with_a_failed_service_is_no_recovery():
    node = lone_master(ALL_NODES)
    node.report(0)
    node.calls()
    empty = compiled("")
    node.dispatcher.configure(empty)
    node.host.reload(empty)
    assert [call.split()[3] for call in node.runner.ran] == ["FAULT"]


def test_aborted_failover_with_a_failed_service_makes_no_call():
    node = lone_master(ALL_NODES)
    node.report(0)
    node.cluster.failover("a")
    assert node.calls() == {"V": ["FAULT 150"]}


def test_recovery_without_a_vrrp_process_makes_no_call():
    node = lone_master(ALL_NODES)
    node.report(0)
    node.host.crash()
    node.dispatcher.vrrp_process_lost()
    node.report(1)
    assert node.calls() == {"V": ["FAULT 150"]}


def test_role_check_that_the_service_rejects_is_a_failure():
    node = lone_master(ONE_NODE)
    node.report(None)
    assert node.calls() == {"V": ["FAULT 150"]}
    node.report(1)
    assert node.calls() == {"V": ["BACKUP 150", "MASTER 150"]}


@pytest.mark.parametrize("value", [0, 1])
def test_role_check_that_cannot_run_makes_no_call(value):
    node = lone_master(ONE_NODE)
    node.report(value)
    node.calls()
    node.report(None, is_refused=True)
    assert node.calls() == {}
