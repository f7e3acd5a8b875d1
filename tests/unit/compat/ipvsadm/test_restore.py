"""``ipvsadm -R``: file encodings, line endings and batching."""

from __future__ import annotations

import codecs
import io
import os
import threading
from collections.abc import Sequence
from typing import Any, cast

import pytest

from relevo.compat.ipvsadm.daemon_table import BATCH, Change
from relevo.compat.ipvsadm.options import REFUSED
from relevo.compat.ipvsadm.program import Program
from relevo.wire.netlink.ipvs_netlink import Command
from tests.support.waiting import wait_until

SAVED = "-A -t 192.0.2.1:80 -s rr\n-a -t 192.0.2.1:80 -r 10.0.0.1:80 -m -w 1\n"
ENCODINGS = {
    "plain": SAVED.encode(),
    "with BOM": codecs.BOM_UTF8 + SAVED.encode(),
    "Windows": SAVED.replace("\n", "\r\n").encode(),
    "old Mac": SAVED.replace("\n", "\r").encode(),
}


class RecordingTable:
    """A fake table that records the changes."""

    def __init__(self) -> None:
        self.changes_made: list[tuple[Command, str]] = []
        self.batches: list[int] = []

    def change(self, changes: Sequence[Change]) -> list[int]:
        self.batches.append(len(changes))
        for command, service, server in changes:
            of_service = f"{service.identity.address}:{service.identity.port} {service.scheduler}"
            self.changes_made.append((command, f"{server.address}:{server.port}" if server else of_service))
        return [0] * len(changes)

    def flush(self) -> None:
        self.batches.append(0)


def restore(data: bytes) -> tuple[int, RecordingTable, str]:
    table, errors = RecordingTable(), io.StringIO()
    stdin = io.TextIOWrapper(io.BytesIO(data), "ascii")
    return Program(lambda: cast(Any, table), stdin, io.StringIO(), errors).run(["-R"]), table, errors.getvalue()


@pytest.mark.parametrize("data", ENCODINGS.values(), ids=ENCODINGS)
def test_restore_accepts_a_byte_order_mark_and_any_line_ending(data: bytes) -> None:
    status, table, errors = restore(data)
    assert (status, errors) == (0, "")
    assert table.changes_made == [(Command.NEW_SERVICE, "192.0.2.1:80 rr"), (Command.NEW_DEST, "10.0.0.1:80")]


def test_undecodable_input_is_rejected_with_the_cause() -> None:
    status, table, errors = restore(codecs.BOM_UTF16_LE + b"-")
    assert (status, table.changes_made) == (REFUSED, [])
    assert errors == "cannot read the saved table: the file is not in UTF-8: save it as UTF-8\n"


def test_changes_are_batched_until_another_command_or_a_syntax_error() -> None:
    status, table, errors = restore(f"{SAVED * (BATCH // 2 + 1)}-C\n\n{SAVED}--nonsense\n{SAVED}".encode())
    assert table.batches == [BATCH, 2, 0, 2]
    assert status
    assert "ipvsadm -h" in errors


def test_lines_are_applied_while_the_input_pipe_stays_open() -> None:
    table, (ours, theirs) = RecordingTable(), os.pipe()
    with open(ours) as stdin:
        program = Program(lambda: cast(Any, table), stdin, io.StringIO(), io.StringIO())
        restoring = threading.Thread(target=program.run, args=(["-R"],))
        restoring.start()
        with open(theirs, "wb", 0) as writer:
            writer.write(SAVED.encode())
            wait_until(lambda: len(table.changes_made) == 2, 30, "both lines")
        restoring.join()
