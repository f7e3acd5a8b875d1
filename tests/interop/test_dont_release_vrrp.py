"""With ``--dont-release-vrrp``, both daemons leave a master's VIPs, routes and VMAC interfaces in place when they stop."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.conftest import shell
from tests.interop import either_daemon
from tests.interop.either_daemon import VIP, configuration, has_vip, keepalived_command_of, local_node
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.slow, pytest.mark.usefixtures("host")]
host = either_daemon.host

STATIC, ROUTE = "10.5.0.1/24", "10.6.0.0/16"


@pytest.mark.parametrize("daemon", ["relevo", pytest.param("keepalived", marks=pytest.mark.full)])
@pytest.mark.parametrize("interface", ["vrrp.41", pytest.param("eth0", marks=pytest.mark.full)])
def test_stop_keeps_the_vip_removes_static_addresses_and_runs_notify_stop(tmp_path: Path, daemon: str, interface: str) -> None:
    instance = f'notify_stop "/usr/bin/touch {tmp_path}/stopped"\nvirtual_routes {{\n{ROUTE} dev eth0\n}}\n'
    text = configuration("script_user root", instance + ("" if interface == "eth0" else "use_vmac"))
    (file := tmp_path / "keepalived.conf").write_text(f"{text}\nstatic_ipaddress {{\n{STATIC} dev eth0\n}}\n")
    environment = os.environ | {"RELEVO_RUN_DIR": f"{tmp_path}/run", "RELEVO_STATE_DIR": f"{tmp_path}/state"}
    with local_node(tmp_path) as node:
        pid_files = ("-p", tmp_path / "p", "-r", tmp_path / "r")
        node.start_program([keepalived_command_of(daemon), "-nlGPV", "-f", file, *pid_files], env=environment)
        wait_until(lambda: has_vip() and ROUTE in shell("ip route"), 60, "the node is master")
        assert STATIC in shell("ip address")
    assert node.process.returncode == 0
    wait_until((tmp_path / "stopped").exists, 60, "notify_stop has run")
    assert VIP in shell(f"ip address show dev {interface} up")
    assert ROUTE in shell("ip route")
    assert STATIC not in shell("ip address")
