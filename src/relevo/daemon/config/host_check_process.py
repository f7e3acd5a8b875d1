"""Runs the host checks of ``relevo check`` for a plan or a reload.

The compiler has the source positions but cannot open files. The *inspector* runs as root and receives only the model:

    compiler ── request (model) ───────▶ reader ──▶ inspector: checks files, scripts, interfaces and addresses
    compiler ◀── response (diagnostics) ─ reader ◀──

The inspector is a separate process because a file system may hang. Its diagnostics are then lost, but the reload continues.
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
    "could not check the files, scripts and interfaces that the configuration references: run relevo check",
    "",
    ("",),
)


class Question(msgspec.Struct, frozen=True):
    """The configuration to check."""

    model: Configuration
    sync_path: Path


class Answer(msgspec.Struct, frozen=True):
    """The diagnostics, and the data plane that the configuration would use on this host."""

    remarks: list[Remark]
    plane: str


def add_findings(compiled: Compiled, places: Places, file: str, ask: Callable[[bytes], bytes]) -> None:
    """Add the warnings that ``check`` reports beyond the compiler's. ``ask`` returns the inspector's response, or no bytes."""
    model = compiled.configuration
    try:
        body = ask(msgspec.msgpack.encode(Question(model, sync_path(model, places))))
    except UnicodeEncodeError:  # the caller rejects the file for this error
        return
    answer: Answer = decoder(Answer)(body) if body else Answer([NOT_KNOWN], model.global_defs.plane)
    for remark in (*answer.remarks, *pitfalls(model, places, answer.plane)):
        if remark.severity is not Severity.NOTE:  # notes also apply to correct files, and would repeat at every reload
            remark.add_to(compiled.findings, places, file)
    compiled.findings.hide_secrets()


def serve(reader: socket.socket) -> None:
    """Respond to the reader's request, if one arrives."""
    from relevo.daemon.config.preflight import Inspection  # imported here because the compiler does not need it

    if body := next_frame(reader, Deframer()):
        question: Question = decoder(Question)(body)
        inspection = Inspection(question.model, question.sync_path)
        inspection.look_for_daemon()
        reader.sendall(msgspec.msgpack.encode(Answer(inspection.remarks, inspection.plane)))
