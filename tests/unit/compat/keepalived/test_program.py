"""``relevo-keepalived`` up to the start of the daemon: output, exit statuses and start parameters."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import asdict

from relevo.compat.keepalived import command
from relevo.compat.keepalived import command as places
from relevo.compat.keepalived.command import pid_files_of, run_directory
from relevo.compat.keepalived.options import parse_arguments
from relevo.daemon.launch import Start
from relevo.daemon.options import Scope
from relevo.host.files import run_dir
from relevo.model.process import PlaneAtStop, Processes

SERVICE = "virtual_server 127.0.9.1 80 {\nprotocol TCP\nreal_server 127.0.0.1 80 {\nTCP_CHECK {\n}\n}\n}\n"


class Result(NamedTuple):
    status: object
    out: str
    err: str
    start: Start | None


Keepalived = Callable[..., Result]


@pytest.fixture
def keepalived(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Iterator[Keepalived]:
    """Run a command line on a file with a service plus extra text, with /run and /var/lib redirected to ``tmp_path``."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(places, "PID_DIRECTORY", str(tmp_path))
    monkeypatch.setattr(run_dir, "_runtime_path", lambda given: Path(given or "run"))
    monkeypatch.setattr(places, "state_directory", lambda given, _: run_dir.private_directory(Path(given or "state")))
    monkeypatch.delenv("RELEVO_RUN_DIR", raising=False)
    monkeypatch.delenv("RELEVO_STATE_DIR", raising=False)

    def run(words: str, text: str = "") -> Result:
        forked: list[str] = []
        started: list[Start] = []
        monkeypatch.setattr(command, "fork_parser", forked.append)
        monkeypatch.setattr(command, "send_to_daemon", started.append)
        monkeypatch.setattr(sys, "argv", ["keepalived", "-f", "k.conf", *words.split()])
        Path("k.conf").write_text(SERVICE + text)
        with pytest.raises(SystemExit) as end:
            command.main()
        assert forked or not started, "the process must fork before it starts the daemon"
        return Result(end.value.code, *capfd.readouterr(), started[0] if started else None)

    umask = os.umask(0o022)
    yield run
    os.umask(umask)


@pytest.mark.parametrize(
    ("words", "text", "status", "out", "err"),
    [
        ("-v", "", 0, "", "Keepalived v2."),
        ("-h", "", 0, "", "Usage: keepalived"),
        ("--signum=RELOAD", "", 0, f"{signal.SIGHUP:d}\n", ""),
        ("--signum=stop", "", 1, "", "Unknown sigfunc stop"),
        ("-T", "", 1, "", "relevo digest"),
        ("-Z", "", 1, "", "Unknown option -Z"),
        ("-t", "", 0, "", ""),
        ("-t one two", "", 0, "Unexpected argument(s): one two \n", ""),
        ("-t -X", "", 0, "", "option 'X' has no effect in Relevo"),
        ("-t", "nonsense 5\n", 5, "", "unknown keyword 'nonsense'"),
        ("-t -i lb1", "@lb1 nonsense 5\n", 5, "", "nonsense"),
        ("-t -i lb2", "@lb1 nonsense 5\n", 0, "", ""),
        ("-t", "include later.conf\n", 0, "", "later.conf"),
        ("-t -e", "include later.conf\n", 6, "", "later.conf"),
        ("-e", "include later.conf\n", 6, "", "later.conf"),
        ("", "global_defs { include_check }\ninclude later.conf\n", 6, "", "later.conf"),
        ("-t --ignore-sigint", "", 0, "", ""),
        ("-t -L -O", "", 0, "", "option 'L' has no effect in Relevo"),
        ("-t -f missing", "", 4, "", "missing"),
        ("-tno/folder", "", 1, "", "Unable to open config-test log file no/folder 2 - "),
        ("-f missing", "", 6, "", "missing"),
        ("-t -S local7", "", 0, "", ""),
        ("-t -S local8", "", 0, "", "Invalid log facility 'local8'"),
        ("-u 9z", "", 1, "", "Invalid umask '9z'"),
    ],
)
def test_output_and_status_of_options_that_start_no_daemon(
    keepalived: Keepalived, words: str, text: str, status: int, out: str, err: str
) -> None:
    result = keepalived(words, text)
    assert (result.status, result.out, result.start) == (status, out, None)
    assert err in result.err if err else not result.err


def test_config_test_appends_to_log_file_and_rejects_symlink(keepalived: Keepalived) -> None:
    for _ in range(2):
        assert keepalived("--config-test=log", "nonsense 5\n") == (5, "", "", None)
    Path("link").symlink_to("log")
    assert keepalived("-tlink", "nonsense 5\n").status == 1
    assert Path("log").read_text().count("unknown keyword 'nonsense'") == 2


