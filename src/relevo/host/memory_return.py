"""Returns the memory of finished work to the system. By itself, glibc only trims the end of its heap."""

from __future__ import annotations

import asyncio
from typing import Final

from relevo.host import libc

DELAY_S: Final = 1.0
"""The work, including its response, has ended by then."""


def return_memory_soon() -> None:
    """Call this near the end of work that may have needed much memory, such as a reload."""
    asyncio.get_running_loop().call_later(DELAY_S, libc.trim_memory)
