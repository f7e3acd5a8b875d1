"""Compares ``relevo-keepalived`` with keepalived: exit statuses, messages, and the daemon's life cycle."""

from __future__ import annotations

import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.conftest import program
from tests.interop.system_bus import RELEVO_KEEPALIVED
from tests.processes import alive
from tests.support.waiting import wait_until

VALID = """\
virtual_server 127.0.9.1 80 {
  protocol TCP
  lb_algo rr
  lb_kind NAT
  real_server 127.0.0.1 80 {
    TCP_CHECK {
    }
  }
}
"""
INVALID = VALID.replace("TCP_CHECK", "nonsense 5\n    TCP_CHECK")


def run(argv: tuple[str, ...], *options: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run((*argv, *options), capture_output=True, text=True, timeout=60, check=False)


@pytest.fixture(scope="module")
def keepalived() -> tuple[str, ...]:
    return (program("keepalived"),)


@pytest.mark.parametrize("name", ["STOP", "RELOAD", "DATA", "STATS", "NOPE", "stop"])
@pytest.mark.e2e
def test_signum_matches_keepalived(keepalived: tuple[str, ...], name: str) -> None:
    theirs, ours = run(keepalived, f"--signum={name}"), run(RELEVO_KEEPALIVED, f"--signum={name}")
    assert (ours.returncode, ours.stdout, ours.stderr) == (theirs.returncode, theirs.stdout, theirs.stderr)


@pytest.mark.parametrize("options", [("-Z",), ("-nZ",), ("--nope",), ("-f",), ("--use-file=",), ("-i",), ("--log-detail", "-k")])
@pytest.mark.e2e
def test_invalid_option_error_matches_keepalived(keepalived: tuple[str, ...], options: tuple[str, ...]) -> None:
    theirs, ours = run(keepalived, *options), run(RELEVO_KEEPALIVED, *options)
    assert (ours.returncode, ours.stderr.splitlines()[:1]) == (theirs.returncode, theirs.stderr.splitlines()[:1])


@pytest.mark.parametrize("option", ["-v", "--version", "-h", "--help"])
@pytest.mark.e2e
def test_version_and_help_go_to_standard_error_with_status_0(keepalived: tuple[str, ...], option: str) -> None:
    theirs, ours = run(keepalived, option), run(RELEVO_KEEPALIVED, option)
    assert (theirs.returncode, theirs.stdout) == (ours.returncode, ours.stdout) == (0, "")
    if "v" in option:
        assert theirs.stderr.split()[:1] == ours.stderr.split()[:1] == ["Keepalived"]
        assert ours.stderr.split()[1].startswith("v2.")


@pytest.mark.parametrize(
    ("text", "status"),
    [
        (VALID, 0),
        (INVALID, 5),
        ("", 0),
        (f"{VALID}include /no/such.conf\n", 0),
        ("global_defs {\n}\ninclude /no/such/*.conf\n", 0),
        (f"linkbeat_use_polling\nglobal_defs {{\nmax_auto_priority\nmin_auto_priority_delay 1000\n}}\n{VALID}", 0),
    ],
    ids=["valid", "invalid", "empty", "missing include", "include matches nothing", "keywords that Relevo lacks"],
)
@pytest.mark.parametrize("option", ["-t", "--config-test"])
@pytest.mark.e2e
def test_config_test_exit_status_matches_keepalived(
    keepalived: tuple[str, ...], tmp_path: Path, text: str, status: int, option: str
) -> None:
    file = tmp_path / "k.conf"
    file.write_text(text)
    theirs, ours = run(keepalived, option, "-f", str(file)), run(RELEVO_KEEPALIVED, option, "-f", str(file))
    assert (ours.returncode, theirs.returncode) == (status, status), ours.stderr + theirs.stderr


# -- as a daemon --------------------------------------------------------------------------------------------------------


CONF = """
vrrp_instance V {
    interface lo
    virtual_router_id 77
    vrrp_transport udp 31777
    unicast_src_ip 127.0.77.1
    unicast_peer {
        127.0.77.2
    }
    virtual_ipaddress {
        127.0.77.9
    }
}
virtual_server 127.0.77.9 18077 {
    protocol TCP
    real_server 127.0.77.3 80 {
    }
}
global_defs {
    data_plane proxy
}
"""


@pytest.fixture
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("RELEVO_RUN_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("RELEVO_STATE_DIR", str(tmp_path / "state"))
    (tmp_path / "k.conf").write_text(CONF)
    return tmp_path


def files(place: Path) -> tuple[str, ...]:
    return ("-f", str(place / "k.conf"), "-p", str(place / "main"), "-r", str(place / "vrrp"), "-c", str(place / "check"))


def test_daemonises_writes_pid_files_reloads_and_stops(place: Path) -> None:
    started = run(RELEVO_KEEPALIVED, *files(place))
    assert started.returncode == 0
    wait_until(lambda: all((place / name).exists() for name in ("main", "vrrp", "check")), 30)
    pids = [int((place / name).read_text()) for name in ("main", "vrrp", "check")]
    try:
        assert all(map(alive, pids))
        assert "Umask:\t0077" in Path(f"/proc/{pids[0]}/status").read_text()  # scripts inherit it
        again = run(RELEVO_KEEPALIVED, "-n", *files(place))
        assert again.returncode == 1
        assert again.stderr.endswith(f" PID {pids[0]}\n")
        os.kill(pids[0], signal.SIGHUP)
    finally:
        os.kill(pids[0], signal.SIGTERM)
    wait_until(lambda: not any(map(alive, pids)), 30)
    assert not any((place / name).exists() for name in ("main", "vrrp", "check"))


def test_daemons_with_different_pid_files_run_side_by_side(place: Path) -> None:
    """OpenStack starts one for each router."""
    pids = []
    try:
        for name in ("one", "two"):
            pid_files = ("-p", str(place / name), "-r", str(place / f"{name}-vrrp"))
            assert run(RELEVO_KEEPALIVED, "-P", "-f", str(place / "k.conf"), *pid_files).returncode == 0
            pids.append(int((place / name).read_text()))
        assert all(map(alive, pids))
        assert len(list(place.glob("run*/control.sock"))) == 2
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGTERM)
    wait_until(lambda: not any(map(alive, pids)), 30)


@pytest.mark.parametrize(("option", "missing"), [("-P", "check"), ("--check", "vrrp")])
def test_vrrp_and_check_options_start_only_one_worker(place: Path, option: str, missing: str) -> None:
    assert run(RELEVO_KEEPALIVED, option, *files(place)).returncode == 0
    present = ({"vrrp", "check"} - {missing}).pop()
    wait_until((place / present).exists, 30)
    os.kill(int((place / "main").read_text()), signal.SIGTERM)
    assert not (place / missing).exists()
    wait_until(lambda: not (place / "main").exists(), 30)


def test_dont_respawn_stops_daemon_when_worker_dies(place: Path) -> None:
    assert run(RELEVO_KEEPALIVED, "-P", "-R", *files(place)).returncode == 0
    wait_until((place / "vrrp").exists, 30)
    main = int((place / "main").read_text())
    os.kill(int((place / "vrrp").read_text()), signal.SIGKILL)
    wait_until(lambda: not alive(main), 30)
