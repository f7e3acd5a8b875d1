"""The drill on a small loopback cluster with shortened waits: its steps pass on a healthy cluster and detect failures."""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from relevo.alerts.alert_texts import peer_alert, route_alert, vrrp_alert
from relevo.api import schema
from relevo.api.client import send_request
from relevo.daemon.config.compile_file import compile_file
from relevo.lab import client, servers
from relevo.lab.backends import LoopbackBackend
from relevo.lab.cluster import Cluster
from relevo.lab.drill import Drill
from relevo.lab.steps import context, failover, scheduling, server_failures, verify_mail_and_logs
from relevo.lab.steps.context import StepFailed
from relevo.lab.steps.expectations import SLACK_S
from relevo.lab.topology import plan_topology
from relevo.model import ServerMode
from tests.unit.in_process_daemon import main

FILE = """
    global_defs {
        notification_email {
            root@localhost
        }
        smtp_server 127.0.0.1
    }
    vrrp_instance V {
        interface eth0
        version 3
        virtual_router_id 1
        priority %d
        advert_int 0.1
        smtp_alert
        virtual_ipaddress {
            127.0.43.100
        }
    }
    virtual_server 127.0.43.100 80 {
        protocol TCP
        lb_algo wrr
        delay_loop 0.1
        connect_timeout 1
        retry 0  # an error here, which is emailed as a problem
        sorry_server 127.0.43.2 80
        real_server 127.0.43.4 80 {
            weight 2
            TCP_CHECK {
                retry 0
            }
        }
        real_server 127.0.43.5 80 {
            TCP_CHECK {
                retry 0
            }
        }
    }
"""


@contextlib.contextmanager
def drill_for(directory: Path, *texts: str) -> Iterator[Drill]:
    files = [directory / f"{number}.conf" for number, _ in enumerate(texts)]
    for file, text in zip(files, texts, strict=True):
        file.write_text(text)
    with Cluster(
        plan_topology([(str(file), compile_file(str(file)).configuration) for file in files]), LoopbackBackend("")
    ) as cluster:
        yield Drill(cluster, lambda _: None)


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    def run_here(_: str, words: list[str]) -> None:
        os.closerange(3, 1 << 16)
        sys.argv, sys.stdout, sys.stderr = words[2:], open(1, "w"), open(2, "w", buffering=1)  # noqa: SIM115 - open until the process exits
        main()

    monkeypatch.setattr(os, "execv", run_here)  # starting another interpreter would take a second
    monkeypatch.setattr(servers, "nginx", lambda: None)
    monkeypatch.setattr(context, "POLL_S", 0.02)
    monkeypatch.setattr(scheduling, "REQUESTS", 30)
    for module in (server_failures, verify_mail_and_logs):
        monkeypatch.setattr(module, "time", SimpleNamespace(sleep=lambda seconds: time.sleep(seconds / 5)))


def test_server_steps_pass_and_detect_injected_failures(tmp_path: Path) -> None:
    with drill_for(tmp_path, FILE % 100) as steps:
        outcomes = {outcome.name: outcome for outcome in steps.run()}
        assert [outcome for outcome in outcomes.values() if not outcome.passed] == []
        measured = outcomes["web: balance 30 requests by weight"].measured
        assert (len(outcomes), measured) == (10, "requests per server: web-4 20, web-5 10 (wrr)")
        assert "Entering MASTER state" in outcomes["check the email alerts"].detail

        (director,), (service,) = steps.context.expectations.directors, steps.context.expectations.services
        send_request(steps.cluster.run_dir(director), schema.Server("127.0.43.100:8080", "127.0.43.5:8080", ServerMode.WEIGHT, 2))
        steps.context.wait(
            "the weight is applied", lambda: steps.context.on_all_directors(service, lambda pool: pool.live_weight == 4), 5
        )
        steps.context.expected_mail.mails[director.name].insert(0, Counter(["one"]))
        steps.context.expected_mail.mails[director.name].pop()
        steps.cluster.log_file(director).write_text("")
        of_service = (partial(step, service) for step in (steps.balance.check_distribution, steps.balance.check_persistence))
        for step in (*of_service, steps.mail_and_logs.check_emails, steps.mail_and_logs.check_logs):
            with pytest.raises(StepFailed):
                step()
    assert not steps.cluster.directory.exists()


