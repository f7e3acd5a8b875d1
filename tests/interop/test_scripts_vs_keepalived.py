"""Scripts get the same arguments and environment from keepalived and Relevo. Each script records what it receives.

Both daemons are started with the same command line. keepalived runs the scripts of virtual servers only on a kernel with IPVS, so
``tests/uml`` runs that test under one.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conftest import program
from tests.interop.either_daemon import keepalived_command_of
from tests.interop.keepalived_checks import skip_without_ipvs
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.slow, pytest.mark.usefixtures("lone_host")]

RECORDER = """#!/bin/sh
trap "" TERM # keepalived sends SIGTERM to its scripts when it exits
streams=$(readlink /proc/$$/fd/0 /proc/$$/fd/1 /proc/$$/fd/2 | cut -d: -f1)
{
    echo "arguments=$(printf '<%s>' "$@")"
    echo "user=$(id -u)"; echo "group=$(id -g)"; echo "groups=$(id -G)"
    echo "directory=$(pwd -P)"
    printf 'input=%s\\noutput=%s\\nerrors=%s\\n' $streams
    echo "nice, real-time priority, policy=$(cut -d' ' -f19,40,41 /proc/$$/stat)"
    echo "oom_score_adj=$(cat /proc/$$/oom_score_adj)"
    sed -En 's/^(Umask|SigIgn|CapEff|NoNewPrivs|Seccomp|Cpus_allowed):\\s*/\\1=/p' /proc/$$/status
    tr '\\0' '\\n' </proc/$$/environ | sed 's/^/$/'
} >"${0%/*}/$$"
mv "${0%/*}/$$" "${0%/*}/records/$1${4:+-$4}"
"""
VRRP = """
global_defs {
    script_user daemon
    vrrp_priority -5
    umask 0177
    startup_script "RECORD startup" root
    shutdown_script "RECORD shutdown" root
    vrrp_notify_fifo DIRECTORY/fifo
    vrrp_notify_fifo_script "RECORD fifo"
}
vrrp_script default {
    script "RECORD track-default 'a b' *"
    interval 600
}
vrrp_script root {
    script "RECORD track-root"
    interval 600
    user root
}
vrrp_script group {
    script "RECORD track-group"
    interval 600
    user nobody daemon
}
vrrp_sync_group G {
    group {
        A
        B
    }
    notify "RECORD group"
    notify_master "RECORD group-master" root
}
vrrp_instance A {
    interface eth0
    virtual_router_id 1
    version 3
    advert_int 0.1
    priority 150
    virtual_ipaddress {
        192.0.2.101
    }
    track_script {
        default
        root
        group
    }
    notify "RECORD instance" nobody
    notify_master "RECORD master"
    notify_backup "RECORD backup" root daemon
    notify_stop "RECORD stop"
}
vrrp_instance B {
    interface eth0
    virtual_router_id 2
    version 3
    advert_int 0.1
    virtual_ipaddress {
        192.0.2.102
    }
}
"""
SERVICES = """
global_defs {
    script_user daemon
    checker_priority -5
    umask 0177
}
virtual_server 192.0.2.101 80 {
    protocol TCP
    delay_loop 600
    alpha
    quorum_up "RECORD quorum-up 'a b'"
    real_server 192.0.2.11 80 {
        notify_up "RECORD up" nobody
        MISC_CHECK {
            misc_path "RECORD misc-default 'a b'"
            warmup 0
        }
        MISC_CHECK {
            misc_path "RECORD misc-user"
            user nobody daemon
            warmup 0
        }
    }
}
virtual_server 192.0.2.102 80 {
    protocol TCP
    quorum_down "RECORD quorum-down" root
    real_server 192.0.2.12 80 {
        notify_down "RECORD down"
        MISC_CHECK {
            misc_path /bin/false
            warmup 0
        }
    }
}
"""
DIFFERENCES = {
    ("errors", "/dev/null", "pipe"),  # Relevo reports the last line of stderr when a script fails
    ("$LC_CTYPE", None, "C.UTF-8"),  # Python sets it if the environment has no locale (PEP 538)
}
"""Known differences as (label, keepalived's value, Relevo's value). docs/reference/keepalived-differences.md lists both."""
CHECK_OUTPUT = ("output", "/dev/null", "pipe")
"""Relevo also reads the standard output of a MISC_CHECK and of a vrrp_script, where monitoring plugins print their result."""

Records = dict[str, dict[str, str]]


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory that all script users can access."""
    if Path("/proc/self/uid_map").read_text().split()[2] == "1":
        pytest.skip("this user namespace has only one user")
    subprocess.run([program("ip"), "address", "add", "192.0.2.1/24", "dev", "eth0"], check=True)
    with tempfile.TemporaryDirectory() as name:
        os.chmod(name, 0o1777)
        yield Path(name)


