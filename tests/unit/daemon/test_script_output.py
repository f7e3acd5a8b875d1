"""The output of scripts, which may contain secrets, appears only in the log and in ``relevo explain``."""

from __future__ import annotations

import os
import pwd
import socket
from pathlib import Path

from relevo.api import schema
from tests.conftest import free_ports
from tests.processes import write_script
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, VIRTUAL, RunningDaemon, instance


def test_output_of_failing_scripts_is_only_in_the_log_and_in_explain(tmp_path: Path) -> None:
    failing = write_script(tmp_path / "failing", 'echo "password=secret-$1" >&2; exit 1')
    listing = write_script(tmp_path / "listing", "echo password=secret-discover")
    [port] = free_ports(1, socket.SOCK_DGRAM)
    text = f"""
        global_defs {{
            data_plane memory
            script_user {pwd.getpwuid(os.geteuid()).pw_name}
            startup_script "{failing} startup"
            notification_email {{
                operator@example.org
            }}
            smtp_server 127.0.0.1 {free_ports(1)[0]}
            smtp_alert
        }}
        vrrp_script chk {{
            script "{failing} tracker"
            weight -10
        }}
        {instance(port, f'notify_master "{failing} notify"{chr(10)}track_script {{ chk }}')}
        virtual_server {VIRTUAL} 80 {{
            protocol TCP
            delay_loop 0.05
            discover command "{listing}"
            real_server {FIRST} 80 {{
                MISC_CHECK {{
                    misc_path "{failing} check"
                }}
            }}
        }}
    """
    with RunningDaemon(tmp_path / "daemon", text) as daemon:
        wait_until(
            lambda: all(f"password=secret-{use}" in daemon.log() for use in ("startup", "notify", "check", "tracker")),
            30,
            "the log lines",
        )
        failures = ("line 1: invalid server", "startup_script", "notify_failed", "script failed: exited with status 1")
        snapshot = daemon.wait_for(lambda snapshot: all(failure in repr(snapshot) for failure in failures))
        (router,) = snapshot.vrrp.instances
        assert f"chk: the last run of {failing} failed (exited with status 1)" in daemon.relevo("status").out
        assert "Last output of chk: password=secret-tracker" in daemon.relevo("explain", router.name).out
        # The web API, the dashboard, SNMP and the cluster commands show the snapshot and the events.
        shown = repr(snapshot) + daemon.relevo("events", "--json").out + daemon.request(schema.Record()).content
    stored = b"".join(file.read_bytes() for file in (tmp_path / "daemon/state").rglob("*") if file.is_file())
    assert "secret-" not in shown
    assert b"operator@example.org" in stored, "the emails are queued"
    assert b"secret-" not in stored