def failures(steps: Drill) -> list[tuple[str, str]]:
    return [(outcome.name, outcome.measured) for outcome in steps.run() if not outcome.passed]


def real_server(endpoint: str, weight: int) -> str:
    return f"real_server {endpoint} {{\nweight {weight}\nTCP_CHECK {{ retry 0 }}\n}}\n"


PAIR = real_server("127.0.43.4 80", 1) + real_server("127.0.43.5 80", 1)
WEB = "virtual_server 127.0.43.100 80"


@pytest.mark.parametrize(
    ("head", "real_servers"),
    [
        (WEB, real_server("127.0.43.6 80", 0) + PAIR),
        (WEB, real_server("127.0.43.4 80", 255) + real_server("127.0.43.5 80", 100)),
        (WEB, real_server("127.0.43.4 81", 1) + PAIR),
        (f"{WEB} {{\nprotocol UDP\nreal_server 127.0.43.4 80 {{ }}\n}}\n{WEB}", PAIR),
        ("virtual_server_group shop {\n127.0.43.100 80\n}\nvirtual_server group shop", PAIR),
    ],
    ids=["weight 0", "long wrr round", "two ports on one host", "UDP on the same port", "virtual server group"],
)
def test_healthy_service_passes(tmp_path: Path, head: str, real_servers: str) -> None:
    mail = FILE.partition("vrrp_instance")[0]
    with drill_for(tmp_path, f"{mail}{head} {{\nprotocol TCP\nlb_algo wrr\ndelay_loop 0.1\n{real_servers}}}\n") as steps:
        assert failures(steps) == []


def test_active_active_pair_fails_over_and_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failover, "time", SimpleNamespace(sleep=lambda seconds: time.sleep(seconds / 2)))
    second = "vrrp_instance W {\ninterface eth0\nversion 3\nvirtual_router_id 2\npriority %d\nadvert_int 0.1\nsmtp_alert\n"
    text = FILE + second + "virtual_ipaddress { 127.0.43.101 }\n}\n"
    with drill_for(tmp_path, text % (150, 100), text % (100, 150)) as steps:
        assert steps.start.start_cluster().endswith("not tested because another node is preferred: W")
        assert steps.start.check_vips().startswith("127.0.43.100 on director-1")
        assert steps.failover.stop_master().startswith("director-2 is master; outage ")
        assert steps.failover.restart_preferred_master().startswith("director-1 is master")
        steps.mail_and_logs.check_emails()


def test_expectations_are_derived_from_configuration(tmp_path: Path) -> None:
    text = FILE.replace("retry 0", "retry 2\ndelay_before_retry 3").replace(
        "wrr", "wrr\nquorum 2\nsmtp_alert\npersistence_timeout 9"
    )
    with drill_for(tmp_path, text % 100, text % 150) as steps:
        files, expected, running = steps.context.expectations, steps.context.expected_mail, steps.context
        (service,) = files.services
        heavy, light = (server.endpoint for server in service.real_servers)
        assert files.preferred_master.name == "director-2"
        assert files.first_checks_wait_s() == 0, "only a node with directors waits"
        assert files.removal_bound_s(service) == pytest.approx(0.1 + 2 * (3 + 1) + 1 + SLACK_S)
        assert (files.takeover_bound_s(), files.shutdown_bound_s()) == pytest.approx((0.361 + SLACK_S, 0.1 + SLACK_S), abs=0.01)
        assert [subject.split()[0] for subject in expected.server_subjects({light}, up=False)] == ["Realserver"]
        assert expected.server_subjects({heavy}, up=True)[1:] == ["Virtualserver [127.0.43.100]:tcp:8080 - UP"]
        assert not {*running.fresh_clients(3)} & {*running.fresh_clients(3)}
        assert (running.master(), running.snapshots(), running.on_all_directors(service, bool)) == (None, {}, False)
        names = [name for name, _ in steps.steps()]
        assert (
            names.index("web: check persistence")
            < names.index("web: wait for persistence to expire")
            < names.index("crash the master")
        )


