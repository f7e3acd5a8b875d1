"""When ``fence_script`` starts, and the reason that is reported while a takeover waits for it."""

from unittest.mock import Mock

import pytest

from relevo.fsm.base import NextUpdate
from relevo.fsm.heartbeat import Liveness
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model import GlobalDefs
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind, text_reason
from relevo.model.subject import Subject, SubjectKind
from relevo.node.vrrp.effects import Fence
from relevo.node.vrrp.heartbeat.fencing import Fencing
from relevo.node.vrrp.inputs import Fenced
from tests.unit.node.vrrp.simulated_host import PEER, instance


class Backup:
    """A backup with a master-down time of 3 s, whose master has been unreachable since 100 s."""

    def __init__(self, **timeouts):
        self.master = self.peer_instance("V", has_addresses=False)
        self.others = [self.master]
        self.network = Mock(witnesses=list)
        directors = Mock(addresses=(PEER, "10.0.0.3"))
        configuration = Mock(vrrp_instances=(instance(),), global_defs=GlobalDefs(**timeouts), directors=directors)
        self.fencing = Fencing(Mock(configuration=configuration, peers=Mock(heartbeats=list)), self.network, NextUpdate())

    @staticmethod
    def peer_instance(name, *, has_addresses):
        peer = Mock(address=PEER, is_alive=False, refused=False, liveness=Liveness.LOST, unreachable_since=100.0)
        router = Mock(instance=instance(name), machine=Mock(since=0.0, has_addresses=has_addresses, master_down_s=lambda: 3.0))
        return Mock(peer=peer, router=router, advert_at=99.0, advertised_in_silence=False)

    def at(self, now):
        return self.fencing.update([self.master], self.others, now)


def blocked(reason):
    peer = Subject(SubjectKind.PEER, PEER)
    problem = RaiseProblem(Kind.NOT_FENCED, str(peer), reason, Level.CRITICAL, owners=(peer, Subject(SubjectKind.INSTANCE, "V")))
    return [problem, ClearProblem(Kind.NOT_FENCED, keep=frozenset({str(peer)}))]


STARTED_AFTER_WAIT = [Fence(PEER), ClearProblem(Kind.NOT_FENCED)]


def test_slow_script_is_reported_and_a_failed_one_is_repeated_after_5_s():
    backup = Backup()
    assert [backup.at(now) for now in (102.9, 103.0, 105.4)] == [[], [Fence(PEER)], []]
    assert backup.at(105.5) == blocked(Reason(ReasonKind.FENCE_SCRIPT_RUNNING))
    backup.fencing.record_result(Fenced(PEER, "status 1"), 106.0)
    assert [backup.at(now) for now in (110.9, 111.0)] == [blocked(text_reason("status 1")), [Fence(PEER)]]


def test_script_waits_until_the_adverts_of_another_instance_have_ended():
    backup, other = Backup(), Backup.peer_instance("W", has_addresses=False)
    other.advert_at, other.advertised_in_silence = 102.0, True
    backup.others.append(other)
    assert [backup.at(now) for now in (104.9, 105.0)] == [blocked(Reason(ReasonKind.ADVERTS_ON_OTHER_LINK)), STARTED_AFTER_WAIT]


@pytest.mark.parametrize(
    ("replies", "effects"),
    [(None, []), (False, blocked(Reason(ReasonKind.NO_WITNESS_REPLY, ("10.0.0.254",)))), (True, [Fence(PEER)])],
)
def test_script_starts_only_after_a_reply_of_a_witness(replies, effects):
    backup = Backup()
    backup.network.witnesses = lambda: [("eth0", "10.0.0.254")]
    backup.network.probes.any_replies.return_value = replies
    assert backup.at(103.0) == effects


@pytest.mark.parametrize("timeouts", [{"script_timeout_s": 20.0}, {"script_timeout_s": 7.0, "fence_timeout_s": 20.0}])
def test_two_masters_take_turns_of_the_timeout_plus_two_margins(timeouts):
    backup = Backup(**timeouts)
    backup.others.append(Backup.peer_instance("W", has_addresses=True))
    assert [backup.at(now) for now in (127.9, 128.0)] == [blocked(Reason(ReasonKind.FENCING_TURN)), STARTED_AFTER_WAIT]
    backup.fencing.record_result(Fenced(PEER, "status 1"), 140.0)
    assert [backup.at(now) for now in (183.9, 184.0)] == [blocked(text_reason("status 1")), [Fence(PEER)]]
