"""``ipvsadm -R``: tables as people save them."""

from __future__ import annotations

import codecs
import io
from typing import Any, cast

import pytest

from relevo.compat.ipvsadm.options import REFUSED
from relevo.compat.ipvsadm.program import Program
from relevo.wire.ipvs_netlink import Command, Destination, Identity, Service

SAVED = "-A -t 192.0.2.1:80 -s rr\n-a -t 192.0.2.1:80 -r 10.0.0.1:80 -m -w 1\n"
WAYS = {
    "plain": SAVED.encode(),
    "with a mark": codecs.BOM_UTF8 + SAVED.encode(),
    "Windows": SAVED.replace("\n", "\r\n").encode(),
    "old Mac": SAVED.replace("\n", "\r").encode(),
    "UTF-16": codecs.BOM_UTF16_LE + SAVED.encode("utf-16-le"),
    "UTF-16 without a mark": SAVED.encode("utf-16-be"),
}


class Recorded:
    """A table that keeps what it is told."""

    def __init__(self) -> None:
        self.told: list[tuple[Command, str]] = []

    def change_service(self, command: Command, service: Service) -> None:
        self.told.append((command, f"{service.identity.address}:{service.identity.port} {service.scheduler}"))

    def change_destination(self, command: Command, _identity: Identity, destination: Destination) -> None:
        self.told.append((command, f"{destination.address}:{destination.port}"))


def restore(data: bytes) -> tuple[int, Recorded, str]:
    table, errors = Recorded(), io.StringIO()
    inside = io.TextIOWrapper(io.BytesIO(data), "ascii")
    return Program(lambda: cast(Any, table), inside, io.StringIO(), errors).run(["-R"]), table, errors.getvalue()


@pytest.mark.parametrize("data", WAYS.values(), ids=WAYS)
def test_a_saved_table_is_restored_however_it_is_saved(data: bytes) -> None:
    status, table, errors = restore(data)
    assert (status, errors) == (0, "")
    assert table.told == [(Command.NEW_SERVICE, "192.0.2.1:80 rr"), (Command.NEW_DEST, "10.0.0.1:80")]


def test_what_is_no_text_is_refused_with_its_cause() -> None:
    status, table, errors = restore(codecs.BOM_UTF16_LE + b"-")
    assert (status, table.told) == (REFUSED, [])
    assert errors == "the saved table cannot be read: it begins as UTF-16, and byte 3 is none: save it as UTF-8\n"
