"""Sandbox escape attempts fail in every process of a running daemon, and the daemon still becomes master."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from relevo.daemon.components import SUPERVISOR_CAPABILITIES
from relevo.host.processes import landlock, seccomp
from tests.sandbox_escape_attempts import files_in
from tests.support.site import Node
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        landlock.version() < landlock.SCOPES_SINCE or not seccomp.available(), reason="needs Landlock with scopes, and libseccomp"
    ),
]

USER = 65533
CONF = """
global_defs {{
    data_plane {plane}
    notification_email {{
        admin@example.com
    }}
    smtp_server 127.0.0.1 9
}}
vrrp_instance VI_1 {{
    interface lo
    vrrp_transport udp 3118
    unicast_src_ip 127.0.6.61
    unicast_peer {{
        127.0.6.62
    }}
    smtp_alert
    version 3
    advert_int 0.05
    virtual_router_id 9
    virtual_ipaddress {{
        127.0.6.69
    }}
}}
virtual_server 127.0.6.69 8099 {{
    delay_loop 1
    protocol TCP
    real_server 127.0.0.1 3119 {{
        TCP_CHECK {{
            connect_timeout 1
        }}
    }}
}}
"""


def run_with_attempts(node: Node, plane: str, expected: set[str], user: int | None = None) -> str:
    """Run the daemon until the ``expected`` processes have made their escape attempts; return its log."""
    node.directory.chmod(0o777)
    (inside := node.directory / "inside").mkdir(mode=0o777)
    files_in(inside)
    victim = node.host.start(["sleep", "100"], user=user)
    environment = {"INTRUDER_FOLDER": str(inside), "INTRUDER_VICTIM": str(victim.pid), "INTRUDER_PLANE": plane}
    environment["PYTHONPATH"] = str(Path(__file__).parents[2])
    node.program = (sys.executable, "-m", "tests.netns.run_with_escape_attempts")
    node.start_with(CONF.format(plane=plane), env=os.environ | environment, user=user)
    wait_until(lambda: all(f"INTRUDER in {name} has tried" in node.log() for name in expected), 40.0, node.log)
    if user is None:
        node.wait_for_log("Entering MASTER STATE", 20.0)
    assert victim.poll() is None
    lines = Path(f"/proc/{node.process.pid}/status").read_text().splitlines()
    kept = int(next(line.split()[1] for line in lines if line.startswith("CapPrm")), 16)
    assert kept & ~sum(1 << number for number in SUPERVISOR_CAPABILITIES) == 0
    node.stop(20)
    return node.log()


def runs_as(user: int) -> bool:
    try:
        return (
            subprocess.run([sys.executable, "-c", "import relevo"], user=user, check=False, capture_output=True).returncode == 0
        )
    except PermissionError:
        return False


def successful_attempts(log: str) -> list[str]:
    return [line for line in log.splitlines() if "INTRUDER" in line and "has tried" not in line]


@pytest.mark.namespaces
@pytest.mark.usefixtures("lone_host")
@pytest.mark.parametrize("plane", ["proxy", "ebpf"])
def test_escape_attempts_fail_when_started_as_root(node: Node, plane: str) -> None:
    expected = {"vrrp", "balancer", "mail", "compiler", *(["proxy"] if plane == "proxy" else [])}
    log = run_with_attempts(node, plane, expected)
    assert successful_attempts(log) == []
    assert "Traceback" not in log


def test_escape_attempts_fail_when_started_unprivileged(node: Node) -> None:
    """Without CAP_NET_ADMIN the VRRP process cannot add its VIP, but it still starts."""
    user = USER if os.geteuid() == 0 else None
    if user is not None and not runs_as(user):
        pytest.skip("only root can read this Python installation")
    log = run_with_attempts(node, "proxy", {"vrrp", "balancer", "mail", "compiler", "proxy"}, user)
    assert successful_attempts(log) == []
    assert "because it is not root" in log
