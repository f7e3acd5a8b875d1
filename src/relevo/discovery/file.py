"""Discovers real servers from a file, which is polled with stat(2) and read when it has changed."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from typing import Final

from relevo.discovery.base import Token, error_text
from relevo.discovery.server_list import parse_server_list
from relevo.host.files.open_regular_file import open_regular
from relevo.model.discovery import Answer, Source

POLL_INTERVAL_S: Final = 0.5
MAX_SIZE: Final = 4 << 20


async def watch(source: Source, _token: Token) -> AsyncIterator[Answer]:
    """Yield the list when the file has changed and then stayed the same for two polls, so that it is not being written."""
    reported: object = None
    last_seen: object = None
    while True:
        try:
            status = os.stat(source.at)
            # Include the ctime: a `chmod` may make the file readable without changing its content.
            state: object = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        except OSError as error:
            state = error_text(error)
        if state != reported and (state == last_seen or last_seen is None):  # the first poll does not wait for a second one
            reported = state
            yield state if isinstance(state, str) else read_servers(source.at)
        last_seen = state
        await asyncio.sleep(POLL_INTERVAL_S)


def read_servers(path: str) -> Answer:
    try:
        with open_regular(path) as file:
            data = file.read(MAX_SIZE + 1)
        return parse_server_list(data) if len(data) <= MAX_SIZE else f"the file is larger than {MAX_SIZE >> 20} MB"
    except (OSError, ValueError) as error:
        return error_text(error)
