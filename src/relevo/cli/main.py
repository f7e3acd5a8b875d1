"""The entry point of the ``relevo`` command.

Monitoring systems run it every few seconds, and ``relevo status`` spends more time on imports than on its work. Each command
therefore imports only what it needs; ``tests/unit/cli/test_imports.py`` lists the modules that frequent commands must not load.
"""

from __future__ import annotations

import gc
import os
import sys

TYPE_CHECKING = False  # typing is slow to import, and a signal kills a starting daemon until ``main`` runs
if TYPE_CHECKING:
    from typing import NoReturn


def main() -> None:
    """Run the command. Errors are printed as a message and a hint, never as a traceback."""
    gc.disable()  # commands are too short-lived to need it; the daemon and the lab enable it again
    if sys.argv[1:2] == ["run"]:
        _fork_for_daemon(sys.argv[2:])
    from relevo.cli.commands import run
    from relevo.cli.output import echo, echo_error, install_encoding_fallback
    from relevo.errors import RelevoError

    install_encoding_fallback()
    words = [_decode_argument(word) for word in sys.argv[1:]]
    try:
        run(words)
    except KeyboardInterrupt:
        echo(err=True)  # the terminal has echoed ^C
        sys.exit(130)
    except BrokenPipeError:  # the reader, such as `head`, has exited
        os._exit(1)  # after sys.exit, Python would flush again, print an error and exit with 120
    except RelevoError as error:
        echo_error(error)
        sys.exit(1)
    except OSError as error:
        if error.filename is not None:  # a file error, not an output error: the command should have handled it
            raise
        echo(f"relevo: cannot write the output: {error.strerror}", err=True)
        sys.exit(1)
    except SystemExit as end:
        if isinstance(end.code, int):
            _exit_fast(end.code)
        raise  # Python prints the message
    _exit_fast(0)


def _fork_for_daemon(words: list[str]) -> None:
    """Fork for ``relevo run``, and return in the child, which parses the command line.

    The parent becomes the daemon and keeps every imported module in memory, so this must precede all other imports.
    """
    from relevo.host.processes import early_signals

    early_signals.defer()
    _lock_run_directory(words)
    from relevo.daemon.launch import fork_parser

    fork_parser("relevo")


def _lock_run_directory(words: list[str]) -> None:
    """Lock the run directory immediately, so that other commands wait instead of failing during the seconds of start-up."""
    from relevo.errors import HostError
    from relevo.host.files.run_dir import lock_directory, runtime_directory

    if "--help" in words or "-h" in words:
        return
    run_dir = None
    for word, following in zip(words, [*words[1:], None], strict=False):
        if word == "--run-dir" or word.startswith("--run-dir="):
            run_dir = word.partition("=")[2] if "=" in word else following
    try:
        lock_directory(runtime_directory(run_dir))
    except (HostError, OSError):
        pass  # ``cli.run`` reports the error


def _decode_argument(word: str) -> str:
    """Decode an argument that is not valid UTF-8 in the same way as names in files. Existing paths are left unchanged."""
    # Python represents such bytes as lone surrogates, which are neither printable nor valid in a JSON request.
    if word.isprintable() or os.path.exists(word):
        return word
    from relevo.non_utf8 import decode_lossless

    return decode_lossless(os.fsencode(word))


def _exit_fast(status: int) -> NoReturn:
    """Exit without freeing objects one by one, which would take a quarter of the time of checking 10,000 servers."""
    try:
        for stream in (sys.stdout, sys.stderr):
            if stream is not None:  # closed by the caller
                stream.flush()
    except OSError:
        sys.exit(status)  # Python reports the output error
    os._exit(status)