def records_of(daemon: str, text: str, at_start: str, at_stop: str, directory: Path) -> Records:
    """Run a daemon until the ``at_start`` scripts have run, then stop it; return the record of each script."""
    recorder, records = directory / "record", directory / "records"
    recorder.write_text(RECORDER)
    recorder.chmod(0o755)
    records.mkdir()
    records.chmod(0o777)
    (directory / "conf").write_text(text.replace("RECORD", str(recorder)).replace("DIRECTORY", str(directory)))
    pid_files = ("-p", directory / "pid", "-r", directory / "vrrp", "-c", directory / "checkers")
    command = ["env", "--default-signal", keepalived_command_of(daemon), "-n", "-l", "-f", "conf", *pid_files]
    directories = {"RELEVO_RUN_DIR": f"{directory}/run", "RELEVO_STATE_DIR": f"{directory}/state"}
    environment = {"PATH": os.environ["PATH"], "HOME": "/root", "SITE": "a b", **directories}
    with subprocess.Popen(command, cwd=directory, env=environment, stdin=subprocess.PIPE) as process:
        try:
            wait_until(lambda: {*at_start.split()} <= set(os.listdir(records)), 60, f"{daemon} has run {at_start}")
        finally:
            process.terminate()
    wait_until(lambda: {*at_stop.split()} <= set(os.listdir(records)), 30, f"{daemon} has run {at_stop}")
    got = {path.name: dict(line.split("=", 1) for line in path.read_text().splitlines()) for path in records.iterdir()}
    shutil.rmtree(records)
    return got


def compare(text: str, at_start: str, at_stop: str, directory: Path, *further_differences: tuple[str, str, str]) -> Records:
    """Assert that scripts get the same from both programs, and return keepalived's records."""
    theirs = records_of("keepalived", text, at_start, at_stop, directory)
    ours = records_of("relevo", text, at_start, at_stop, directory)
    assert ours.keys() == theirs.keys()
    differences = {
        (label, theirs[script].get(label), ours[script].get(label)): script
        for script in theirs
        for label in theirs[script] | ours[script]
        if theirs[script].get(label) != ours[script].get(label)
    }
    assert differences.keys() == {*DIFFERENCES, *further_differences}, differences
    return theirs


def test_vrrp_and_daemon_scripts_get_the_same_environment_as_in_keepalived(directory: Path) -> None:
    at_start = "fifo backup instance-BACKUP group-BACKUP master instance-MASTER group-MASTER group-master"
    records = compare(VRRP, at_start, "stop instance-STOP group-STOP shutdown", directory, CHECK_OUTPUT)
    assert records["instance-MASTER"]["arguments"] == "<instance><INSTANCE><A><MASTER><150>"


def test_virtual_server_scripts_get_the_same_environment_as_in_keepalived(directory: Path) -> None:
    skip_without_ipvs()
    records = compare(SERVICES, "up quorum-up down quorum-down", "", directory, CHECK_OUTPUT)
    assert records["misc-default"]["arguments"] == "<misc-default><a b>"