@pytest.mark.parametrize(
    ("words", "differences"),
    [
        ("-n -l -P -u 027", {"background": False, "echo": True, "scope": Scope.VRRP, "umask": 0o027}),
        ("-m -G -C -u 0x17", {"core_dumps": True, "console": True, "scope": Scope.SERVICES, "umask": 0o027}),
        ("-M -I -u 535", {"core_dumps": True, "at_stop": PlaneAtStop.KEEP, "umask": 0o027}),
        ("-R -i lb1 -S local3", {"respawn": False, "config_id": "lb1", "facility": "local3"}),
    ],
)
def test_options_reach_the_daemon(keepalived: Keepalived, words: str, differences: dict[str, object]) -> None:
    starts: list[Any] = [keepalived(line).start for line in ("", words)]
    defaults, requested = ({**asdict(start), **asdict(start.options), "options": None} for start in starts)
    assert {name: value for name, value in requested.items() if value != defaults[name]} == differences


def test_daemon_starts_despite_warning_and_dump_hides_secrets(keepalived: Keepalived, tmp_path: Path) -> None:
    instance = "vrrp_instance V {\ninterface lo\nvirtual_router_id 1\nauthentication {\nauth_type PASS\nauth_pass sesame\n}\n}\n"
    result = keepalived("-d", f"nonsense 5\n{instance}")
    assert result.start is not None
    assert (result.start.options.file, result.start.options.in_place_of_keepalived) == (str(tmp_path / "k.conf"), True)
    assert ("unknown keyword" in result.err, '"virtual_router_id": 1' in result.err, "sesame" in result.err) == (
        True,
        True,
        False,
    )


def test_own_pid_file_or_namespace_gets_separate_directories(
    keepalived: Keepalived, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def directories_of(words: str) -> tuple[str, str]:
        start = keepalived(words).start
        assert start is not None
        return str(start.options.runtime.relative_to(tmp_path)), str(start.options.state.relative_to(tmp_path))

    assert directories_of("") == directories_of("-p keepalived.pid") == ("run", "state")
    assert directories_of("-s blue") == ("run-blue", "state/blue")
    assert directories_of("-p a/router.pid") == directories_of("-p a/router.pid") != directories_of("-p b/router.pid")
    assert directories_of("-p /proc/none/main")[0].startswith("run-main-"), "an unwritable PID file does not prevent the start"
    (tmp_path / "state/orders.json").touch()
    assert directories_of("-s blue") == ("run", "state"), "state left by an older release belongs to this daemon"
    monkeypatch.setenv("RELEVO_STATE_DIR", "named")
    assert directories_of("-s blue") == ("run", "named")


@pytest.mark.parametrize(("name", "runs"), [("/usr/sbin/keepalived", True), ("cat", False)])
def test_pid_file_blocks_start_only_if_its_process_is_a_daemon(keepalived: Keepalived, name: str, runs: bool) -> None:
    with subprocess.Popen([name], executable="cat", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None and process.stdout is not None
        os.write(process.stdin.fileno(), b".")
        process.stdout.read(1)  # now it has its command line
        Path("keepalived.pid").write_text(f"{process.pid}\n")
        result = keepalived("")
    assert (result.status, result.err) == ((1, f"daemon is already running with PID {process.pid}\n") if runs else (None, ""))


@pytest.mark.parametrize(
    ("options", "processes", "main", "director"),
    [
        ([], {}, "/run/keepalived.pid", "/run/vrrp.pid"),
        ([], {"use_pid_dir": True}, "/run/keepalived/keepalived.pid", "/run/keepalived/vrrp.pid"),
        ([], {"instance": "foo"}, "/run/keepalived/keepalived_foo.pid", "/run/keepalived/vrrp_foo.pid"),
        ([], {"net_namespace": "blue"}, "/run/keepalived/blue/keepalived.pid", "/run/keepalived/blue/vrrp.pid"),
        (["-s", "red"], {"net_namespace": "blue"}, "/run/keepalived/red/keepalived.pid", "/run/keepalived/red/vrrp.pid"),
        (["-p", "/tmp/p"], {"instance": "foo"}, "/tmp/p", "/run/keepalived/vrrp_foo.pid"),
    ],
)
def test_pid_file_paths_match_keepalived(options: list[str], processes: dict[str, Any], main: str, director: str) -> None:
    files = pid_files_of(parse_arguments(options), Processes(**processes))
    assert (str(files["main"]), str(files["vrrp"])) == (main, director)


def test_named_instance_has_its_own_run_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RELEVO_RUN_DIR", raising=False)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert run_directory(Processes(instance="foo")) == "/run/relevo-foo"
    assert run_directory(Processes()) is None
    monkeypatch.setenv("RELEVO_RUN_DIR", "/there")
    assert run_directory(Processes(instance="foo")) == "/there"
