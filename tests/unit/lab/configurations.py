"""The example configuration that the tests of the lab adapt, and its compilation."""

from __future__ import annotations

from pathlib import Path

from relevo.config import compile_text
from relevo.model import Configuration

EXAMPLES = Path(__file__).parents[3] / "examples"


MASTER = EXAMPLES / "two-node-nat" / "master.conf"


def model(text: str) -> Configuration:
    return compile_text(text, "x.conf").configuration
