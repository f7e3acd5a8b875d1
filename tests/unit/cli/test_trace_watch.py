"""``relevo trace --watch`` combines the polls of the table with the records of the connections that have ended."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from relevo.api import schema
from relevo.cli import trace
from relevo.errors import ControlError
from relevo.model import Endpoint, Protocol
from relevo.model.service_table import Connection

CLIENT, VIP, SERVER = "198.51.100.1", Endpoint("192.0.2.80", 80), Endpoint("10.0.0.1", 80)
FILTERS = [Mock(**{"predicate.return_value": test}) for test in (lambda each: each.client.port < 9, lambda _: False)]


class Daemon:
    """Each poll is a pair: the client ports in the table, and those in new records. Connection 4 has no server."""

    def __init__(self, *polls, gaps=0, skipped=0, has_log=True):
        self.polls, self.gaps, self.skipped, self.has_log = list(polls), gaps, skipped, has_log

    def request(self, _, request):
        listed, ended = ([Endpoint(CLIENT, port) for port in ports] for ports in self.polls[0])
        if isinstance(request, schema.Connections):
            fields = {"protocol": Protocol.TCP, "virtual": VIP, "server": SERVER, "state": "ESTABLISHED"}
            return SimpleNamespace(connections=[Connection(client=client, **fields) for client in listed])
        if not self.has_log:
            raise ControlError("no log")
        if request.after is None:
            return SimpleNamespace(records=[], position=50, gaps=0)
        fields = {"protocol": Protocol.TCP, "service": VIP, "end": "closed"}
        records = [SimpleNamespace(client=client, server=None if client.port == 4 else SERVER, **fields) for client in ended]
        return SimpleNamespace(records=records, position=request.after + len(records) + self.skipped, gaps=self.gaps)

    def sleep(self, _):
        del self.polls[0]
        if not self.polls:
            raise KeyboardInterrupt


@pytest.fixture
def watch(monkeypatch, capsys):
    def run(daemon, *, as_json=False):
        monkeypatch.setattr(trace, "request_daemon", daemon.request)
        monkeypatch.setattr(trace, "snapshot_for_names", lambda _: None)
        monkeypatch.setattr(trace, "decode", list)
        monkeypatch.setattr(trace, "time", SimpleNamespace(sleep=daemon.sleep, time=float))
        with pytest.raises(KeyboardInterrupt):
            trace._watch(None, FILTERS, as_json=as_json)
        return capsys.readouterr()

    return run


def test_each_matching_connection_opens_and_ends_once(watch):
    output = watch(Daemon(([1], []), ([1, 2], [1, 3, 9]), ([1, 3], []), ([], [])), as_json=True)
    changes = [
        (each["what"], each["connection"]["client"]["port"], each["end"]) for each in map(json.loads, output.out.splitlines())
    ]
    assert changes == [
        ("open", 1, None),
        ("opened", 2, None),
        ("ended", 1, "closed"),
        ("opened", 3, None),
        ("ended", 3, "closed"),
        ("ended", 2, None),
    ]
    assert output.err == ""


@pytest.mark.parametrize(("port", "server"), [(3, SERVER), (4, "none")])
def test_text_has_the_server_and_the_reason_of_the_end(watch, port, server):
    lines = [line.partition("  ")[2] for line in watch(Daemon(([], [port]))).out.splitlines()]
    connection = f"TCP {CLIENT}:{port} to {VIP}, server {server}"
    assert lines == [f"opened  {connection}", f"ended   {connection}, closed"]


@pytest.mark.parametrize(
    ("fault", "text"),
    [({"gaps": 1}, "did not keep up"), ({"skipped": 1}, "did not keep up"), ({"has_log": False}, "missing: no log")],
)
def test_missing_records_are_reported_on_standard_error(watch, fault, text):
    output = watch(Daemon(([], []), **fault))
    assert (output.out, text in output.err) == ("", True)
