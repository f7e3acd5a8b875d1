"""A complete unprivileged daemon on loopback addresses: the components working together."""

from __future__ import annotations

import errno
import http.client
import json
import os
import pwd
import signal
import socket
import tempfile
from contextlib import closing
from pathlib import Path

import pytest
from aiosmtpd.controller import Controller

from relevo.api import schema
from relevo.errors import ControlError
from relevo.model import ServerMode
from relevo.model.snapshot import Snapshot
from tests.conftest import free_ports
from tests.forked import errno_of
from tests.processes import write_script
from tests.support.waiting import wait_until
from tests.unit.alerts.smtp import Inbox
from tests.unit.in_process_daemon import (
    FIRST,
    SECOND,
    VIRTUAL,
    RunningDaemon,
    connection,
    instance,
    real_server,
    relevo,
    servers,
    serves,
    service,
)


@pytest.fixture
def port(served_port: int) -> int:
    return served_port


def workers(snapshot: Snapshot) -> dict[str, int]:
    return {worker.role: worker.pid for worker in snapshot.workers if worker.answered}


def test_clients_reach_only_healthy_servers_that_are_not_drained(tmp_path: Path, port: int) -> None:
    with RunningDaemon(tmp_path, service(port, FIRST, SECOND)) as daemon:
        snapshot = daemon.wait_for(lambda snapshot: servers(snapshot) == {FIRST: True, SECOND: False})
        assert (serves(port), snapshot.balancer.plane, snapshot.pid) == ({FIRST}, "proxy", daemon.pid)
        with real_server(SECOND, port):
            daemon.wait_for(lambda snapshot: servers(snapshot)[SECOND])
            assert serves(port) == {FIRST, SECOND}
            daemon.request(schema.Server(f"{VIRTUAL}:{port}", f"{FIRST}:{port}", ServerMode.DRAIN))
            daemon.wait_for(lambda snapshot: snapshot.balancer.services[0].servers[0].weight == 0)
            assert serves(port) == {SECOND}
        events = daemon.request(schema.Events()).events
        assert [event.state for event in events if SECOND in event.server][:2] == ["DOWN", "UP"]
    assert not any(Path(f"/proc/{pid}").exists() for pid in workers(snapshot).values())
    assert not (daemon.run_dir / "control.sock").exists()


def test_reload_matches_its_plan_and_a_rejected_reload_changes_nothing(tmp_path: Path, port: int) -> None:
    with RunningDaemon(tmp_path, instance(port) + service(port, FIRST, check="")) as daemon:
        before = daemon.wait_for_state("MASTER")
        with connection(VIRTUAL, port):
            for wrong in ("instance other\n", "global_defs {\ndata_plane memory\n}\n", "vrrp_instance W {\n"):
                with pytest.raises(ControlError):
                    daemon.reload(instance(port) + service(port, SECOND) + wrong)
                assert daemon.request(schema.Plan()).refused == daemon.request(schema.Status()).reload_error != ""
            daemon.file.write_text(
                instance(port).replace("priority 151", "priority 152") + service(port, FIRST, SECOND, check="")
            )
            plan = daemon.request(schema.Plan())
            assert servers(daemon.request(schema.Status())) == {FIRST: True}
            assert daemon.request(schema.Reload()).steps == plan.steps != []
            after = daemon.request(schema.Status())
            assert daemon.request(schema.Connections()).total == 1
    assert (servers(after), after.vrrp.instances[0].priority) == ({FIRST: True, SECOND: True}, 152)
    assert (workers(after), after.reload_error, after.reloaded_at > before.reloaded_at) == (workers(before), "", True)


def test_plan_matches_the_reload_that_adds_the_first_discovery_source(tmp_path: Path, port: int) -> None:
    (tmp_path / "servers").write_text(f"{FIRST}\n")
    with RunningDaemon(tmp_path, service(port, FIRST, check="")) as daemon:
        daemon.wait_for(lambda snapshot: snapshot.balancer.services and servers(snapshot)[FIRST])
        daemon.file.write_text(service(port, "*", check="").replace("lb_algo", f"discover file {tmp_path}/servers\nlb_algo"))
        plan = daemon.request(schema.Plan())
        assert daemon.request(schema.Reload()).steps == plan.steps != []


def test_reloads_start_and_stop_workers_and_notify_systemd(tmp_path: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "systemd"))
        systemd.settimeout(5)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "systemd"))

        def expect_notifications(*words: str) -> None:
            for word in words:
                wait_until(lambda word=word: systemd.recv(200).decode().startswith(word), 30)

        with RunningDaemon(tmp_path, "") as daemon:
            expect_notifications("READY=1")
            with pytest.raises(ControlError, match="no virtual server"):
                daemon.request(schema.Connections())
            for text, roles in ((service(port, FIRST), {"balancer", "proxy"}), (instance(port), {"vrrp"})):
                daemon.file.write_text(text)
                os.kill(daemon.pid, signal.SIGHUP)
                expect_notifications("RELOADING=1", "READY=1")
                daemon.wait_for(lambda snapshot, roles=roles: {worker.role for worker in snapshot.workers} == roles)
            daemon.request(schema.Stop())
            expect_notifications("STOPPING=1")
            daemon.wait_for_exit()


