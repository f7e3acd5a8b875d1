"""The processes of the lab."""

from __future__ import annotations

import os
import signal
import time
from functools import partial

import pytest

from relevo.errors import LabError
from relevo.lab.backends import Loopback
from relevo.lab.processes import Processes
from relevo.lab.topology import Host


def test_a_process_is_not_forgotten_when_another_takes_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    processes = Processes(Loopback("as asked"))
    monkeypatch.setattr(processes, "running", lambda key: key == "web")
    with pytest.raises(LabError, match="web runs already"):
        processes._start("web", Host("client", "127.0.6.250"), partial(os._exit, 0))


def test_a_process_that_has_no_session_yet_is_ended_too() -> None:
    processes = Processes(Loopback("as asked"))
    pid = os.fork()
    if not pid:
        signal.alarm(20)
        signal.pause()
    processes._processes["late"] = pid
    begun = time.monotonic()
    processes.end("late", signal.SIGKILL)
    assert time.monotonic() - begun < 10, "it ended by itself"
