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
    """A pipe that is read while the event loop runs. ``write_end`` becomes the command's standard error."""

    def __init__(self) -> None:
        self._read_end, self.write_end = os.pipe()
        os.fchmod(self.write_end, 0o666)  # "> /dev/stderr" opens it anew, as the script's user
        os.set_blocking(self._read_end, False)
        self._kept = b""
        asyncio.get_running_loop().add_reader(self._read_end, self._read)

    async def close(self) -> str:
        """Return the last line, after the command has ended."""
        asyncio.get_running_loop().remove_reader(self._read_end)
        os.close(self.write_end)
        try:
            self._read()  # takes the output that is still in the pipe
            writers_are_gone = self._read()  # the emptied pipe reports its end only if no process has it open for writing
            if not writers_are_gone:
                await self._leave_to_cat()
        finally:
            os.close(self._read_end)
        return in_one_line(text_of(self._kept).strip().rpartition("\n")[2])

    def _read(self) -> bool:
        """Read what there is; return whether every writer has gone."""
        try:
            data = os.read(self._read_end, _PIPE_SIZE)
        except BlockingIOError:
            return False
        self._kept = (self._kept + data)[-MAX_KEPT:]
        return not data

    async def _leave_to_cat(self) -> None:
        """Leave the pipe to a ``cat`` that discards the output until the last writer ends, and is no child of this process."""
        os.set_blocking(self._read_end, True)
        nothing = asyncio.subprocess.DEVNULL
        with contextlib.suppress(OSError):  # where there is no shell, no script has left anything behind
            shell = await asyncio.create_subprocess_exec(
                "/bin/sh",
                "-c",
                # The shell exits at once and orphans cat. A background command gets /dev/null as its standard input (POSIX,
                # "Asynchronous Lists"), so the pipe is passed as descriptor 3.
                "exec 3<&0; cat <&3 &",
                stdin=self._read_end,
                stdout=nothing,
                stderr=nothing,
                start_new_session=True,
            )
            await shell.wait()
