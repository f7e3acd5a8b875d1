"""Runs an interactive command in tmux."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.conftest import program


class Terminal:
    """A tmux terminal."""

    def __init__(self, socket: Path, command: list[str], columns: int = 160, rows: int = 40) -> None:
        self._tmux = [program("tmux"), "-S", str(socket), "-f", "/dev/null"]
        self._run("new-session", "-d", "-x", str(columns), "-y", str(rows), *command)

    def _run(self, *words: str) -> str:
        return subprocess.run([*self._tmux, *words], check=True, capture_output=True, text=True, timeout=20).stdout

    def press(self, *keys: str) -> None:
        self._run("send-keys", *keys)

    def shows(self, text: str) -> bool:
        return text in self._run("capture-pane", "-p")

    def colours(self) -> str:
        """Return the screen with its colour escape sequences."""
        return self._run("capture-pane", "-e", "-p")

    def close(self) -> None:
        subprocess.run([*self._tmux, "kill-server"], check=False, capture_output=True)
