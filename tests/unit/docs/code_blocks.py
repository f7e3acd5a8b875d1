"""Reads the code blocks of the documentation."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]


def blocks(page: Path) -> list[str]:
    """Return the text of each fenced block."""
    return re.findall(r"^```\n(.*?)^```$", page.read_text(encoding="utf-8"), re.M | re.S)


def database_services(marker: str) -> str:
    """Return what follows the instance in the first example of the guide "Databases" that has this text."""
    example = next(block for block in blocks(ROOT / "docs/guides/databases.md") if marker in block)
    return example.partition("vrrp_instance")[2].partition("\n}\n")[2]
