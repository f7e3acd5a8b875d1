"""A replay shows why the connections of a server were reset."""

import pytest

from relevo.cli.replay import events_of
from relevo.model.server_states import Failure
from relevo.node.balancer.connections import reset_policy
from relevo.node.balancer.inputs import BalancerState
from relevo.node.recorder import ring_buffer
from relevo.node.recorder.record_balancer import ServerEnded
from relevo.node.recorder.replay import replay
from tests import recordings
from tests.unit.node.balancer.rounds import INSTANCE, KEY, Site, database
from tests.unit.node.balancer.scenario import at, server, service

MAINTENANCE = "administrative override: maint"


def resets(site, first_segment=0):
    """Reconcile twice, and return the server and the reason of each reset in the replay."""
    site.reconcile()
    site.reconcile()
    ended = recordings.decisions(recordings.segments(balancer=site.recording)[first_segment:], ServerEnded)
    assert {each.key for each in ended} <= {KEY}
    return [(each.server, str(each.reason)) for each in ended]


def test_replay_shows_the_failed_check_the_deletion_and_the_reset_in_order():
    site = Site(service(database(1), server(2))).fail(1)
    site.reconcile()
    events = events_of(replay(recordings.segments(balancer=site.recording)).events)[-3:]
    assert [(event.state, event.reason) for event in events] == [
        ("DOWN", "REDIS_CHECK: connection refused"),
        ("delete server", ""),
        ("reset connections", "it fails REDIS_CHECK"),
    ]
    assert events[-1].name == str(KEY)
    assert events[-1].server == "10.0.0.1:80"


def test_server_of_a_keepalived_file_ends_only_in_maintenance():
    site = Site(service(server(1), server(2)))
    assert resets(site.fail(1)) == []
    assert resets(site.override(1)) == [(at(1), MAINTENANCE)]


def test_end_of_a_retention_is_shown_although_its_result_is_not_recorded():
    site = Site(service(database(1), database(2)))
    assert resets(site.fail(1, failure=Failure.TIMEOUT)) == []
    assert resets(site.fail(1, failure=Failure.TIMEOUT)) == [
        (at(1), "it fails REDIS_CHECK; its connections were retained until now")
    ]


def test_failback_is_shown():
    site = Site(service(server(1), server(2, backup=True)))
    site.fail(1).reconcile()
    standing_by = at(2), "it is a backup server, and the primary servers are in use"
    assert resets(site.probe()) == [(at(1), "it fails TCP_CHECK"), standing_by]


def test_writer_that_a_reload_removes_is_shown():
    site = Site(service(server(1), server(2), single_writer=True))
    site.fail(2).reconcile()
    site.configure(service(server(2), single_writer=True))
    assert resets(site)[-1] == (at(1), "removed from the configuration")


def test_replay_from_a_snapshot_shows_the_own_clients_of_a_backup_and_the_takeover():
    site = Site(service(server(1), server(2)), state=BalancerState(local=frozenset()), vrrp_instances=(INSTANCE,))
    site.recorder.begin(site.now)
    site.now += 100
    site.override(1).reconcile()
    assert resets(site.set_master(True), first_segment=1) == [
        (at(1), f"{MAINTENANCE}; this node is a backup, and resets only its own clients"),
        (at(1), f"{MAINTENANCE}; this node has taken over the VIP"),
    ]


def test_release_that_would_not_reset_the_connections_differs(monkeypatch):
    site = Site(service(database(1), server(2))).fail(1)
    site.reconcile()
    monkeypatch.setattr(reset_policy, "_ends_when_removed", lambda *_: False)
    difference = replay(recordings.segments(balancer=site.recording), ignore_wording=True).difference
    assert [type(event.what) for event in difference.recorded] == [ServerEnded]
    assert difference.replayed == []


@pytest.mark.parametrize("is_rejected", [False, True])
def test_repeated_round_records_nothing_about_the_ended_servers(is_rejected):
    def growth(real_server):
        site = Site(service(*map(real_server, range(1, 21)))).fail(*range(2, 21))
        sizes = []
        for _ in range(4):
            site.reconcile(rejects=lambda _: is_rejected)
            sizes.append(sum(len(segment.records) for segment in ring_buffer.segments(site.recording)))
        return sizes[-1] - sizes[-2]

    assert growth(database) == growth(server) < 20
