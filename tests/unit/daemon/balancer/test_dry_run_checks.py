"""Health checks that run once for ``relevo plan``."""

from __future__ import annotations

import asyncio
import socket

import pytest

from relevo.daemon.balancer import reload_responses
from relevo.host.files.health_check_files import CheckFiles
from relevo.model import Endpoint, TcpCheck
from relevo.model.checks import EVENT_DRIVEN, SmtpCheck
from relevo.model.server_states import Failure


def test_each_check_gets_a_result_and_an_unresponsive_server_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reload_responses, "DRY_RUN_TIMEOUT_S", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as silent, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        checks = [
            kind(timing=EVENT_DRIVEN, connect=Endpoint(*sock.getsockname()), connect_timeout_s=600.0)
            for kind, sock in ((TcpCheck, silent), (SmtpCheck, silent), (TcpCheck, closed))
        ]
        opened, waiting, refused = asyncio.run(reload_responses.run_checks_once(checks, CheckFiles()))
    assert (opened.passed, waiting, refused.failure) == (True, None, Failure.CONNECTION_REFUSED)
