"""The output of ``relevo trace`` for each kind of decision."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from relevo.api.schema import TraceReport
from relevo.cli.trace import lines, trace
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_table import Flow, ServerEntry, ServerState, ServiceEntry, ServiceState, Trace, TraceDecision
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import SECOND, VIRTUAL, RunningDaemon, connection, following, real_server
from tests.unit.observe.snapshots import NOW, node, server, service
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
    ("traced", "server", "reason"),
    [
        (
            Trace(by=TraceDecision.CONNECTION, server=SERVER, expires_s=900),
            "10.0.0.1:80",
            "existing connection; it expires after 900 s without",
        ),
        (
            Trace(by=TraceDecision.TEMPLATE, server=SERVER, expires_s=43.2),
            "10.0.0.1:80",
            "persistence: the client stays on this server",
        ),
        (Trace(by=TraceDecision.SCHEDULER, server=SERVER), "10.0.0.1:80", "selected by wrr (weighted round robin)"),
        (
            Trace(by=TraceDecision.SCHEDULER, candidates=(SERVER,)),
            "one of 10.0.0.1:80",
            "IPVS does not expose which server is next",
        ),
        (Trace(by=TraceDecision.NO_SERVER), "none", "no server is available: 10.0.0.1:80 has weight 0; 10.0.0.2:80 has reached"),
        (Trace(by=TraceDecision.ELSEWHERE), "none", "the VIP is on another node"),
    ],
)
def test_trace_shows_the_server_and_the_reason(traced: Trace, server: str, reason: str) -> None:
    shown = lines(FLOW, TraceReport(traced, SERVICE), snapshot())
    assert shown[0] == "TCP 198.51.100.1:4000 to 192.0.2.80:80"
    assert shown[1].endswith("TCP 192.0.2.80:80, wrr, persistent 50 s")
    assert shown[2].split(maxsplit=1) == ["server", server]
    assert reason in shown[3]


def test_empty_service_and_unknown_service_are_explained() -> None:
    empty = ServiceState(service=ServiceEntry(key=KEY))
    assert lines(FLOW, TraceReport(Trace(by=TraceDecision.NO_SERVER), empty), snapshot())[-1].endswith(
        "the virtual server has no real server in service"
    )
    assert "no virtual server has this" in lines(FLOW, TraceReport(Trace(by=TraceDecision.NO_SERVICE)), snapshot())[-1]


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["10.0.0.1"], "missing ADDRESS:PORT"),
        (["10.0.0.1", "[fd00::1]:80"], "must have the same IP version"),
        (["10.0.0.0/8", "10.0.0.1:80"], "does not appear to be an IPv4 or IPv6 address"),
        (["", "10.0.0.1:80"], "the value is empty"),
        (["10.0.0.1", "10.0.0.1"], "must include a port"),
        (["fe80::1%eth0", "[fd00::1]:80"], "must not have an interface suffix"),
        (["10.0.0.1", "--watch", "--mark", "7"], "do not record marks"),
    ],
)
def test_usage_error_is_reported_before_contacting_the_daemon(argv: list[str], message: str) -> None:
    done = CliRunner().invoke(trace, argv)
    assert done.exit_code == 2
    assert message in done.output


def test_sorry_server_skipped_servers_and_firewall_are_shown() -> None:
    healthy = server(2, in_plane=False, unused=Reason(ReasonKind.SORRY_INSTEAD, ("1", "2")))
    virtual = service(server(1, sorry=True), healthy, up=False, uses_sorry_server=True, quorum=2, live_weight=1)
    report = TraceReport(Trace(by=TraceDecision.SCHEDULER, server=SERVER), SERVICE)
    reason, unused, warning = lines(
        FLOW, report, node(virtual, balancer={"packets": {"drop_filtered": 7}, "filtered_at": NOW - 2})
    )[3:]
    assert reason.endswith("sorry server: the real servers' weight is 1, below the quorum of 2")
    assert "10.0.0.2:80: no quorum" in unused
    assert (warning.split()[0], "(packets dropped: 7, most recently 2.0 s ago)" in warning) == ("warning", True)
    *_, old = lines(FLOW, report, node(virtual, balancer={"packets": {"drop_filtered": 7}, "filtered_at": NOW - 300}))
    assert (old.split()[0], "has dropped no new connections for 5 min" in old, "nft" in old) == ("note", True, False)
    assert "firewall" not in "".join(lines(FLOW, report, node(virtual, balancer={"packets": {"pass_filters": 7}})))


def test_trace_predicts_the_server_and_watch_shows_connections_open_and_close(
    running: RunningDaemon, served_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relevo.cli.trace.POLL_S", 0.01)
    virtual = f"{VIRTUAL}:{served_port}"
    predicted = json.loads(running.relevo("trace", "-j", "127.0.0.1", virtual).out)["trace"]["server"]["address"]
    assert predicted in running.relevo("trace", "127.0.0.1", virtual).out
    assert running.relevo("trace", "--udp", "127.0.0.1", virtual).status == 1
    with real_server(SECOND, served_port), connection(VIRTUAL, served_port) as (client, server):
        assert server == predicted
        with following("trace", "--watch", "127.0.0.1", virtual, "--run-dir", running.run_dir) as lines:
            wait_until(lines, 30)
            client.close()
            with connection(VIRTUAL, served_port):
                wait_until(lambda: len(lines()) == 3, 30)
                assert [line.split()[1] for line in lines()] in (["open", "ended", "opened"], ["open", "opened", "ended"])
