"""Three nodes with ``sshd``: one command changes all of them, and no interruption leaves an unreported difference."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.model.problem_kinds import Kind
from tests.conftest import program
from tests.netns.change_cluster import ChangeCluster
from tests.support.daemon import LIMIT_S, write_key
from tests.support.network import kill_group
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]

COPY = ("--all-nodes", "--copy")
STEPS = ("lb2: write", "lb2: planning", "lb2: applying", "lb3: applying", "lb1: applying", "lb1: verified", "lb2: installed")
"""The lines of progress after which a test interrupts the change."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ChangeCluster]:
    program("sshd")
    with ChangeCluster(tmp_path, "ebpf", 3) as built:
        built.start_sshd()
        built.start()
        yield built


def set_weight(cluster: ChangeCluster, weight: int) -> None:
    cluster.file("lb1").write_text(cluster.text.replace("weight 1", f"weight {weight}"))


def begin_until(cluster: ChangeCluster, step: str) -> subprocess.Popen[str]:
    command, lines = cluster.begin_reload(*COPY), []
    for line in command.stdout or ():
        lines.append(line)
        if line.startswith(step):
            return command
    raise AssertionError("".join(lines))


def wait_until_idle(cluster: ChangeCluster) -> None:
    """Wait until no node takes part in a change, and then until all nodes agree or report their difference."""

    def is_idle() -> bool:
        try:
            return bool(send_request(cluster.nodes["lb1"].run_dir, schema.PrepareCopy()))
        except ControlError:
            return False

    def is_consistent() -> bool:
        return len(set(cluster.weights())) == 1 or all(Kind.DIRECTORS_DIFFER in cluster.problems(node) for node in cluster.nodes)

    wait_until(is_idle, LIMIT_S, "the change has ended", interval_s=1.0)
    wait_until(is_consistent, LIMIT_S, lambda: f"weights {cluster.weights()}")


def test_routine_change_is_one_edit_and_one_command(cluster: ChangeCluster) -> None:
    set_weight(cluster, 2)
    status, output = cluster.reload("--all-nodes")
    assert (status, "the files of lb1 and lb2 differ in real_server" in output) == (1, True), output
    with cluster.traffic() as results:
        cluster.file("lb1").write_text(cluster.text.replace("/health", "/healht"))
        assert cluster.reload(*COPY)[0] == 1
        assert sorted(file.name for file in cluster.file("lb3", "").iterdir()) == ["conf.d", "denied", "keepalived.conf"]
        assert (cluster.file("lb3").read_text(), Kind.VERIFICATION_FAILED in cluster.problems("lb3")) == (cluster.text, False)
        set_weight(cluster, 2)
        cluster.file("lb1", "conf.d/it's $(a) b.conf").write_text("# new\n")
        status, output = cluster.reload(*COPY)
    sys.stdout.write(output + "\n")
    assert (status, cluster.weights(), set(results)) == (0, [2, 2, 2], {"ok"}), output
    assert cluster.file("lb3", "conf.d/it's $(a) b.conf").read_text() == "# new\n"
    assert cluster.text in [file.read_text() for file in cluster.file("lb3", "").glob(".keepalived.conf.*")]
    assert Kind.VERIFICATION_FAILED not in cluster.problems("lb3")


def test_rollback_of_all_nodes_survives_a_restart_and_the_repaired_file_follows(cluster: ChangeCluster) -> None:
    set_weight(cluster, 2)
    assert cluster.reload(*COPY)[0] == 0
    for _ in range(2):
        status, output = cluster.reload("--all-nodes", "--rollback", node="lb2")
        assert (status, cluster.weights()) == (0, [1, 1, 1]), output
    cluster.nodes["lb3"].stop()
    cluster.start()
    assert cluster.weights() == [1, 1, 1]
    set_weight(cluster, 3)
    assert (cluster.reload(*COPY)[0], cluster.weights()) == (0, [3, 3, 3])
    assert not any(Kind.VERIFICATION_FAILED in cluster.problems(node) for node in cluster.nodes)


@pytest.mark.full
def test_rollback_of_one_priority_does_not_undo_an_earlier_change_of_the_other_nodes(cluster: ChangeCluster) -> None:
    set_weight(cluster, 2)
    assert cluster.reload(*COPY)[0] == 0
    file = cluster.file("lb1")
    file.write_text(file.read_text().replace("#instance", "@lb3 priority 5"))
    assert cluster.reload(*COPY)[0] == 0
    for result in ("rolled back on lb3", "nothing to roll back on lb1, lb2, lb3"):
        status, output = cluster.reload("--all-nodes", "--rollback")
        assert (status, f"Applied: {result}" in output, cluster.weights()) == (0, True, [2, 2, 2]), output