def test_dead_workers_are_replaced_and_resume_their_state(tmp_path: Path, port: int) -> None:
    with RunningDaemon(tmp_path, instance(port) + service(port, FIRST, SECOND)) as daemon:
        daemon.wait_for_state("MASTER")
        previous = workers(daemon.wait_for(lambda snapshot: servers(snapshot) == {FIRST: True, SECOND: False}))
        known = daemon.request(schema.Events()).events[-1].number
        for pid in previous.values():
            os.kill(pid, signal.SIGKILL)
        daemon.wait_for(
            lambda snapshot: len({*workers(snapshot).values()} - {*previous.values()}) == 3 and servers(snapshot)[FIRST]
        )
        with connection(VIRTUAL, port) as (_, server):
            assert (server, daemon.wait_for_state("MASTER").workers[0].restarts) == (FIRST, 1)
        assert not {event.state for event in daemon.request(schema.Events(after=known)).events} & {"BACKUP", "UP"}


def test_planned_failover_failback_and_takeover_at_stop(tmp_path: Path, port: int) -> None:
    with RunningDaemon(tmp_path / "2", instance(port, node=2)) as second:
        with RunningDaemon(tmp_path / "1", instance(port)) as first:
            first.wait_for_state("MASTER")
            second.wait_for(lambda snapshot: snapshot.vrrp.instances[0].master_priority == 151)
            assert [second.relevo("failover", name).status for name in ("V", "nonesuch")] == [1, 1]
            moved = f"  V moved to {second.wait_for_state('BACKUP').vrrp.instances[0].own_address}\n"
            assert first.relevo("failover", "V") == (0, f"planned failover of V completed\n{moved}", "")
            first.wait_for_state("BACKUP")
            second.wait_for_state("MASTER")
            assert first.relevo("failover", "V", "--back") == (
                0,
                "planned failover of V cleared: this node has its priority again, and the usual election applies\n",
                "",
            )
            second.wait_for_state("BACKUP")
        assert second.wait_for_state("MASTER").vrrp.instances[0].priority_zero_received


def test_trackers_and_misc_checks_affect_priority_and_servers(tmp_path: Path, port: int) -> None:
    weight, well = tmp_path / "weight", tmp_path / "well"
    trackers = f"""
        global_defs {{
            script_user {pwd.getpwuid(os.getuid()).pw_name}
        }}
        track_file weight {{
            file {weight}
            init_file 2
        }}
        vrrp_script well {{
            script "/bin/test -e {well}"
            interval 0.1
            weight 10
        }}
        vrrp_track_process tests {{
            process "{Path("/proc/self/comm").read_text().strip()}"
            weight 20
        }}
    """
    tracking = "track_file {\nweight\n}\ntrack_script {\nwell\n}\ntrack_process {\ntests\n}"
    check = f'MISC_CHECK {{\nmisc_path "/bin/test -e {well}"\n}}'
    with RunningDaemon(tmp_path, trackers + instance(port, tracking) + service(port, FIRST, check=check)) as daemon:
        daemon.wait_for(lambda snapshot: snapshot.vrrp.instances[0].priority == 151 + 2 + 20 and not servers(snapshot)[FIRST])
        weight.write_text("-5\n")
        well.touch()
        daemon.wait_for(lambda snapshot: snapshot.vrrp.instances[0].priority == 151 - 5 + 10 + 20 and servers(snapshot)[FIRST])


def test_startup_and_shutdown_scripts_run_and_signals_write_private_dumps(tmp_path: Path, port: int) -> None:
    settings = f"""
        global_defs {{
            script_user {pwd.getpwuid(os.getuid()).pw_name}
            startup_script "/bin/touch {tmp_path}/started"
            shutdown_script "/bin/touch {tmp_path}/stopped"
            process_name lb-main
            umask 027
            state_dump_file {tmp_path}/
            stats_dump_file {tmp_path}/counters
        }}
    """
    with RunningDaemon(tmp_path, settings + instance(port)) as daemon:
        daemon.wait_for_state("MASTER")
        assert ((tmp_path / "started").exists(), (tmp_path / "stopped").exists()) == (True, False)
        assert {"Name:\tlb-main", "Umask:\t0027"} <= {*Path(f"/proc/{daemon.pid}/status").read_text().splitlines()}
        for number, name, content in (
            (signal.SIGUSR1, "keepalived.data", "State = MASTER"),
            (signal.SIGUSR1, "run/relevo.data.json", '"workers"'),
            (signal.SIGUSR2, "counters", "Became master: 1"),
            (signal.SIGRTMIN + 2, "run/relevo.json", '"workers"'),
        ):
            os.kill(daemon.pid, number)
            wait_until((file := tmp_path / name).exists, 30, name)
            mode = 0o600 if name.startswith("run/") else 0o640  # only keepalived's files follow the umask
            assert (content in file.read_text(), file.stat().st_mode & 0o777) == (True, mode)
        assert json.loads((daemon.run_dir / "relevo.stats.json").read_text())["instances"][0]["name"] == "V"
    assert (tmp_path / "stopped").exists()


