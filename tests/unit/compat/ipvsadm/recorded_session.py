"""Replays the ipvsadm commands of ``session.txt``."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

SESSION = Path(__file__).with_name("session.txt").read_text().splitlines()
PROMPT = "$ ipvsadm "
Ipvsadm = Callable[..., tuple[int, str, str]]
"""Takes a command line; returns exit status, standard output and standard error."""


def replayed(ipvsadm: Ipvsadm) -> list[str]:
    """Replay the session with a program and return the transcript, without trailing whitespace."""
    lines = []
    for line in SESSION:
        if not line or line.startswith(("#", PROMPT)):
            lines.append(line)
        if line.startswith(PROMPT):
            status, out, err = ipvsadm(line.removeprefix(PROMPT))
            lines += map(str.rstrip, out.splitlines())
            lines += [f"[{status}] {err.strip()}"] if status or err else []
    return lines
