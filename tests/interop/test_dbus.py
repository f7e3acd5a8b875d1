"""Relevo on a real system bus: its policy, a bus that is absent, hung or restarted, invalid calls, and reloads."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.system_bus import ACCOUNTS, NAME, RELEVO_KEEPALIVED, ROOT, BusHost, bus_host, instance
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

INSTANCE = instance("V", 51, "10.9.0.51/24")
ENABLED = f"global_defs {{\nenable_dbus\n}}\n{INSTANCE}"
V = "v_0/51/IPv4"
MASTER = 'variant struct { uint32 2 string "Master" }'

UNUSUAL_CALLS = f"""
from jeepney import DBusAddress, HeaderFields, new_method_call
from jeepney.io.blocking import open_dbus_connection

vrrp = DBusAddress("{ROOT}/Vrrp", "{NAME}")
properties = vrrp.with_interface("org.freedesktop.DBus.Properties")
with open_dbus_connection("SYSTEM") as bus:
    for call in (
        new_method_call(vrrp, "ReloadConfig"),  # without an interface
        new_method_call(properties, "Get", "ss", ("x" * 5_000_000, "State")),
        new_method_call(properties, "Set", "ssv", ("a.b", "Name", ("ay", bytes(5_000_000)))),
    ):
        reply = bus.send_and_get_reply(call, timeout=20)
        print(reply.header.fields[HeaderFields.error_name].rpartition(".")[2], len(reply.body[0]) < 1000)
    # A file descriptor index without a file descriptor.
    data = new_method_call(properties, "GetAll", "u", (7,)).serialise(99)
    bus.sock.sendall(data.replace(b"g\\0\\1u\\0", b"g\\0\\1h\\0"))
    print(bus.receive(timeout=20).header.fields[HeaderFields.error_name].rpartition(".")[2])
