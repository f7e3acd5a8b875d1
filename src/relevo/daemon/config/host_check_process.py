"""The findings of ``relevo check`` about this machine, for a plan or a reload.

The compiler knows the places of the words and may open nothing; the *inspector* is root's, and gets the model alone:

    compiler ── Question(model) ──▶ reader ──▶ inspector, which looks at files, scripts, interfaces and addresses
    compiler ◀── Answer(remarks) ── reader ◀──

It is a process of its own, because a file system may hang: that costs its findings, and not the reload.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final

import msgspec

from relevo.config import Compiled, Places, Severity
from relevo.config.tools.lint import pitfalls
from relevo.config.tools.model_diagnostics import Remark
from relevo.daemon.config.load_protocol import next_frame
from relevo.daemon.config.references import Path, sync_path
from relevo.model import Configuration
from relevo.wire.framing import Deframer, decoder

NOT_KNOWN: Final = Remark(
    Severity.WARNING,
    "whether the files, scripts and interfaces that it names can be used is not known: run relevo check",
    "",
    ("",),
)


class Question(msgspec.Struct, frozen=True):
    """What is to be looked at."""

    model: Configuration
    sync_path: Path


class Answer(msgspec.Struct, frozen=True):
    """What is wrong, and the data plane that the file gets here."""

    remarks: list[Remark]
    plane: str


def add_findings(compiled: Compiled, places: Places, file: str, ask: Callable[[bytes], bytes]) -> None:
    """Add what ``check`` warns of beyond the compiler. ``ask`` returns the inspector's answer, empty if there is none."""
    model = compiled.configuration
    try:
        body = ask(msgspec.msgpack.encode(Question(model, sync_path(model, places))))
    except UnicodeEncodeError:  # the file is refused for that
        return
    answer: Answer = decoder(Answer)(body) if body else Answer([NOT_KNOWN], model.global_defs.plane)
    for remark in (*answer.remarks, *pitfalls(model, places, answer.plane)):
        if remark.severity is not Severity.NOTE:  # notes are true of a file that is as it should be, at every reload
            remark.add_to(compiled.findings, places, file)
    compiled.findings.hide_secrets()


def serve(reader: socket.socket) -> None:
    """Answer the reader's question, if one comes."""
    from relevo.daemon.config.preflight import Inspection  # the compiler does without it

    if body := next_frame(reader, Deframer()):
        question: Question = decoder(Question)(body)
        inspection = Inspection(question.model, question.sync_path)
        inspection.look_for_daemon()
        reader.sendall(msgspec.msgpack.encode(Answer(inspection.remarks, inspection.plane)))
