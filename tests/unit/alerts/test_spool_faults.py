"""The alert queue neither loses nor repeats an alert when its directory is read-only or a file is damaged."""

import os
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from relevo.alerts.spool import Spool


@contextmanager
def read_only():
    with (
        patch.object(Spool, "_write", return_value=False),
        patch("os.rename", side_effect=OSError),
        patch("os.unlink", side_effect=OSError),
    ):
        yield


def restarted(spool):
    spool = Spool(spool.directory, unsaved=spool.unsaved)
    return [spool.read(number) for number in spool.recover()]


def test_unwritten_alerts_are_passed_on_until_they_are_written_or_sent(tmp_path):
    spool = Spool(tmp_path)
    with read_only():
        spool.add(b"a")
        spool.remove(spool.add_all([b"b", b"c"])[0])
        assert (spool.read(3), restarted(spool)) == (b"c", [b"a", b"c"])
    assert list(spool.unsaved.changes.values()) == ["a", None, "c"]
    assert Spool(tmp_path, ".webhook", unsaved=spool.unsaved).recover() == []
    entries = dict(spool.unsaved.entries)
    for _ in range(2):  # the supervisor may not have received the removal of the entries
        spool.unsaved.entries |= entries
        assert (restarted(spool), spool.unsaved.entries) == ([b"a", b"c"], {})


@pytest.mark.parametrize(("alerts", "sent"), [([b"a"], 1), ([b"a", b"b"], 1), ([b"a", b"b"], 2)])
def test_sent_alert_that_cannot_be_removed_is_not_repeated(tmp_path, alerts, sent):
    spool = Spool(tmp_path)
    numbers = spool.add_all(alerts)
    with read_only():
        spool.remove(*numbers[:sent])
        Spool(tmp_path, ".webhook", unsaved=spool.unsaved).recover()
        assert restarted(spool) == alerts[sent:]
        spool.add(b"new")
    alerts = [*alerts, b"new"]
    assert (restarted(spool), spool.unsaved.entries, restarted(spool)) == (alerts[sent:], {}, alerts[sent:])


@pytest.mark.parametrize("alerts", [[b"a"], [b"a", b"b"]])
def test_damaged_file_is_named_once_and_kept(tmp_path, alerts):
    spool = Spool(tmp_path)
    numbers = spool.add_all(alerts)
    (name,) = os.listdir(tmp_path)
    assert [spool.mark_damaged(numbers[0]), spool.mark_damaged(numbers[-1])] == [name, ""]
    for number in reversed(numbers):
        spool.remove(number)
    assert (os.listdir(tmp_path), spool.unsaved.changes) == ([f"{name}.damaged"], {})


def test_each_queue_restores_its_own_unwritten_alerts(tmp_path):
    mail = Spool(tmp_path)
    with read_only():
        Spool(tmp_path, ".webhook", unsaved=mail.unsaved).add(b"webhook")
        mail.add(b"mail")
    assert restarted(mail) == [b"mail"]
