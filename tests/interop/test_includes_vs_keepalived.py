"""``include_check`` and the option ``-e``: ``-t`` has keepalived's exit status for every kind of failed include."""

from __future__ import annotations

import io
import subprocess
from pathlib import Path

import pytest

from relevo.compat.keepalived.command import _test_configuration
from tests.conftest import program

pytestmark = pytest.mark.namespaces

PATTERNS = ("good.conf", "absent.conf", "absent*.conf", "absent/*.conf", "{good,absent}.conf", "executable.conf", "directory")
SETTINGS = {
    "none": "",
    "all": "global_defs {\ninclude_check\n}",
    "all, on a conditional line": "global_defs {\n@!other include_check\n}",
    **{
        types: f"global_defs {{\ninclude_check {types}\n}}"
        for types in ("read", "match", "wildcard_match", "brace_match", "+match", "match -read +brace_match")
    },
    "removed again": "global_defs {\ninclude_check\ninclude_check -match\n}",
    "set in an included file": "include sets.conf",
}


@pytest.mark.parametrize(("setting", "option"), [*((name, "") for name in SETTINGS), ("none", "-e"), ("read", "-e")])
def test_exit_status_of_failed_includes_matches_keepalived(setting: str, option: str, tmp_path: Path, lone_host: None) -> None:
    (tmp_path / "directory").mkdir()
    (tmp_path / "good.conf").write_text("# valid\n")
    (tmp_path / "executable.conf").write_text("# valid\n")
    (tmp_path / "executable.conf").chmod(0o755)
    (tmp_path / "sets.conf").write_text(SETTINGS["all"] + "\n")
    file, theirs, ours = tmp_path / "keepalived.conf", {}, {}
    instance = "vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n192.0.2.1\n}\n}"
    for pattern in PATTERNS:
        file.write_text(f"{SETTINGS[setting]}\n{instance}\ninclude {pattern}\n")
        command = [program("keepalived"), "-t", "-f", str(file), *option.split()]
        theirs[pattern] = subprocess.run(command, check=False, capture_output=True, timeout=30).returncode
        ours[pattern] = _test_configuration(str(file), None, io.StringIO(), includes_required=bool(option))
    assert ours == theirs
