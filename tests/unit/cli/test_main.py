"""How any command ends: with a status that scripts know, and a sentence in place of a traceback."""

from __future__ import annotations

import errno
import sys
from collections.abc import Callable

import msgspec
import pytest

from relevo import __version__
from relevo.cli import commands
from relevo.cli.output import echo, json_of
from relevo.errors import HostError
from tests.unit.in_process_daemon import relevo


def called(monkeypatch: pytest.MonkeyPatch, command: Callable[..., object], *words: str) -> tuple[int, str, str]:
    monkeypatch.setattr(commands, "run", lambda given: command(*given))
    return relevo(*words)


@pytest.mark.parametrize(
    ("error", "status", "said"),
    [
        (HostError("no way"), 1, "relevo: no way\n"),
        (HostError("no way", hint="go round"), 1, "relevo: no way\n  hint: go round\n"),
        (KeyboardInterrupt(), 130, "\n"),
        (BrokenPipeError(), 1, ""),
        (OSError(errno.ENOSPC, "No space left"), 1, "relevo: cannot write the output: No space left\n"),
        (SystemExit(3), 3, ""),
    ],
)
def test_what_ends_a_command(monkeypatch: pytest.MonkeyPatch, error: BaseException, status: int, said: str) -> None:
    def command() -> None:
        raise error

    assert called(monkeypatch, command) == (status, "", said)


def test_what_was_printed_last_is_not_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    assert called(monkeypatch, lambda: sys.exit(sys.stdout.write("end"))) == (3, "end", "")


@pytest.mark.parametrize(
    ("word", "status", "said"),
    [
        ("--version", 0, __version__),
        ("--help", 0, "Run the daemon."),
        ("statsu", 2, "Did you mean status?"),
        ("--nonsense", 2, "No such option"),
    ],
)
def test_words_that_are_no_command(word: str, status: int, said: str) -> None:
    ran = relevo(word)
    assert (ran.status, said in (ran.err if status else ran.out)) == (status, True), ran


def test_text_steers_no_terminal_and_colours_reach_no_pipe(monkeypatch: pytest.MonkeyPatch) -> None:
    def command() -> None:
        echo("\x1b[31mred\x1b[0m \x1b]0;title", styled=True)
        echo("\x1b[31m", nl=False, err=True)
        echo(b"[]", nl=False)

    _, out, err = called(monkeypatch, command)
    assert (out[:4], out[-9:], "\x1b" in out + err, err[-4:]) == ("red ", ";title\n[]", False, "[31m")


def test_a_terminal_without_utf_8_gets_other_characters(monkeypatch: pytest.MonkeyPatch) -> None:
    def command() -> None:
        sys.stdout.reconfigure(encoding="ascii", errors=sys.stdout.errors)
        echo("1 → 2 … año")

    assert called(monkeypatch, command).out == "1 -> 2 ... a\\xf1o\n"


def test_a_word_that_is_no_utf_8_is_the_same_name_in_a_request_and_in_an_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    word = b"a\xf1o".decode(errors="surrogateescape")
    asked = called(monkeypatch, lambda given: echo(msgspec.json.encode({given: [given, 1]})), word).out
    assert asked.encode() == json_of({word: (word, 1)}) + b"\n"
