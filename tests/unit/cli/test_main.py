"""Every command ends with a documented exit status, and with a message instead of a traceback."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable

import msgspec
import pytest

from relevo import __version__
from relevo.cli import commands, main
from relevo.cli.output import echo, json_of
from relevo.errors import HostError
from tests.unit.in_process_daemon import relevo


def run_main(monkeypatch: pytest.MonkeyPatch, command: Callable[..., object], *words: str) -> tuple[int, str, str]:
    monkeypatch.setattr(commands, "run", lambda given: command(*given))
    return relevo(*words)


@pytest.mark.parametrize(
    ("error", "status", "message"),
    [
        (HostError("no way"), 1, "relevo: no way\n"),
        (HostError("no way", hint="go round"), 1, "relevo: no way\n  hint: go round\n"),
        (KeyboardInterrupt(), 130, "\n"),
        (BrokenPipeError(), 1, ""),
        (OSError(errno.ENOSPC, "No space left"), 1, "relevo: cannot write the output: No space left\n"),
        (SystemExit(3), 3, ""),
    ],
)
def test_exception_maps_to_an_exit_status_and_a_message(
    monkeypatch: pytest.MonkeyPatch, error: BaseException, status: int, message: str
) -> None:
    def command() -> None:
        raise error

    assert run_main(monkeypatch, command) == (status, "", message)


def test_output_is_flushed_on_exit(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_main(monkeypatch, lambda: sys.exit(sys.stdout.write("end"))) == (3, "end", "")


@pytest.mark.parametrize(
    ("word", "status", "message"),
    [
        ("--version", 0, __version__),
        ("--help", 0, "Run the daemon in the foreground."),
        ("statsu", 2, "Did you mean status?"),
        ("--nonsense", 2, "No such option"),
    ],
)
def test_global_options_and_unknown_commands(word: str, status: int, message: str) -> None:
    ran = relevo(word)
    assert (ran.status, message in (ran.err if status else ran.out)) == (status, True), ran


def test_control_characters_are_escaped_and_colours_are_not_piped(monkeypatch: pytest.MonkeyPatch) -> None:
    def command() -> None:
        echo("\x1b[31mred\x1b[0m \x1b]0;title", styled=True)
        echo("\x1b[31m", nl=False, err=True)
        echo(b"[]", nl=False)

    _, out, err = run_main(monkeypatch, command)
    assert (out[:4], out[-9:], "\x1b" in out + err, err[-4:]) == ("red ", ";title\n[]", False, "[31m")


def test_non_utf8_terminal_gets_ascii_replacements(monkeypatch: pytest.MonkeyPatch) -> None:
    def command() -> None:
        sys.stdout.reconfigure(encoding="ascii", errors=sys.stdout.errors)
        echo("1 → 2 … año")

    assert run_main(monkeypatch, command).out == "1 -> 2 ... a\\xf1o\n"


def test_non_utf8_argument_is_encoded_the_same_in_requests_and_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    word = b"a\xf1o".decode(errors="surrogateescape")
    requested = run_main(monkeypatch, lambda given: echo(msgspec.json.encode({given: [given, 1]})), word).out
    assert requested.encode() == json_of({word: (word, 1)}) + b"\n"


@pytest.mark.parametrize("closed", ["stdout", "stderr"])
def test_closed_output_does_not_change_the_exit_status(closed: str, monkeypatch: pytest.MonkeyPatch) -> None:
    ended: list[int] = []
    monkeypatch.setattr(os, "_exit", ended.append)
    monkeypatch.setattr(sys, closed, None)
    main._exit_fast(3)
    assert ended == [3]
