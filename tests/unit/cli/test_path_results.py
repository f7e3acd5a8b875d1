"""The results of the path check in ``relevo explain`` and ``relevo doctor``."""

from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from relevo.api import schema
from relevo.cli import explain, path_check
from relevo.cli.doctor import data_planes
from relevo.cli.doctor.result import CheckResult
from relevo.errors import ControlError
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.path_check import PathResult, PathStatus
from tests.unit.observe.snapshots import node, server, service

KEY = ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", 80))
RANGE = ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", 70), last_port=90)
SERVER = Endpoint("10.0.0.1", 80)


@pytest.fixture
def daemon(monkeypatch):
    monkeypatch.setattr(path_check, "request_daemon", Mock())
    return path_check.request_daemon


def explained(monkeypatch, subject, *options, **fields):
    monkeypatch.setattr(explain, "request_daemon", lambda *_: node(service(server(1), **fields)))
    result = CliRunner().invoke(explain.explain, [subject, *options], catch_exceptions=False)
    assert result.exit_code == 0
    return result.stdout


@pytest.mark.parametrize("options", [(), ("--json",)])
@pytest.mark.parametrize(
    ("key", "fields"), [(KEY, {"display_name": "web"}), (RANGE, {"port": 70, "first_port": 70, "last_port": 90})]
)
def test_explanation_of_a_service_includes_its_path_check(daemon, monkeypatch, options, key, fields):
    daemon.return_value.results = [PathResult(key, SERVER, PathStatus.VERIFIED)]
    assert "Path check verified for 10.0.0.1:80." in explained(monkeypatch, "192.0.2.80:80", *options, **fields)
    assert daemon.call_args.args[1] == schema.CheckPaths((key,))


def test_explanation_of_an_instance_checks_no_path(daemon, monkeypatch):
    explained(monkeypatch, "VI_1")
    assert not daemon.called


def test_refused_request_is_shown_as_not_verified(daemon, monkeypatch):
    daemon.side_effect = ControlError("busy")
    assert "Path check not verified: busy." in explained(monkeypatch, "192.0.2.80:80")
    assert data_planes._paths(None) == [CheckResult("path check", False, "not verified: busy")]


@pytest.mark.parametrize("status", PathStatus)
def test_doctor_accepts_only_a_verified_path(daemon, status):
    daemon.return_value.results = [PathResult(KEY, SERVER, status)]
    assert data_planes._paths(None) == [CheckResult(f"path {KEY}", status is PathStatus.VERIFIED, f"{status} for {SERVER}")]


def test_doctor_does_not_accept_a_node_without_servers(daemon):
    daemon.return_value.results = []
    assert data_planes._paths(None) == [CheckResult("path check", False, "not verified: no real server is in service")]
