"""Plans and reloads include the host warnings of ``relevo check``, which never block them."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from relevo.daemon.config import load_protocol, reader_process
from relevo.daemon.config.validate_candidate import load_async
from relevo.daemon.host_checks.check_host import HostChecks
from relevo.daemon.options import Options
from tests.unit.in_process_daemon import RunningDaemon

STRICT_ON_MISSING_INTERFACE = """\
global_defs {
    vrrp_strict
}
vrrp_instance V {
    interface nonesuch0
    virtual_router_id 1
    priority 100
    virtual_ipaddress {
        192.0.2.1
    }
}
"""


def read_strictly(directory: Path) -> load_protocol.LoadResult:
    (directory / "file").write_text(STRICT_ON_MISSING_INTERFACE)
    return asyncio.run(load_async(str(directory / "file"), Options("-", directory, directory, strict=True)))


def test_world_readable_token_is_reported_by_plan_and_reload(running: RunningDaemon) -> None:
    token = running.directory / "token"
    token.write_text("a token that is long enough")
    token.chmod(0o600)
    web = f"web {{\nsocket {running.directory}/web.sock\nread_token {token}\n}}\n"
    assert running.reload(web + running.file.read_text()).findings == []
    token.chmod(0o644)
    for command in ("plan", "reload"):
        ran = running.relevo(command)
        assert (ran.status, f"{running.file}:3:" in ran.err, "cannot use read_token" in ran.err) == (0, True, True)


def test_pitfalls_and_host_warnings_have_positions_and_pass_strict(tmp_path: Path) -> None:
    read = read_strictly(tmp_path)
    strict_warning, missing = read.diagnostics
    assert ("file:2:" in strict_warning, "vrrp_strict drops every packet" in strict_warning) == (True, True)
    assert ("file:5:" in missing, "nonesuch0" in missing) == (True, True)
    assert (read.error, read.blocking, read.status, read.ignored_errors) == ("", "", 0, "")
    assert reader_process.load_in_child(str(tmp_path / "file"), None, strict=True).diagnostics == (strict_warning,)


@pytest.mark.parametrize("fault", [lambda _: time.sleep(3600), lambda _: os._exit(1)], ids=["hangs", "dies"])
def test_failed_host_check_process_loses_only_its_diagnostics(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: Callable[[HostChecks], None]
) -> None:
    monkeypatch.setattr(HostChecks, "run_in_daemon", fault)
    monkeypatch.setattr(reader_process, "HOST_CHECK_TIMEOUT_S", 0.1)
    read = read_strictly(tmp_path)
    assert (read.error, read.blocking, len(read.configuration.vrrp_instances)) == ("", "", 1)
    assert ["could not check" in finding for finding in read.diagnostics] == [True, False]
