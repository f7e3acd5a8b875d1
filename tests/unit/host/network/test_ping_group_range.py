"""``ping_group_range`` is extended only as far as needed, and restored afterwards."""

from __future__ import annotations

from pathlib import Path

import pytest

from relevo.host.network import ping_group_range


@pytest.mark.parametrize(
    ("before", "groups", "during"),
    [("1 0", [5], "5 5"), ("1 0", [5, 9], "5 9"), ("7 7", [5], "5 7"), ("5 9", [5, 9], "5 9")],
)
def test_range_is_extended_and_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: str, groups: list[int], during: str
) -> None:
    monkeypatch.setattr(ping_group_range, "SETTING", file := tmp_path / "ping_group_range")
    file.write_text(f"{before}\n")
    allowed = ping_group_range.PingGroupRange()
    assert [bool(allowed.allow(group)) for group in groups] == [before != during] * len(groups)
    assert file.read_text().split() == during.split()
    allowed.restore()
    assert file.read_text().split() == before.split()
    file.write_text("3 4\n")
    allowed.restore()
    assert file.read_text() == "3 4\n", "a later external change is kept"
