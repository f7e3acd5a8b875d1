"""What ``relevo trace`` says for each way that a connection is decided."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from relevo.api.schema import TraceReport
from relevo.cli.trace import lines, trace
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.reason import Reason, Why
from relevo.model.service_table import Flow, ServerEntry, ServerState, ServiceEntry, ServiceState, Trace, Traced
from tests.unit.in_process_daemon import SECOND, VIRTUAL, Running, connection, following, real_server, until
from tests.unit.observe.test_health import NOW, node, server, service
from tests.unit.web.fake_client import snapshot

KEY = ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", 80))
SERVER = Endpoint("10.0.0.1", 80)
FLOW = Flow(Endpoint("198.51.100.1", 4000), KEY.endpoint)
SERVICE = ServiceState(
    service=ServiceEntry(key=KEY, scheduler="wrr", persistence_timeout_s=50),
    servers=(
        ServerState(server=ServerEntry(endpoint=SERVER, weight=0)),
        ServerState(server=ServerEntry(endpoint=Endpoint("10.0.0.2", 80)), overloaded=True),
    ),
)


@pytest.mark.parametrize(
    ("traced", "server", "why"),
    [
        (
            Trace(by=Traced.CONNECTION, server=SERVER, expires_s=900),
            "10.0.0.1:80",
            "this connection exists; it is kept for 900 s without",
        ),
        (Trace(by=Traced.TEMPLATE, server=SERVER, expires_s=43.2), "10.0.0.1:80", "persistence: the client was there before"),
        (Trace(by=Traced.SCHEDULER, server=SERVER), "10.0.0.1:80", "the choice of wrr: each in turn, by weight"),
        (Trace(by=Traced.SCHEDULER, candidates=(SERVER,)), "one of 10.0.0.1:80", "the kernel does not say which it will be"),
        (Trace(by=Traced.NO_SERVER), "none", "no server takes connections: 10.0.0.1:80 has weight 0; 10.0.0.2:80 has as many"),
        (Trace(by=Traced.ELSEWHERE), "none", "another node has the address"),
    ],
)
def test_the_server_and_the_reason(traced: Trace, server: str, why: str) -> None:
    shown = lines(FLOW, TraceReport(traced, SERVICE), snapshot())
    assert shown[0] == "TCP 198.51.100.1:4000 to 192.0.2.80:80"
    assert shown[1].endswith("TCP 192.0.2.80:80, wrr, persistent 50 s")
    assert shown[2].split(maxsplit=1) == ["server", server]
    assert why in shown[3]


def test_a_service_without_servers_and_no_service_at_all() -> None:
    empty = ServiceState(service=ServiceEntry(key=KEY))
    assert lines(FLOW, TraceReport(Trace(by=Traced.NO_SERVER), empty), snapshot())[-1].endswith(
        "the virtual server has no server"
    )
    assert "no virtual server has this" in lines(FLOW, TraceReport(Trace(by=Traced.NO_SERVICE)), snapshot())[-1]


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["10.0.0.1"], "add the ADDRESS:PORT"),
        (["10.0.0.1", "[fd00::1]:80"], "of the same IP version"),
        (["10.0.0.0/8", "10.0.0.1:80"], "does not appear to be an IPv4 or IPv6 address"),
        (["", "10.0.0.1:80"], "it is empty"),
        (["10.0.0.1", "10.0.0.1"], "name the port"),
        (["fe80::1%eth0", "[fd00::1]:80"], "leave the interface"),
        (["10.0.0.1", "--watch", "--mark", "7"], "have no mark"),
    ],
)
def test_wrong_usage_is_told_before_the_daemon_is_asked(argv: list[str], message: str) -> None:
    done = CliRunner().invoke(trace, argv)
    assert done.exit_code == 2
    assert message in done.output


def test_the_sorry_server_the_servers_that_it_stands_in_for_and_the_firewall_are_named() -> None:
    healthy = server(2, in_plane=False, unused=Reason(Why.SORRY_INSTEAD, ("1", "2")))
    virtual = service(server(1, sorry=True), healthy, up=False, uses_sorry_server=True, quorum=2, live_weight=1)
    report = TraceReport(Trace(by=Traced.SCHEDULER, server=SERVER), SERVICE)
    why, unused, but = lines(FLOW, report, node(virtual, balancer={"packets": {"drop_filtered": 7}, "filtered_at": NOW - 2}))[3:]
    assert why.endswith("this is the sorry server: the servers have weight 1, the quorum is 2")
    assert "10.0.0.2:80: the quorum is missing" in unused
    assert (but.split()[0], "(7 in all, the last 2.0 s ago)" in but) == ("but", True)
    *_, old = lines(FLOW, report, node(virtual, balancer={"packets": {"drop_filtered": 7}, "filtered_at": NOW - 300}))
    assert (old.split()[0], "has dropped no first packet for 5 min" in old, "nft" in old) == ("note", True, False)
    assert "firewall" not in "".join(lines(FLOW, report, node(virtual, balancer={"packets": {"pass_filters": 7}})))


def test_a_trace_foretells_the_server_and_a_watch_sees_the_connection_come_and_go(
    running: Running, served_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relevo.cli.trace.EVERY_S", 0.01)
    virtual = f"{VIRTUAL}:{served_port}"
    foretold = json.loads(running.relevo("trace", "-j", "127.0.0.1", virtual).out)["trace"]["server"]["address"]
    assert (
        foretold in running.relevo("trace", "127.0.0.1", virtual).out,
        running.relevo("trace", "--udp", "127.0.0.1", virtual).status,
    ) == (True, 1)
    with real_server(SECOND, served_port), connection(VIRTUAL, served_port) as (client, server):
        assert server == foretold
        with following("trace", "--watch", "127.0.0.1", virtual, "--run-dir", running.run_dir) as lines:
            until(lines)
            client.close()
            with connection(VIRTUAL, served_port):
                until(lambda: len(lines()) == 3)
                assert [line.split()[1] for line in lines()] in (["open", "ended", "opened"], ["open", "opened", "ended"])
