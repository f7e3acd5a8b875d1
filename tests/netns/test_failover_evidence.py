"""A pair with real HAProxy: what moves the VIP, and the cause that both nodes report."""

import signal

import pytest

from relevo.node.vrrp.heartbeat.established_master import CONFIRM_S
from tests.netns.browser import chromium, text, wait_for_text
from tests.netns.example_cluster import WEB_URL
from tests.netns.local_service_rig import WaitingClients, site
from tests.releases.builds import WORKING_TREE, built_release
from tests.support.daemon import LIMIT_S
from tests.support.waiting import wait_until

__all__ = ["site"]

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

GATEWAY = "192.0.2.254"
CLIENTS = 10


def start_pair(site, sources=(WORKING_TREE, WORKING_TREE), *, web=False):
    """Return the master, which runs the first source, and the backup."""
    for node, source, state in zip(site.nodes, sources, ("MASTER", "BACKUP"), strict=True):
        node.start_haproxy()
        node.file.write_text(site.configuration(node) + ("web {\n listen 127.0.0.1\n}\n" if web else ""))
        node.start(cwd=source)
        node.wait_for_state(state)
    for node in site.nodes:
        node.wait_for(lambda snapshot: snapshot.balancer.directors[1:])
    return site.nodes


def pause_haproxy(node):
    node.signal_haproxy(signal.SIGSTOP)


def seconds_in_state(node):
    snapshot = node.snapshot()
    return snapshot.taken_at - snapshot.vrrp.instances[0].since_at


def await_event(node, expected):
    wait_until(lambda: expected in node.command("events", "VI_1").stdout, LIMIT_S, node.log)


@pytest.mark.parametrize(
    ("fail", "cause"),
    [
        (lambda node: node.kill_haproxy(), "connection refused (proof of a failure)"),
        (pause_haproxy, "no response within 2 s (suspicion, tolerated for 4"),
    ],
    ids=["killed", "paused"],
)
def test_both_nodes_report_the_result_of_the_check_and_its_evidence(site, fail, cause):
    master, backup = start_pair(site)
    fail(master)
    site.wait_for_holder(backup)
    for node in site.nodes:
        await_event(node, cause)
        assert "preempted" not in node.command("events", "VI_1").stdout


@pytest.mark.full
def test_dashboards_of_both_nodes_show_the_failed_check_and_offer_no_failover_to_it(site):
    master, backup = start_pair(site, web=True)
    master.kill_haproxy()
    site.wait_for_holder(backup)
    for node, objection in ((master, "lb1 is not master of VI_1"), (backup, "the local service of peer 192.0.2.1 has failed")):
        with node.host.inside(), chromium() as session:
            session.get(WEB_URL)
            wait_for_text(session, "Last failover lb1 → lb2")
            cause = text(session).partition("Last failover")[2].partition("Recent incidents")[0]
            assert "vrrp_script haproxy failed" in cause
            assert "connection refused" in cause
            assert "preempted" not in text(session)
            session.get(f"{WEB_URL}/change?do=failover&instance=VI_1")
            assert objection in text(session).partition("The failover would be rejected")[2], text(session)
            assert session.find_elements("css selector", "main button") == []
        assert "preempted" not in node.command("status").stdout


@pytest.mark.parametrize("is_master_cut_off", [False, True], ids=["backup", "master"])
def test_node_with_the_clients_wins_although_the_gateway_replies_to_a_node_that_is_cut_off(site, is_master_cut_off):
    site.switch.ip(f"address add {GATEWAY}/24 dev lan")  # the switch answers ARP for it on every port, also outside the bridge
    site.switch.run("sysctl", "net.ipv4.conf.all.arp_ignore=0", "net.ipv4.conf.all.rp_filter=0")
    for node in site.nodes:
        node.host.ip(f"route add default via {GATEWAY}")
    master, backup = start_pair(site)
    clients = WaitingClients(site.client, site.directory, CLIENTS)
    clients.await_node(master)
    backup.wait_for_shared(CLIENTS)
    cut_off, winner = (master, backup) if is_master_cut_off else (backup, master)

    site.unplug(cut_off.host)
    backup.wait_for_log("Probed the clients of the previous master")
    clients.await_node(winner)
    wait_until(lambda: seconds_in_state(backup) > 2 * CONFIRM_S + 1, LIMIT_S, backup.log)
    site.plug(cut_off.host)
    assert site.wait_for_holder() is winner
    assert len(clients.responses()) == (2 if is_master_cut_off else 1) * CLIENTS


def test_results_of_a_main_process_that_hangs_expire(site):
    master, backup = start_pair(site)
    master.process.send_signal(signal.SIGSTOP)
    master.kill_haproxy()
    site.wait_for_holder(backup)
    assert site.request() == backup.name

    master.start_haproxy()
    master.process.send_signal(signal.SIGCONT)
    master.wait_for_problems()
    assert site.holders() == [backup]


@pytest.mark.full
@pytest.mark.parametrize("released", [0, 1], ids=["released-master", "released-backup"])
def test_pair_with_one_node_of_the_last_release_fails_over(site, released):
    sources = [WORKING_TREE, WORKING_TREE]
    sources[released] = built_release()
    first, second = start_pair(site, sources)
    first.kill_haproxy()
    site.wait_for_holder(second)
    first.start_haproxy()
    first.wait_for_problems()

    pause_haproxy(second)
    site.wait_for_holder(first)
    second.signal_haproxy(signal.SIGCONT)
    wait_until(lambda: "tracker_fails" not in second.problems(), LIMIT_S, second.log)

    site.crash(first)
    site.wait_until_served_by(second)
