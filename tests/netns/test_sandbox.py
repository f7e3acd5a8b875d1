"""Sandbox escape attempts fail in every process of a running daemon, and the daemon still becomes master."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.daemon.components import SUPERVISOR_CAPABILITIES
from relevo.host.processes import landlock, seccomp
from relevo.lab.namespaces import mount_private_bpffs
from tests.sandbox_escape_attempts import files_in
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


@pytest.fixture
def directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="r-") as made:
        Path(made).chmod(0o777)
        yield Path(made)


def run_with_attempts(directory: Path, plane: str, expected: set[str], user: int | None = None) -> str:
    """Run the daemon until the ``expected`` processes have made their escape attempts; return its log."""
    (directory / "inside").mkdir(mode=0o777)
    files_in(directory / "inside")
    (directory / "conf").write_text(CONF.format(plane=plane))
    argv = [sys.executable, "-m", "tests.netns.run_with_escape_attempts", "run", "-l", "-f", str(directory / "conf")]
    argv += ["--run-dir", str(directory / "run"), "--state-dir", str(directory / "state")]
    log = directory / "log"
    with subprocess.Popen(["sleep", "100"], user=user) as victim, log.open("w") as file:
        environment = {"INTRUDER_FOLDER": str(directory / "inside"), "INTRUDER_VICTIM": str(victim.pid), "INTRUDER_PLANE": plane}
        environment["PYTHONPATH"] = str(Path(__file__).parents[2])
        with subprocess.Popen(argv, stderr=file, env={**os.environ, **environment}, user=user) as daemon:
            try:
                wait_until(
                    lambda: all(f"INTRUDER in {name} has tried" in log.read_text() for name in expected), 40.0, "all attempts"
                )
                wait_until(lambda: "Entering MASTER STATE" in log.read_text() or user is not None, 20.0, "MASTER state")
                assert victim.poll() is None
                lines = Path(f"/proc/{daemon.pid}/status").read_text().splitlines()
                kept = int(next(line.split()[1] for line in lines if line.startswith("CapPrm")), 16)
                assert kept & ~sum(1 << number for number in SUPERVISOR_CAPABILITIES) == 0
            finally:
                daemon.terminate()
                daemon.wait(20)
                victim.kill()
    return log.read_text()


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
def test_escape_attempts_fail_when_started_as_root(directory: Path, plane: str) -> None:
    expected = {"vrrp", "balancer", "mail", "compiler", *(["proxy"] if plane == "proxy" else [])}
    mount_private_bpffs()
    log = run_with_attempts(directory, plane, expected)
    assert successful_attempts(log) == []
    assert "Traceback" not in log


def test_escape_attempts_fail_when_started_unprivileged(directory: Path) -> None:
    """Without CAP_NET_ADMIN the VRRP process cannot add its VIP, but it still starts."""
    user = USER if os.geteuid() == 0 else None
    if user is not None and not runs_as(user):
        pytest.skip("only root can read this Python installation")
    log = run_with_attempts(directory, "proxy", {"vrrp", "balancer", "mail", "compiler", "proxy"}, user)
    assert successful_attempts(log) == []
    assert "worker processes run as the daemon's user, because it is not root" in log
