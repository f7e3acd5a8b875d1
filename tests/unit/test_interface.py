"""The public interface is backward compatible: a program written for one release works with all later ones."""

from __future__ import annotations

from pathlib import Path

from tests import interface

KNOWN = Path(interface.__file__).with_suffix(".txt")


def test_the_interface_only_grows() -> None:
    known, present = set(KNOWN.read_text(encoding="utf-8").splitlines()), set(interface.lines())
    assert sorted(known - present) == [], "removed from the public interface: keep it, as an alias if it was renamed"
    assert sorted(present - known) == [], f"new: python -m tests.interface > {KNOWN.name} adds it"
