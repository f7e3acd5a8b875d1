"""The status names the configuration files that differ from the loaded text."""

from __future__ import annotations

from pathlib import Path

from relevo.api import schema
from tests.unit.in_process_daemon import RunningDaemon


def test_edited_added_and_removed_files_are_listed_until_a_reload(tmp_path: Path) -> None:
    def edited() -> list[str]:
        return [Path(file).name for file in daemon.request(schema.Status()).edited_files]

    text, first = "global_defs {\n}\ninclude *.part\ninclude absent\n", tmp_path / "a.part"
    first.write_bytes(b"# \xf1\r\n")
    with RunningDaemon(tmp_path, text) as daemon:
        daemon.wait_for(bool)
        daemon.file.write_text(text)
        assert edited() == []
        first.rename(tmp_path / "b.part")
        daemon.file.write_text(f"{text}# edited\n")
        assert edited() == ["a.part", "b.part", "keepalived.conf"]
        assert f"note: edited but not loaded: {first}, " in daemon.relevo("status").out
        daemon.request(schema.Reload())
        assert edited() == []
