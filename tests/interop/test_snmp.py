"""Relevo's SNMP subagent with Net-SNMP's snmpd: its life cycle, its transports, and snmpd being absent, restarted or hung."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.conftest import program, shell
from tests.interop.either_daemon import keepalived_command_of
from tests.interop.net_snmp import CHECK, KEEPALIVED_MIB, RFC2787, RFC6527, VRRP, SnmpHost, too_many_servers

pytestmark = [pytest.mark.namespaces, pytest.mark.slow, pytest.mark.usefixtures("lone_host")]

SNMP = "enable_snmp_vrrp\nenable_snmp_checker\nenable_traps\nsnmp_socket SOCKET"
INSTANCE = """
vrrp_instance VI_1 {
    interface eth0
    virtual_router_id 51
    version 3
    advert_int 0.1
    track_interface {
        uplink0
    }
    virtual_ipaddress {
        10.9.0.100
    }
}
"""
SERVICE = """
virtual_server 127.0.0.80 80 {
    protocol TCP
    lb_kind NAT
    delay_loop 0.1
    delay_before_retry 0.1
    warmup 0
    real_server 127.0.0.1 8001 {
        TCP_CHECK {
        }
    }
}
"""
MANUAL = Path(__file__).parents[2] / "docs"
DEBIAN_SETTINGS = Path("/etc/snmp/snmpd.conf")
STATE = f"{VRRP}.3.1.4.1"
MASTER, FAULT = "INTEGER: 2", "INTEGER: 3"


def configuration(*parts: str, settings: str = SNMP) -> str:
    return f"global_defs {{\nrouter_id lb1\n{settings}\n}}\n" + "".join(parts)


def status(host: SnmpHost) -> dict[str, Any]:
    return json.loads(host.relevo("status", "--json").stdout or "{}")


def problem(host: SnmpHost) -> str:
    """Return the ``snmp_fails`` problem as JSON, or an empty string."""
    return "".join(json.dumps(each) for each in status(host).get("raised_problems", ()) if each["kind"] == "snmp_fails")


def worker_pid(host: SnmpHost) -> int | None:
    return next((worker["pid"] for worker in status(host)["workers"] if worker["role"] == "snmp"), None)


def instance_states(host: SnmpHost) -> list[str]:
    return [trap[2].partition(" = ")[2] for trap in host.traps() if trap[0] == f"{VRRP}.10.0.2"]


@pytest.fixture
def host(tmp_path: Path, lone_host: None, request: pytest.FixtureRequest) -> Iterator[SnmpHost]:
    for command in ("addr add 10.9.0.1/24 dev eth0", "link add uplink0 up type veth peer name uplink1", "link set uplink1 up"):
        shell(f"ip {command}")
    with contextlib.closing(SnmpHost(tmp_path, getattr(request, "param", ""))) as host:
        host.start_snmptrapd()
        yield host


def manual_examples(page: str) -> list[str]:
    section = (MANUAL / page).read_text().partition("\n## SNMP\n")[2].partition("\n## ")[0]
    return re.findall(r"```\n(.*?)```", section, re.DOTALL)


def test_instructions_of_the_manual_work_with_the_default_snmpd_conf_of_debian(host: SnmpHost) -> None:
    if not os.access(DEBIAN_SETTINGS, os.R_OK) or "-V systemonly" not in DEBIAN_SETTINGS.read_text():
        pytest.skip(f"{DEBIAN_SETTINGS} is unreadable, or is not Debian's default file")
    settings, global_defs, walk = manual_examples("guides/monitoring.md")
    assert manual_examples("es/monitoring.md") == [settings, global_defs, walk]
    host.start_snmpd(DEBIAN_SETTINGS.read_text() + settings.replace("192.0.2.5", "127.0.0.1"))  # the test's trap receiver
    host.start_daemon("relevo", global_defs + INSTANCE, "--snmp-agent-socket", host.agentx)
    host.wait(lambda: MASTER in instance_states(host), "the trap arrives")
    assert 'STRING: "VI_1"' in host.run(*walk.split()).stdout


def test_number_of_tracked_processes_follows_changes_that_keep_the_quorum(host: SnmpHost) -> None:
    (link := host.directory / f"snmp-{os.getpid()}").symlink_to(program("cat"))
    tracker = f"vrrp_track_process workers {{\nprocess {link.name}\n}}\n"
    host.start_snmpd()
    with subprocess.Popen([link], stdin=subprocess.PIPE):
        with subprocess.Popen([link], stdin=subprocess.PIPE):
            instance = INSTANCE.replace("version 3", "version 3\ntrack_process {\nworkers\n}")
            host.start_daemon("relevo", configuration(tracker, instance))
            host.wait_for(f"{VRRP}.21.1.13.1", "INTEGER: 2")
        host.wait_for(f"{VRRP}.21.1.13.1", "INTEGER: 1")


def test_script_paths_are_the_files_that_run_also_after_a_reload(host: SnmpHost) -> None:
    columns = {
        "script": f"{VRRP}.9.1.10.1",
        "quorum_up": f"{CHECK}.3.1.72.1",
        "quorum_down": f"{CHECK}.3.1.73.1",
        "notify_up": f"{CHECK}.4.1.56.1.1",
        "notify_down": f"{CHECK}.4.1.57.1.1",
    }
    (links := host.directory / "links").mkdir()
    for keyword in columns:
        (target := host.directory / f"{keyword}.sh").write_text("#!/bin/sh\n")
        target.chmod(0o755)
        (links / keyword).symlink_to(target)
    script, *notify = (f'{keyword} "{links}/{keyword} argument"\n' for keyword in columns)
    parts = (
        f"vrrp_script check {{\n{script}}}\n",
        INSTANCE.replace("version 3", "version 3\ntrack_script {\ncheck\n}"),
        too_many_servers(1, 1).replace("NAT\n", "NAT\n" + "".join(notify[:2])).replace("{\n}", "{\n" + "".join(notify[2:]) + "}"),
    )
    settings = f"{SNMP}\ndata_plane memory\nscript_user root\nsnmp_vs_stats_update_interval 0.1"
    host.start_snmpd()
    host.start_daemon("relevo", configuration(*parts, settings=settings))
    for keyword, oid in columns.items():
        host.wait_for(oid, f'STRING: "{host.directory}/{keyword}.sh"')
    host.write(configuration(*parts, settings=f"{settings}\nuse_symlink_paths"))
    host.processes["daemon"].send_signal(signal.SIGHUP)
    for keyword, oid in columns.items():
        host.wait_for(oid, f'STRING: "{links}/{keyword}"')


@pytest.mark.full
def test_subagent_survives_an_absent_and_a_restarted_snmpd(host: SnmpHost) -> None:
    host.start_daemon("relevo", configuration(INSTANCE))
    host.wait(lambda: "Entering MASTER" in host.log(), "the instance becomes master without snmpd")
    shown = " ".join(host.relevo("status").stdout.split())
    assert "SNMP subagent is unavailable" in shown
    assert "start snmpd with 'master agentx'" in shown
    host.start_snmpd()
    host.wait(lambda: instance_states(host) == ["INTEGER: 1", MASTER], "the traps of the start arrive late")
    assert host.get(STATE) == MASTER
    assert not problem(host)
    host.stop("snmpd")
    host.start_snmpd()
    host.wait_for(STATE, MASTER)


def test_set_changes_an_instance_and_a_weight_until_a_reload(host: SnmpHost) -> None:
    priority, effective, preempt, accept = (f"{VRRP}.3.1.{column}.1" for column in (7, 8, 13, 27))
    weight = f"{CHECK}.4.1.7.1.1"
    host.start_snmpd()
    settings = f"{SNMP}\ndata_plane memory\nsnmp_vs_stats_update_interval 0.1"
    host.start_daemon("relevo", configuration(INSTANCE, too_many_servers(1, 1), settings=settings))
    host.wait_for(STATE, MASTER)
    host.wait_for(weight, "INTEGER: 1")
    for *assignment, error in (
        (effective, "i", "5", "notWritable"),
        (priority, "s", "high", "wrongType"),
        (priority, "i", "256", "wrongValue"),
        (weight, "i", "-1", "wrongValue"),
        (f"{priority}9", "i", "5", "noCreation"),
    ):
        assert error in host.client("snmpset", preempt, "i", "2", *assignment).stderr
    assert host.get(preempt) == "INTEGER: 1", "a rejected SET changes none of its variables"
    assert not host.client("snmpset", priority, "i", "200", preempt, "i", "2", accept, "i", "2", weight, "i", "7").returncode
    for oid, value in ((effective, 200), (preempt, 2), (accept, 2), (weight, 7)):
        host.wait_for(oid, f"INTEGER: {value}")
    host.wait(lambda: "10.9.0.100" in shell("nft list ruleset"), "packets to the VIP are dropped")
    host.processes["daemon"].send_signal(signal.SIGHUP)
    host.wait_for(effective, "INTEGER: 100")
    host.wait_for(weight, "INTEGER: 1")


@pytest.mark.full
def test_reloads_start_and_stop_an_unprivileged_worker(host: SnmpHost) -> None:
    host.start_snmpd()
    host.start_daemon("relevo", configuration(INSTANCE, settings=""))
    host.wait(lambda: "Entering MASTER" in host.log(), "the instance becomes master")
    assert worker_pid(host) is None
    host.write(configuration(INSTANCE))
    host.processes["daemon"].send_signal(signal.SIGHUP)
    host.wait_for(STATE, MASTER)

    pid = worker_pid(host)
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    assert int(fields["CapEff"], 16) == 0
    assert "0" not in fields["Uid"].split() or "uid_map" in host.log()  # a user namespace may have only one user
    os.kill(pid, signal.SIGKILL)
    host.wait(lambda: host.log().count("SNMP: connected") == 2, "a new worker connects")
    assert host.get(STATE) == MASTER

    host.write(configuration(INSTANCE, settings=""))
    host.processes["daemon"].send_signal(signal.SIGHUP)
    host.wait(lambda: worker_pid(host) is None, "the worker exits")
    assert host.walk(KEEPALIVED_MIB) == {}


@pytest.mark.parametrize("host", ["tcp:localhost:705"], indirect=True)
def test_command_line_options_enable_every_mib_and_override_the_address(host: SnmpHost) -> None:
    host.start_snmpd()
    text = configuration(INSTANCE, SERVICE, settings="data_plane proxy\nenable_traps\nsnmp_socket /absent")
    with socket.create_server(("127.0.0.1", 8001), backlog=4096):
        host.start_daemon("relevo", text, "--snmp", "--snmp-agent-socket", host.agentx)
        host.wait_for(f"{CHECK}.4.1.6.1.1", "INTEGER: 1")
        host.wait_for(STATE, MASTER)
        assert all(host.walk(subtree, "snmpbulkwalk") for subtree in (RFC2787, RFC6527))
        socket.create_connection(("127.0.0.80", 80)).close()
    host.wait(lambda: any(f"{CHECK}.3.1.23 = INTEGER: 2" in trap for trap in host.traps()), "the quorum trap arrives")
    (server_trap,) = (trap for trap in host.traps() if trap[0] == f"{CHECK}.5.0.1")
    assert {f"{CHECK}.4.1.6 = INTEGER: 2", f"{CHECK}.3.1.21 = Gauge32: 0"} <= set(server_trap)
    host.wait_for(f"{CHECK}.4.1.6.1.1", "INTEGER: 2")
    assert host.get(f"{CHECK}.3.1.38.1") == "Counter64: 1"


@pytest.mark.full
@pytest.mark.parametrize("host", ["udp:127.0.0.1:705"], indirect=True)
def test_traps_are_sent_over_udp(host: SnmpHost) -> None:
    """Only traps are tested: snmpd 5.9 cannot forward queries over UDP to any subagent."""
    host.start_snmpd()
    host.start_daemon("relevo", configuration(INSTANCE))
    host.wait(lambda: instance_states(host) == ["INTEGER: 1", MASTER], "the traps arrive")


@pytest.mark.full
def test_hung_snmpd_is_a_problem_and_its_traps_arrive_later(host: SnmpHost) -> None:
    host.start_snmpd()
    host.start_daemon("relevo", configuration(INSTANCE))
    host.wait(lambda: MASTER in instance_states(host), "the instance becomes master")
    host.processes["snmpd"].send_signal(signal.SIGSTOP)
    shell("ip link set uplink1 down")
    host.wait(lambda: "did not respond within 10 s" in problem(host), "the problem is raised")
    assert status(host)["vrrp"]["instances"][0]["state"] == "FAULT"
    host.processes["snmpd"].send_signal(signal.SIGCONT)
    host.wait(lambda: FAULT in instance_states(host) and not problem(host), "the subagent recovers")


@pytest.mark.full
def test_walk_of_ten_thousand_servers_completes_during_failovers(host: SnmpHost) -> None:
    program("snmpbulkwalk")
    host.start_snmpd()
    host.start_daemon("relevo", configuration(INSTANCE, too_many_servers(40, 250), settings=f"{SNMP}\ndata_plane memory"))
    host.wait_for(f"{CHECK}.4.1.6.40.250", "INTEGER: 1")
    host.wait_for(STATE, MASTER)
    walks: list[subprocess.CompletedProcess[str]] = []
    walker = threading.Thread(target=lambda: walks.append(host.client("snmpbulkwalk", f"{CHECK}.4")))
    walker.start()  # the thread inherits this thread's network namespace
    try:
        for link, state in 3 * (("down", FAULT), ("up", MASTER)):
            shell(f"ip link set uplink1 {link}")
            host.wait(lambda state=state: instance_states(host)[-1] == state, "the trap arrives")
            host.wait_for(STATE, state)
        assert walker.is_alive(), "the walk ended before the failovers"
    finally:
        walker.join()
    assert (walks[0].returncode, walks[0].stdout.count("\n")) == (0, 51 * 10_000), walks[0].stderr
    assert [worker["restarts"] for worker in status(host)["workers"]] == [0, 0, 0]
    assert host.log().count("SNMP: connected") == 1


@pytest.mark.full
@pytest.mark.parametrize("daemon", ["keepalived", "relevo"])
def test_router_id_and_sender_default_to_the_fully_qualified_host_name(host: SnmpHost, daemon: str) -> None:
    (hosts := host.directory / "hosts").write_text(f"127.0.1.1 lb1.example.com {socket.gethostname()}\n")
    host.start_snmpd()
    host.write(f"global_defs {{\nsmtp_server 127.0.0.1\n{SNMP}\n}}\n{INSTANCE}")
    command = f"{keepalived_command_of(daemon)} -nlG -f {host.file} -p {host.directory}/p.pid -r {host.directory}/r.pid"
    host.start("daemon", program("unshare"), "--mount", "sh", "-c", f"mount --bind {hosts} /etc/hosts && exec {command}")
    host.wait_for(STATE, MASTER)
    assert host.get(f"{KEEPALIVED_MIB}.1.2.0") == 'STRING: "lb1.example.com"'
    assert host.get(f"{KEEPALIVED_MIB}.1.3.4.0") == 'STRING: "root@lb1.example.com"'
