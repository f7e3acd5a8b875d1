"""The last line that a command writes to its standard error: it says why the command failed.

A script may leave a daemon behind, which has that pipe too, and would die of SIGPIPE when nobody reads it any more.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from typing import Final

from relevo.octets import in_one_line, text_of

MAX_KEPT: Final = 200
"""Bytes of the end of the output."""
_PIPE_SIZE: Final = 1 << 16
"""What a pipe holds (pipe(7)): one read empties it."""


class LastWords:
    """A pipe that is read while the event loop runs. ``end`` is for the command."""

    def __init__(self) -> None:
        self._reading, self.end = os.pipe()
        os.fchmod(self.end, 0o666)  # "> /dev/stderr" opens it anew, as the script's user
        os.set_blocking(self._reading, False)
        self._kept = b""
        asyncio.get_running_loop().add_reader(self._reading, self._read)

    async def close(self) -> str:
        """Return the last line, after the command has ended."""
        asyncio.get_running_loop().remove_reader(self._reading)
        os.close(self.end)
        try:
            if not (self._read() or self._read()):  # what was left, then the end, unless somebody has the pipe still
                await self._leave_to_cat()
        finally:
            os.close(self._reading)
        return in_one_line(text_of(self._kept).strip().rpartition("\n")[2])

    def _read(self) -> bool:
        """Read what there is; return whether every writer has gone."""
        try:
            data = os.read(self._reading, _PIPE_SIZE)
        except BlockingIOError:
            return False
        self._kept = (self._kept + data)[-MAX_KEPT:]
        return not data

    async def _leave_to_cat(self) -> None:
        """Have a process read the pipe that lives as long as its writers do, and is no child of this one."""
        os.set_blocking(self._reading, True)
        nothing = asyncio.subprocess.DEVNULL
        with contextlib.suppress(OSError):  # where there is no shell, no script has left anything behind
            shell = await asyncio.create_subprocess_exec(
                "/bin/sh",
                "-c",
                "exec 3<&0; cat <&3 &",
                stdin=self._reading,
                stdout=nothing,
                stderr=nothing,
                start_new_session=True,
            )
            await shell.wait()