def test_web_process_requires_the_token(tmp_path: Path, port: int) -> None:
    (token := tmp_path / "token").write_text("sesame-sesame-sesame\n")
    token.chmod(0o600)
    (web,) = free_ports(1)

    def get(path: str, **headers: str) -> tuple[int, bytes]:
        with closing(http.client.HTTPConnection("127.0.0.1", web, timeout=10)) as client:
            client.request("GET", path, headers=headers)
            answer = client.getresponse()
            return answer.status, answer.read()

    with RunningDaemon(tmp_path, f"web {{\nlisten 127.0.0.1 {web}\nread_token {token}\n}}\n" + instance(port)) as daemon:
        daemon.wait_for_state("MASTER")
        status, body = get("/api/v1/status", Authorization="Bearer sesame-sesame-sesame")
        assert (status, json.loads(body)["pid"], get("/api/v1/status")[0]) == (200, daemon.pid, 401)
        daemon.reload(instance(port))
        wait_until(lambda: errno_of(get, "/") == errno.ECONNREFUSED, 30)


@pytest.mark.parametrize(
    ("text", "options", "status", "expected"),
    [
        (None, (), 6, "hint: specify the configuration file with -f"),
        (instance(1) + "nonsense\n", ("--strict",), 5, "not started"),
        ("net_namespace nonesuch\n", (), 1, "hint: ip netns add nonesuch"),
    ],
    ids=["no file", "strict", "no namespace"],
)
def test_failed_start_reports_its_cause(
    tmp_path: Path, text: str | None, options: tuple[str, ...], status: int, expected: str
) -> None:
    if text is not None:
        (tmp_path / "file").write_text(text)
    ran = relevo("run", "-l", "-f", tmp_path / "file", "--run-dir", tmp_path / "run", "--state-dir", tmp_path / "state", *options)
    assert (ran.status, expected in ran.err) == (status, True), ran.err


def test_emails_are_sent_including_the_one_at_stop(tmp_path: Path, port: int) -> None:
    (smtp,) = free_ports(1)
    mailing = f"global_defs {{\nnotification_email {{\nroot@localhost\n}}\nsmtp_server 127.0.0.1 {smtp}\n}}\n"
    server = Controller(inbox := Inbox(), hostname="127.0.0.1", port=smtp, server_hostname="test")
    server.start()
    try:
        with RunningDaemon(tmp_path, mailing + instance(port, "smtp_alert")) as daemon:
            wait_until(lambda: any("MASTER" in subject for subject in inbox.subjects), 30)
            daemon.wait_for(lambda snapshot: snapshot.mail.delivered == len(inbox.subjects))
            assert daemon.relevo("alert", "test").status == 0
    finally:
        server.stop()
    assert [subject.split()[-1] for subject in inbox.subjects[-2:]] == ["Test", "Stopping"]


def test_file_discovery_works_and_its_recording_replays(tmp_path: Path, port: int) -> None:
    with tempfile.NamedTemporaryFile("w", buffering=1) as listed:  # where the worker's user can read it
        os.fchmod(listed.fileno(), 0o644)
        listed.write(f"{SECOND}:{port}\n")
        text = service(port, FIRST).replace("lb_algo rr", f"discover file {listed.name}")
        with RunningDaemon(tmp_path, instance(port) + text) as daemon:
            daemon.wait_for_state("MASTER")
            snapshot = daemon.wait_for(lambda snapshot: SECOND in servers(snapshot) and snapshot.sources[0].servers == 1)
            assert daemon.relevo("record", tmp_path / "recording").status == 0
    assert [bool(server.source) for server in snapshot.balancer.services[0].servers] == [False, True]
    replayed = relevo("replay", "-j", tmp_path / "recording")
    events = {(event["state"], event.get("server", "")) for event in json.loads(replayed.out)["events"]}
    assert (replayed.status, events >= {("MASTER", ""), ("add server", f"{SECOND}:{port}")}) == (0, True), replayed


def test_status_reports_stopping_during_the_shutdown_script(tmp_path: Path, port: int) -> None:
    begun, go = tmp_path / "begun", tmp_path / "go"
    script = write_script(tmp_path / "shutdown", f"touch {begun}\nwhile ! test -e {go}; do sleep 0.01; done")
    user = pwd.getpwuid(os.geteuid()).pw_name
    with RunningDaemon(tmp_path, f"global_defs {{\n shutdown_script {script} {user}\n}}\n{instance(port)}") as daemon:
        daemon.wait_for_state("MASTER")
        daemon.request(schema.Stop())
        wait_until(begun.exists, 30, "the script")
        ran = daemon.relevo("status")
        go.touch()
        daemon.wait_for_exit()
    assert "is not responding" not in ran.out + ran.err
    assert (ran.status, "the daemon is stopping" in ran.err) == (1, True)