def test_outdated_node_does_not_preempt_until_the_command_has_updated_it(cluster: ChangeCluster) -> None:
    first, second = cluster.nodes["lb1"], cluster.nodes["lb2"]
    index = first.state_dir / "configurations/index.json"
    wait_until(lambda: json.loads(index.read_text())["shared_meaning"], LIMIT_S, "lb1 has seen that the nodes are equal")
    first.stop()
    second.wait_for_state("MASTER")
    for weight in (2, 3, 4):
        cluster.file("lb2").write_text(cluster.text.replace("weight 1", f"weight {weight}"))
        assert cluster.reload(node="lb2")[0] == 0
    first.start("-i", "lb1")
    wait_until(lambda: "configuration of the master is newer" in first.command("status").stdout, LIMIT_S, first.log)
    assert (first.state(), second.state()) == ("BACKUP", "MASTER")
    status, output = cluster.reload(*COPY, node="lb2")
    assert (status, cluster.weights()) == (0, [4, 4, 4]), output
    first.wait_for_state("MASTER")


def test_key_rotation_is_three_commands_and_moves_no_vip(cluster: ChangeCluster) -> None:
    old, new = cluster.directory / "key", write_key(cluster.directory / "new-key")
    takeovers = [daemon.log().count("Entering MASTER") for daemon in cluster.nodes.values()]
    for keys in (f"{old}\nsecondary_key file:{new}", f"{new}\nsecondary_key file:{old}", str(new)):
        cluster.file("lb1").write_text(cluster.text.replace(str(old), keys))
        status, output = cluster.reload(*COPY)
        assert status == 0, output
    assert [daemon.log().count("Entering MASTER") for daemon in cluster.nodes.values()] == takeovers


@pytest.mark.parametrize("victim", ["command", "lb1", "lb2", "lb3"])
def test_kill_at_each_step_leaves_the_nodes_equal_or_reported(cluster: ChangeCluster, victim: str) -> None:
    for weight, step in enumerate(STEPS, 2):
        before = cluster.weights()
        set_weight(cluster, weight)
        with begin_until(cluster, step) as command:
            if victim == "command":
                kill_group(command)
            else:
                cluster.nodes[victim].kill()
            output, _ = command.communicate(timeout=LIMIT_S)
        cluster.start()
        wait_until_idle(cluster)
        sys.stdout.write(f"{victim} killed after '{step}': {before} -> {cluster.weights()}, {output.splitlines()[-1:]}\n")
        if command.returncode == 0:
            assert cluster.weights() == [weight] * 3
        elif step.endswith("applying"):
            assert cluster.weights() == before
    set_weight(cluster, 1)
    status, output = cluster.reload(*COPY)
    assert (status, {cluster.file(node).read_text() for node in cluster.nodes}) == (0, {cluster.text}), output


def test_partition_rolls_back_both_sides_and_a_second_operator_is_refused(cluster: ChangeCluster) -> None:
    set_weight(cluster, 2)
    port = cluster.network.port_of(cluster.nodes["lb2"].host)
    with begin_until(cluster, "lb3: applying") as command:
        second = send_request(cluster.nodes["lb3"].run_dir, schema.VerifiedReload(all_nodes=True, wait=True))
        cluster.network.switch.ip(f"link set {port} nomaster")
        output, _ = command.communicate(timeout=LIMIT_S)
    assert (second.result, "on lb1 is in progress" in second.reason) == ("refused", True)
    assert (command.returncode, "no complete rollback is confirmed on lb2" in output) == (7, True), output
    wait_until(lambda: cluster.weights() == [1, 1, 1], LIMIT_S, "the lease of lb2 has expired")


def test_failover_during_the_change_ends_with_equal_nodes(cluster: ChangeCluster) -> None:
    set_weight(cluster, 2)
    with begin_until(cluster, "lb3: applying") as command:
        send_request(cluster.nodes["lb1"].run_dir, schema.Failover("V"))
        output, _ = command.communicate(timeout=LIMIT_S)
    assert (command.returncode, cluster.weights()) == (0, [2, 2, 2]), output


def test_absent_peer_is_refused_before_any_change(cluster: ChangeCluster) -> None:
    set_weight(cluster, 2)
    cluster.nodes["lb3"].stop()
    status, output = cluster.reload(*COPY)
    assert (status, "lb3: the node" in output) == (1, True), output
    cluster.start()
    assert (cluster.file("lb2").read_text(), cluster.weights()) == (cluster.text, [1, 1, 1])
