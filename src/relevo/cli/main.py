"""The ``relevo`` program: from the words of a command line to an exit status.

Monitoring calls it every few seconds, and ``relevo status`` spends more time on its imports than on its work. So each command
imports what it alone needs; ``tests/unit/cli/test_imports.py`` names the modules that a frequent one must not load.
"""

from __future__ import annotations

import gc
import os
import sys

TYPE_CHECKING = False  # typing is slow to import, and until ``main`` runs a signal ends a daemon that starts
if TYPE_CHECKING:
    from typing import NoReturn


def main() -> None:
    """Run the command. An error prints a sentence and a hint, never a traceback."""
    if sys.argv[1:2] == ["run"]:
        _fork_for_daemon(sys.argv[2:])
    gc.disable()  # a command ends before it has garbage worth looking for; the lab, which lasts, enables it
    from relevo.cli.commands import run
    from relevo.cli.output import echo, use_any_encoding
    from relevo.errors import RelevoError

    use_any_encoding()
    words = [_as_in_files(word) for word in sys.argv[1:]]
    try:
        run(words)
    except KeyboardInterrupt:
        echo(err=True)  # the terminal has written ^C
        sys.exit(130)
    except BrokenPipeError:  # the reader has ended, as `head` does
        os._exit(1)  # after sys.exit, Python tries to write the rest once more, complains, and ends with 120
    except RelevoError as error:
        echo(f"relevo: {error}", err=True)
        if error.hint:
            echo(f"  hint: {error.hint}", err=True)
        sys.exit(1)
    except OSError as error:
        if error.filename is not None:  # of a file, not of the output: a fault of the command, which should have expected it
            raise
        echo(f"relevo: cannot write the output: {error.strerror}", err=True)
        sys.exit(1)
    except SystemExit as end:
        if isinstance(end.code, int):
            _leave(end.code)
        raise  # a text for Python to print


def _fork_for_daemon(words: list[str]) -> None:
    """Fork for ``relevo run``, and return in the child, which reads the command line.

    The parent becomes the daemon, and keeps in memory whatever it has imported. So this comes before any other import.
    """
    from relevo.host.processes import early_signals

    early_signals.remember()
    _take_run_folder(words)
    from relevo.daemon.launch import split

    split("relevo")


def _take_run_folder(words: list[str]) -> None:
    """Claim the daemon's folder at once. Its start takes seconds, and meanwhile other commands then wait instead of failing."""
    from relevo.errors import HostError
    from relevo.host.files.run_dir import runtime_directory, take

    if "--help" in words or "-h" in words:
        return
    run_dir = None
    for word, following in zip(words, [*words[1:], None], strict=False):
        if word == "--run-dir" or word.startswith("--run-dir="):
            run_dir = word.partition("=")[2] if "=" in word else following
    try:
        take(runtime_directory(run_dir))
    except (HostError, OSError):
        pass  # ``cli.run`` says what is wrong with it


def _as_in_files(word: str) -> str:
    """Return a word of the command line that is no UTF-8 as names in files are read. A path stays as the system has it."""
    # Python has such bytes as halves of surrogates: those are not printable, and a request in JSON cannot have them.
    if word.isprintable() or os.path.exists(word):
        return word
    from relevo.non_utf8 import text_of

    return text_of(os.fsencode(word))


def _leave(status: int) -> NoReturn:
    """End the process without freeing its memory object by object: a quarter of the time of checking 10 000 servers."""
    try:
        for stream in (sys.stdout, sys.stderr):
            if stream is not None:  # closed by the caller
                stream.flush()
    except OSError:
        sys.exit(status)  # Python says what is wrong with the output
    os._exit(status)
