"""``reload_check_config``, ``include_check`` and ``config_save_dir`` in a running daemon."""

from __future__ import annotations

import os
import pwd
from pathlib import Path

import pytest

from relevo.daemon.config.reader_process import load_in_child
from tests.unit.in_process_daemon import FIRST, SECOND, RunningDaemon, relevo, service

PORT = 8041
USER = pwd.getpwuid(os.geteuid()).pw_name
DEPRECATED = "lvs_id old"
"""A line with a warning."""


def text(keywords: str, body: str = service(PORT, FIRST, check="")) -> str:
    return f"global_defs {{\ndata_plane memory\nenable_script_security\nscript_user {USER}\n{keywords}\n}}\n{body}"


def reload(daemon: RunningDaemon, new_text: str | None = None) -> str:
    """Reload, and return the error."""
    if new_text is not None:
        daemon.file.write_text(new_text)
    result = daemon.relevo("reload")
    return result.err if result.status else ""


def real_servers(daemon: RunningDaemon) -> list[str]:
    snapshot = daemon.wait_for(lambda snapshot: snapshot.balancer.services)
    return [server.address for server in snapshot.balancer.services[0].servers]


def test_reload_check_config_rejects_errors_and_new_warnings_and_logs_them(tmp_path: Path) -> None:
    log = tmp_path / "check.log"
    keywords = f"reload_check_config {log}\n{DEPRECATED}"
    second = service(PORT, SECOND, check="")
    rejected = {
        "unknown keyword 'real_servre'": text(keywords, second.replace("lb_algo", "real_servre")),
        "/no/such/script": text(keywords, service(PORT, SECOND, check="notify_up /no/such/script")),
        "enable_script_security": text(keywords, service(PORT, SECOND, check="notify_up /bin/true")).replace("enable_s", "#"),
        "unknown keyword 'nonsense'": text("nonsense", second),  # the running configuration has the keyword
    }
    with RunningDaemon(tmp_path / "daemon", text(keywords)) as daemon:
        assert real_servers(daemon) == [FIRST]
        for cause, new_text in rejected.items():
            error = reload(daemon, new_text)
            assert (cause in error, "(reload_check_config)" in error, real_servers(daemon)) == (True, True, [FIRST]), error
            assert cause in log.read_text().splitlines()[-1]
        assert "(reload_check_config)" in daemon.relevo("plan").out + daemon.relevo("plan").err
        # Neither the warning of the running configuration nor an optional include is a reason.
        assert (reload(daemon, text(keywords, f"{second}include absent/*.conf\n")), real_servers(daemon)) == ("", [SECOND])
        assert "rejected" not in log.read_text()


def test_unwritable_check_log_and_save_directory_are_reported_and_do_not_prevent_a_reload(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path / "target")
    keywords = f"reload_check_config {tmp_path}/link\nconfig_save_dir {tmp_path}/no/parent"
    with RunningDaemon(tmp_path / "daemon", text(keywords)) as daemon:
        real_servers(daemon)
        assert reload(daemon) == ""
        assert "cannot write reload_check_config" in daemon.log()
        assert f"cannot write {tmp_path}/no/parent/" in daemon.relevo("status").out
    assert not (tmp_path / "target").exists()


def test_missing_or_half_written_include_is_rejected_at_a_reload(tmp_path: Path) -> None:
    servers = tmp_path / "servers.conf"
    complete = f"real_server {FIRST} {PORT} {{\nweight 2\n}}\n"
    servers.write_text(complete)
    with RunningDaemon(tmp_path, text("include_check", service(PORT).replace("lb_algo rr", "include servers.conf"))) as daemon:
        assert real_servers(daemon) == [FIRST]
        servers.unlink()
        assert f"no file matches '{servers}'" in reload(daemon)
        servers.write_text(complete[:-2])
        assert f"{servers}:1:1: block 'real_server' is never closed: the file may still be being written" in reload(daemon)
        assert real_servers(daemon) == [FIRST]


def test_missing_include_prevents_the_start_only_with_include_check(tmp_path: Path) -> None:
    file = tmp_path / "keepalived.conf"
    file.write_text(text("include_check") + "include absent.conf\n")
    result = relevo("run", "-f", file, "--run-dir", tmp_path / "run", "--state-dir", tmp_path / "state")
    assert (result.status, f"no file matches '{tmp_path}/absent.conf'" in result.err.splitlines()[-1]) == (4, True)
    file.write_text(text("") + "include absent.conf\n")
    assert not load_in_child(str(file), None, strict=False).blocking
    assert load_in_child(str(file), None, strict=False, includes_required=True).include_failed


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("", ": note: the included file is empty"),
        ("real_server 10.0.0.1 80 {\nwei", ":1:1: error: block 'real_server' is never closed"),
    ],
)
def test_half_written_include_is_named_at_the_start(tmp_path: Path, content: str, message: str) -> None:
    (tmp_path / "servers.conf").write_text(content)
    (tmp_path / "main.conf").write_text(text("", service(PORT, FIRST).replace("lb_algo rr", "include servers.conf")))
    loaded = load_in_child(str(tmp_path / "main.conf"), None, strict=False)
    assert any(line.startswith(f"{tmp_path}/servers.conf{message}") for line in loaded.rendered), loaded.rendered


def test_config_save_dir_receives_each_expanded_configuration(tmp_path: Path) -> None:
    saved, part = tmp_path / "saved", tmp_path / "service.conf"
    part.write_text(service(PORT, "$SERVER", check=""))
    with RunningDaemon(tmp_path, text(f"config_save_dir {saved}", f"$SERVER={FIRST}\ninclude service.conf\n")) as daemon:
        real_servers(daemon)
        assert reload(daemon, daemon.file.read_text().replace(FIRST, SECOND)) == ""
    assert sorted(os.listdir(saved)) == [f"keepalived.conf.{daemon.pid}.{number}" for number in (0, 1)]
    for number, address in enumerate((FIRST, SECOND)):
        copy = saved / f"keepalived.conf.{daemon.pid}.{number}"
        assert (f"real_server {address} {PORT} {{\n" in copy.read_text(), copy.stat().st_mode & 0o777) == (True, 0o600)


def test_routing_table_names_are_read_from_the_configured_directories(tmp_path: Path) -> None:
    files = {"usr/rt_tables": "7 vendor\n8 both\n", "etc/rt_tables": "9 both\n", "etc/rt_tables.d/site.conf": "10 site\n"}
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(content)
    routes = "".join(f"10.1.0.0/16 dev lo table {name}\n" for name in ("vendor", "both", "site"))
    keywords = f"iproute_usr_dir {tmp_path}/usr\niproute_etc_dir {tmp_path}/etc"
    (tmp_path / "main.conf").write_text(text(keywords) + f"static_routes {{\n{routes}}}\n")
    loaded = load_in_child(str(tmp_path / "main.conf"), None, strict=True)
    assert ([route.table for route in loaded.configuration.static.routes], loaded.diagnostics) == ([7, 9, 10], ())
