"""Loading a configuration in child processes: the result, and the limits of the compiler process."""

from __future__ import annotations

import ast
import asyncio
import ctypes
import os
import resource
import socket
import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from relevo import config
from relevo.config import Compiled
from relevo.daemon.config import compiler_process, load_protocol, reader_process
from relevo.daemon.config.compile_file import compile_file
from relevo.daemon.config.reader_process import load_in_child
from relevo.daemon.config.validate_candidate import load_async
from relevo.daemon.options import Options
from relevo.errors import ConfigurationError
from tests.support.waiting import wait_until

EXAMPLE = Path(__file__).parents[3] / "corpus" / "two-node-nat-master.conf"  # a file with warnings
SOURCE = Path(__file__).parents[4] / "src" / "relevo"


def read(file: Path, *, strict: bool = False) -> load_protocol.LoadResult:
    return load_in_child(str(file), None, strict=strict)


def in_the_compiler(monkeypatch: pytest.MonkeyPatch, act: Any) -> None:
    """Run ``act`` in the compiler process instead of compiling. Its return value becomes the error of the load."""

    def compile_text(*arguments: Any, **named: Any) -> Compiled:
        raise ConfigurationError(str(act()))

    monkeypatch.setattr(config, "compile_text", compile_text)


def test_result_equals_in_process_compilation() -> None:
    found, compiled = read(EXAMPLE), compile_file(str(EXAMPLE))
    assert found.configuration == compiled.configuration
    assert found.diagnostics == tuple(f"{f.position}: {f.severity.value}: {f.message}" for f in compiled.diagnostics.in_order())
    assert (found.error, found.blocking, found.status) == ("", "", 5)
    assert "3 |        [email protected]" in found.rendered[0]


def test_strict_is_passed_on() -> None:
    assert "(--strict)" in read(EXAMPLE, strict=True).blocking


def test_includes_are_relative_to_the_including_file(tmp_path: Path) -> None:
    (tmp_path / "d").mkdir()
    (tmp_path / "main.conf").write_text("include d/*.conf\ninclude nowhere.conf\n")
    (tmp_path / "d" / "a.conf").write_text("global_defs {\n  router_id first\n}\ninclude b.txt\n")
    (tmp_path / "d" / "b.txt").write_text("vrrp_sync_group {\n")
    found = read(tmp_path / "main.conf")
    assert found.configuration.global_defs.router_id == "first"
    assert any("b.txt" in each for each in found.diagnostics)
    assert any("nowhere.conf" in each for each in found.diagnostics)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can open them")
def test_reader_opens_root_only_files(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    (tmp_path / "main.conf").write_text("include secret.conf\n")
    (tmp_path / "secret.conf").write_text("global_defs {\n  router_id secret\n}\n")
    (tmp_path / "secret.conf").chmod(0o600)
    assert read(tmp_path / "main.conf").configuration.global_defs.router_id == "secret"


@pytest.mark.parametrize(("name", "message"), [("nowhere", "cannot read"), ("", "directory"), ("pipe", "is not a regular file")])
def test_unreadable_file_is_an_error(tmp_path: Path, name: str, message: str) -> None:
    os.mkfifo(tmp_path / "pipe")
    assert message in read(tmp_path / name).error


def test_non_utf8_file_names_are_accepted(tmp_path: Path) -> None:
    (tmp_path / "main.conf").write_text("include ?.conf\n")
    Path(os.fsdecode(os.fsencode(tmp_path) + b"/\xff.conf")).write_text("nonsense\n")
    found = read(tmp_path / "main.conf")
    assert found.error == ""
    assert any(r"\udcff.conf" in finding and "nonsense" in finding for finding in found.diagnostics)


def test_compiler_cannot_open_files(monkeypatch: pytest.MonkeyPatch) -> None:
    in_the_compiler(monkeypatch, lambda: os.open("/etc/passwd", os.O_RDONLY))
    assert "PermissionError" in read(EXAMPLE).error or "exited with status 1" in read(EXAMPLE).error


def test_compiler_preloads_exactly_its_lazy_imports() -> None:
    """A module that is imported inside the sandbox fails, and only for configurations that need it."""
    late = set()
    for file in (*SOURCE.glob("config/**/*.py"), *SOURCE.glob("model/*.py")):
        functions = (
            node for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        )
        for node in (inner for function in functions for inner in ast.walk(function)):
            if isinstance(node, ast.Import | ast.ImportFrom):
                late |= {node.module} if isinstance(node, ast.ImportFrom) else {each.name for each in node.names}
    assert late | {"random"} == {*compiler_process.COMPILER.modules}  # the host environment imports random


def test_compiler_crash_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    in_the_compiler(monkeypatch, lambda: ctypes.string_at(0))
    assert "was killed by signal 11" in read(EXAMPLE).error


def test_compiler_memory_exhaustion_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compiler_process, "MAX_MEMORY", resource.getpagesize() * (1 << 16))
    in_the_compiler(monkeypatch, lambda: len(b"x" * (1 << 40)))
    assert "exited with status 1" in read(EXAMPLE).error


def test_load_times_out_and_the_reader_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader_process, "LOAD_TIMEOUT_S", 0.5)
    started = []
    begin = reader_process.fork_reader

    def note(*arguments: Any, **named: Any) -> tuple[int, socket.socket]:
        pid, sock = begin(*arguments, **named)
        started.append(pid)
        return pid, sock

    monkeypatch.setattr(reader_process, "fork_reader", note)
    in_the_compiler(monkeypatch, lambda: time.sleep(3600))
    assert read(EXAMPLE) is reader_process.TIMED_OUT
    assert started
    wait_until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in started), 5, "the end of the reader")


def test_fork_failure_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """The reload is then rejected, and systemd is notified that it has ended."""

    error = BlockingIOError(11, "Resource temporarily unavailable")
    monkeypatch.setattr(reader_process, "fork_connected", Mock(side_effect=error))
    options = Options(str(EXAMPLE), Path(), Path())
    for found in (read(EXAMPLE), asyncio.run(load_async(str(EXAMPLE), options))):
        assert found.error == "cannot start the configuration reader process: Resource temporarily unavailable"


def test_invalid_compiler_result_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compiler_process, "encode", lambda value: b"\xc1")
    assert "protocol error" in read(EXAMPLE).error or "sent an invalid result" in read(EXAMPLE).error