"""


@pytest.fixture
def host(tmp_path: Path) -> Iterator[BusHost]:
    with bus_host(tmp_path) as host:
        yield host


def status(host: BusHost) -> dict[str, Any]:
    return json.loads(host.run(sys.executable, "-m", "relevo", "status", "-j").stdout or '{"raised_problems": []}')


def worker(host: BusHost) -> dict[str, Any] | None:
    return next((worker for worker in status(host)["workers"] if worker["role"] == "dbus"), None)


def bus_problem(host: BusHost) -> str:
    return "".join(json.dumps(problem) for problem in status(host)["raised_problems"] if problem["kind"] == "dbus_fails")


def wait_for_log(host: BusHost, text: str, count: int = 1) -> None:
    wait_until(lambda: host.read("log").count(text) >= count, 20.0, f"the log contains '{text}'")


def reload(host: BusHost, text: str) -> None:
    host.configure(text)
    host.run(sys.executable, "-m", "relevo", "reload").check_returncode()


def owner_uid(host: BusHost) -> str:
    method = "org.freedesktop.DBus.GetConnectionUnixUser"
    return host.call("/org/freedesktop/DBus", method, f"string:{NAME}", name="org.freedesktop.DBus").removeprefix("uint32 ")


def test_unprivileged_user_can_only_read_and_invalid_calls_get_errors(host: BusHost) -> None:
    host.start_bus()
    host.start_daemon(RELEVO_KEEPALIVED, ENABLED)
    host.wait_for_signal(f"Instance/{V}", "2")
    assert owner_uid(host) == str(ACCOUNTS["relevo-dbus"])
    assert host.state(V, user="visitor") == MASTER
    for method in ("PrintData", "PrintStats", "PrintStatsClear", "ReloadConfig"):
        assert host.call(f"{ROOT}/Vrrp", f"{NAME}.Vrrp.{method}", user="visitor") == "Error AccessDenied"
    assert host.call(f"{ROOT}/Instance/{V}", f"{NAME}.Instance.SendGarp", user="visitor") == "Error AccessDenied"

    result = host.run(sys.executable, "-c", UNUSUAL_CALLS)
    assert result.stdout.splitlines() == ["UnknownMethod True", "InvalidArgs True", "InvalidArgs True", "InvalidArgs"], result
    assert host.signals("Vrrp") == ["VrrpStarted"]

    (host.directory / "keepalived.data").mkdir()  # the dump cannot replace a directory
    assert host.call(f"{ROOT}/Vrrp", f"{NAME}.Vrrp.PrintData") == "Error Failed"


def test_absent_or_restarted_bus_is_a_problem_until_it_is_back(host: BusHost) -> None:
    host.start_daemon(RELEVO_KEEPALIVED, ENABLED)
    wait_for_log(host, "Entering MASTER STATE")
    wait_until(lambda: "No such file or directory" in bus_problem(host), 20.0, "the status shows that the bus is absent")
    bus = host.start_bus()
    wait_until(lambda: host.state(V) == MASTER, 20.0, "the daemon is on the bus")
    assert bus_problem(host) == ""
    bus.kill()
    wait_for_log(host, "the system bus closed the connection")
    host.start_bus()
    wait_until(lambda: host.state(V) == MASTER, 20.0, "the daemon is on the new bus")
    assert worker(host)["restarts"] == 0


def test_reloads_start_and_stop_the_service(tmp_path: Path) -> None:
    with bus_host(tmp_path, has_accounts=False) as host:
        host.start_bus()
        daemon = host.start_daemon(RELEVO_KEEPALIVED, INSTANCE)
        wait_for_log(host, "Entering MASTER STATE")
        reload(host, ENABLED)
        host.wait_for_signal(f"Instance/{V}", "2")
        assert owner_uid(host) == "0", "without its account, the process connects as root"
        host.configure(INSTANCE)
        daemon.send_signal(signal.SIGHUP)
        host.wait_for_signal("Vrrp", "VrrpStopped")
        wait_until(lambda: worker(host) is None, 20.0, "the process has ended")
        assert host.state(V) == "Error ServiceUnknown"
        assert host.signals(f"Instance/{V}") == ["2"]


@pytest.mark.full
def test_other_service_name_needs_a_policy_and_its_problem_ends_with_the_service(host: BusHost) -> None:
    bus = host.start_bus()
    renamed = ENABLED.replace("enable_dbus", "enable_dbus\ndbus_service_name org.example.Blue")
    host.start_daemon(RELEVO_KEEPALIVED, f"instance blue-1\n{renamed}")
    wait_until(lambda: "user relevo-dbus cannot own the name" in bus_problem(host), 20.0, "the status shows the rejection")
    (host.directory / "policies/blue.conf").write_text(host.read("policies/relevo.conf").replace(NAME, "org.example.Blue"))
    bus.send_signal(signal.SIGHUP)
    host.wait_for_signal(f"blue_1/Instance/{V}", "2")
    reload(host, f"instance blue-1\n{renamed}".replace("Blue", "Green"))
    wait_until(lambda: "Green" in bus_problem(host), 20.0, "the status shows the rejection of the new name")
    reload(host, f"instance blue-1\n{renamed}".replace("Blue", "Red"))
    wait_until(lambda: "Red" in bus_problem(host), 20.0, "the status shows the rejection of the third name")
    assert "Green" not in bus_problem(host)
    reload(host, f"instance blue-1\n{INSTANCE}")
    wait_until(lambda: bus_problem(host) == "", 20.0, "the problem has ended with the service")


@pytest.mark.full
def test_hung_bus_delays_neither_vrrp_nor_the_stop(host: BusHost) -> None:
    bus = host.start_bus()
    daemon = host.start_daemon(RELEVO_KEEPALIVED, ENABLED)
    host.wait_for_signal(f"Instance/{V}", "2")
    try:
        bus.send_signal(signal.SIGSTOP)
        host.run("ip", "link", "set", "v1", "down")
        wait_for_log(host, "Entering FAULT STATE")
        host.run("ip", "link", "set", "v1", "up")
        wait_for_log(host, "Entering MASTER STATE", count=2)
        wait_until(lambda: "did not reply" in bus_problem(host), 30.0, "the status shows that the bus is hung")
        bus.send_signal(signal.SIGCONT)
        wait_until(lambda: host.signals("Vrrp") == ["VrrpStarted"] * 2, 20.0, "the daemon has connected again")
        assert (host.state(V), bus_problem(host)) == (MASTER, "")
        bus.send_signal(signal.SIGSTOP)
        daemon.terminate()
        assert daemon.wait(20) == 0
        assert "was killed" not in host.read("log")
    finally:
        bus.send_signal(signal.SIGCONT)


@pytest.mark.full
def test_replacement_process_signals_the_states_and_a_last_instance_its_removal(host: BusHost) -> None:
    host.start_bus()
    host.start_daemon(RELEVO_KEEPALIVED, ENABLED)
    host.wait_for_signal(f"Instance/{V}", "2")
    os.kill(worker(host)["pid"], signal.SIGKILL)
    wait_until(lambda: host.signals(f"Instance/{V}")[-2:] == ["2", "2"], 20.0, "the new process has signalled the state")
    reload(host, "global_defs {\nenable_dbus\n}\n")
    host.wait_for_signal("Vrrp", "VrrpStopped")
    assert host.signals(f"Instance/{V}")[-1] == "3"


@pytest.mark.full
def test_instances_without_an_interface_use_the_configured_name_and_may_conflict(host: BusHost) -> None:
    def unbound(name: str, number: int, device: str) -> str:
        unicast = f"unicast_src_ip 10.9.0.1\nunicast_peer {{\n10.9.0.{number}\n}}"
        return instance(name, 7, f"10.9.0.{100 + number}/24 dev {device}", unicast).replace("interface v-0\n", "")

    host.start_bus()
    settings = "global_defs {\nenable_dbus\ndbus_no_interface_name un-bound\n}\n"
    host.start_daemon(RELEVO_KEEPALIVED, settings + unbound("A", 2, "v-0") + unbound("B", 3, "v1"))
    host.wait_for_signal("Instance/un_bound/7/IPv4", "2")
    reasons = {problem["subject"]: problem["reason"] for problem in status(host)["raised_problems"]}
    assert reasons["D-Bus object of B"] == f"its path {ROOT}/Instance/un_bound/7/IPv4 already belongs to A"
