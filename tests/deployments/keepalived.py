"""keepalived in the place of Relevo, to verify what rule 5 expects. It has an equivalent for the commands of the node events."""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from pathlib import Path

from tests.deployments.site import MachineNode
from tests.support.site import KEEPALIVED


class KeepalivedNode(MachineNode):
    is_relevo = False

    def start(self) -> None:
        self.program = KEEPALIVED
        super().start()

    def start_program(self, argv: Sequence[str | Path]) -> None:
        self._separate_braces()
        super().start_program(argv)

    def state(self) -> str:
        assert "Respawning" not in self.log_since_start(), "keepalived has crashed"
        return super().state()

    def run(self, *words: str) -> None:
        match words:
            case ("reload",):
                self._reload()
            case ("stop",):
                self.stop()
            case ("failover", "--back", _):
                self._reload_until(self.text, "MASTER")
            case ("failover", _):
                self._reload_until(re.sub(r"priority \d+", "priority 1", self.text), "BACKUP")
            case _:
                raise NotImplementedError(f"keepalived has no equivalent of: relevo {' '.join(words)}")

    def _reload_until(self, text: str, state: str) -> None:
        self.file.write_text(text)
        self._reload()
        self.wait_for_state(state)

    def _reload(self) -> None:
        self._separate_braces()
        self.process.send_signal(signal.SIGHUP)

    def _separate_braces(self) -> None:
        """keepalived does not read a block that is written in one line."""
        self.file.write_text(self.file.read_text().replace("{ ", "{\n").replace(" }", "\n}"))