def test_takeover_reports_outage_and_lost_connections(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failover, "time", SimpleNamespace(sleep=lambda seconds: time.sleep(seconds / 2)))
    with drill_for(tmp_path, FILE % 100, FILE % 150) as steps:
        steps.start.start_cluster()
        assert steps.start.check_vips().startswith("127.0.43.100 on director-2")
        measured = steps.failover.crash_master()
        assert measured.startswith("director-1 is master; outage ")
        assert measured.endswith("20 of 20 open connections lost (no connection sync is running)")
        with pytest.raises(StepFailed):
            steps.start.check_vips()


@pytest.mark.parametrize("line", ["nopreempt", pytest.param("preempt_delay 5", marks=pytest.mark.full)])
def test_master_with_nopreempt_or_preempt_delay_passes(tmp_path: Path, line: str) -> None:
    text = FILE.replace("smtp_alert", f"smtp_alert\n{line}")
    with drill_for(tmp_path, text % 100, text % 150) as steps:
        steps.start.start_cluster()
        steps.failover.stop_master()
        assert steps.failover.restart_preferred_master().startswith("director-2 is master")
        steps.mail_and_logs.check_emails()


@pytest.mark.parametrize(("answers", "gap_s"), [([], 10.0), ([4.0, 5.0, 9.0], 4.0), ([1.0, 2.0], 8.0), ([7.0, 9.0], 7.0)])
def test_longest_gap_includes_start_and_end(answers: list[float], gap_s: float) -> None:
    assert client.ProbeResults(0.1, started_at=0.0, ended_at=10.0, responses=answers).longest_gap_s() == gap_s


def test_pair_without_virtual_servers_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failover, "time", SimpleNamespace(sleep=lambda seconds: time.sleep(seconds / 5)))
    text = FILE.partition("virtual_server")[0]
    with drill_for(tmp_path, text % 150, text % 100) as steps:
        assert failures(steps) == []


def test_steps_of_two_web_services_have_different_names(tmp_path: Path) -> None:
    text = FILE % 100 + f"virtual_server 127.0.43.100 81 {{\nprotocol TCP\n{PAIR}}}\n"
    with drill_for(tmp_path, text) as steps:
        names = [name for name, _ in steps.steps() if name.endswith("stop one real server")]
    assert names == ["web 127.0.43.100:80: stop one real server", "web 127.0.43.100:81: stop one real server"]


def test_peer_and_route_emails_are_accepted_at_any_time(tmp_path: Path) -> None:
    alerts = (peer_alert("lb2 (127.0.43.2)", False, ""), peer_alert("127.0.43.2", True, ""), route_alert("10.0.0.1/32", True, ""))
    with drill_for(tmp_path, FILE % 100) as steps:
        is_predictable = steps.context.expected_mail.is_predictable
        assert [alert.subject for alert in alerts if is_predictable(alert.subject)] == []
        assert is_predictable(vrrp_alert("Instance", "V", "MASTER").subject)


def test_unsupported_service_is_reported_and_fails_no_step(tmp_path: Path) -> None:
    secure = real_server("127.0.43.6 443", 1).replace("TCP_CHECK { retry 0 }", "SSL_GET {\nretry 0\nurl {\npath /\n}\n}")
    others = {"127.0.43.100 443": secure, "fwmark 7": PAIR + real_server("127.0.43.7", 1)}
    text = "".join(f"virtual_server {head} {{\nprotocol TCP\ndelay_loop 0.1\n{body}}}\n" for head, body in others.items())
    with drill_for(tmp_path, FILE % 100 + text) as steps:
        outcomes = list(steps.run())
    assert [outcome for outcome in outcomes if not outcome.passed] == []
    assert outcomes[0].measured.split("; not tested because ")[1:] == [
        "the lab's servers do not support TLS for SSL_GET: [127.0.43.100]:tcp:443",
        "the lab does not set firewall marks: FWM 7",
    ]
