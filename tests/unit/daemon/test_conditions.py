"""Raised and cleared problems reach the event history, the alert recipients and the peers."""

import asyncio
import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from relevo.daemon import publish_problems
from relevo.daemon.publish_problems import MAX_CHANGES, MAX_PUBLISHED, ConditionsPart
from relevo.fsm.reporting import Hold, Incident, Release
from relevo.model import Configuration, VrrpInstance
from relevo.model.problems import MAILS, Kind, Mishap
from relevo.model.reason import in_words
from relevo.node import alert_debounce
from relevo.node.vrrp.effects import InstanceChanged
from tests.unit.daemon.fake_daemon import House, until
from tests.unit.observe.test_health import node


class Watched(House):
    """A daemon with only the problems component. ``state`` is its snapshot."""

    def __init__(self, folder):
        self.alerts = []
        super().__init__(folder, SimpleNamespace(mailbox=SimpleNamespace(send=self._alert)))
        instance = VrrpInstance(name="VI_1", interface="eth0", virtual_router_id=1, smtp_alert=True)
        self.configuration, self.state = Configuration(vrrp_instances=(instance,)), node()
        self.part = ConditionsPart(self)
        self.part.start()

    def _alert(self, alert, *, mail):
        self.alerts.append((alert.subject, mail))

    def tell(self, news):
        self.part.hear(news)

    async def snapshot(self, age_s=0.0):
        return replace(self.state, **await self.part.snapshot())

    def events(self):
        return [(event.name, event.state, event.reason) for event in self.record.history.latest(999)]


@pytest.fixture
def run(tmp_path, monkeypatch):
    for name, seconds in {"SOON_S": 0.01, "PASSING_S": 0.05, "GATHER_S": 0.01, "SHARE": 1.0}.items():
        monkeypatch.setattr(publish_problems, name, seconds)
    monkeypatch.setattr(alert_debounce, "ALL_CLEAR_S", 0.01)

    async def watched(story):
        await story(Watched(tmp_path))

    return lambda story: asyncio.run(watched(story))


def test_problems_with_one_cause_produce_one_event_and_alert_when_raised_and_cleared(run):
    async def story(daemon):
        for number in range(1000):
            daemon.say(Hold(Kind.NOTIFY_FAILED, f"VI_{number}", "status 1"))
        await until(lambda: daemon.alerts)
        daemon.say(Release(Kind.NOTIFY_FAILED))
        await until(lambda: len(daemon.alerts) == 2)
        what = "has a failed notify script"
        assert daemon.events() == [("VI_0", state, f"{what} (1000 affected in total): status 1") for state in ("WARNING", "OVER")]
        assert daemon.alerts == [(f"Problem {state} - VI_0 has a script that failed", True) for state in ("WARNING", "OVER")]

    run(story)


def test_no_email_without_smtp_alert_or_for_an_email_problem(run):
    async def story(daemon):
        daemon.say(Hold(Kind.ALERTS_LOST, MAILS, "554"))
        await until(lambda: daemon.alerts)
        daemon.configuration = Configuration()
        daemon.say(Hold(Kind.PIPE_FAILS, "/run/events", "full"))
        await until(lambda: len(daemon.alerts) == 2)
        assert [mail for _, mail in daemon.alerts] == [False, False]

    run(story)


def test_lasting_snapshot_problem_is_published_and_not_duplicated(run):
    async def story(daemon):
        daemon.state = node(reload_error="line 3")
        await until(daemon.events)
        snapshot = await daemon.snapshot()
        assert (snapshot.conditions, list(snapshot.noticed_at)) == ((), [f"reload_refused {snapshot.file}"])
        daemon.state = node()
        await until(lambda: len(daemon.events()) == 2)
        assert [state for _, state, _ in daemon.events()] == ["WARNING", "OVER"]

    run(story)


def test_clock_step_preserves_the_age_of_a_problem(run, monkeypatch):
    async def story(daemon):
        daemon.say(Hold(Kind.PIPE_FAILS, "/run/events", "full"))
        later = time.time() + 86_400
        monkeypatch.setattr(time, "time", lambda: later)
        (condition,) = (await daemon.snapshot()).conditions
        assert 0 <= later - condition.since_at < 60

    run(story)


def test_frequent_state_changes_raise_a_flapping_problem(run):
    async def story(daemon):
        for number in range(MAX_CHANGES):
            assert daemon.ledger.present() == []
            daemon.tell(InstanceChanged("VI_1", ("FAULT", "BACKUP")[number % 2], 100, in_words("a file")))
        assert [(held.kind, held.subject) for held in daemon.ledger.present()] == [(Kind.FLAPPING, "VI_1")]

    run(story)


def test_incidents_are_events_and_are_rate_limited_per_kind(run):
    async def story(daemon):
        for number in range(1000):
            daemon.say(Incident(f"packet {number}", kind=Mishap.LEFT_OUT))
        daemon.say(Incident("restored", kind=Mishap.SET_RIGHT))
        assert daemon.events()[MAX_PUBLISHED - 1 :] == [
            ("left_out", "PAST", f"packet {MAX_PUBLISHED - 1}"),
            ("set_right", "PAST", "restored"),
        ]
        assert len(daemon.lines) == 1001

    run(story)


def test_problem_is_not_cleared_while_its_worker_is_unresponsive(run):
    async def story(daemon):
        daemon.state = node(balancer={"plane_error": "gone"})
        await until(daemon.events)
        daemon.state = node(workers=(replace(daemon.state.workers[0], answered=False),))
        await until(lambda: len(daemon.events()) == 2)
        assert [(name, state) for name, state, _ in daemon.events()[1:]] == [("process director", "CRITICAL")]

    run(story)
