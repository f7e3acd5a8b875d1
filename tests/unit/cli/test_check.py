"""The summary line of ``relevo check``."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner

from relevo.cli.check import check


def test_summary_pluralises_only_countable_severities(tmp_path: Path) -> None:
    file = tmp_path / "test.conf"
    file.write_text("vrrp_instance A {\ninterface\nvirtual_router_id\n}\nvrrp_instance B {\n}\n")
    done = CliRunner().invoke(check, ["--offline", str(file)])
    assert done.stdout == "0 VRRP instances, 0 virtual servers, 0 real servers: 2 errors, 1 fatal, 2 missing\n"
