"""A keyword whose function is missing gets a warning, but does not stop a file that works with keepalived."""

from __future__ import annotations

import pytest

from relevo.config import Severity, compile_text
from relevo.daemon.config.compile_file import blocking_error, validation_failures

INSTANCE = "vrrp_instance V {; interface eth0; virtual_router_id 1; linkbeat_use_polling; virtual_ipaddress {; 192.0.2.1; }; }"


@pytest.mark.parametrize(
    ("lines", "warned"),
    [
        ("linkbeat_use_polling", ["linkbeat_use_polling"]),
        ("linkbeat_interfaces {; eth0 MII; }", ["linkbeat_interfaces"]),
        (INSTANCE, ["linkbeat_use_polling"]),
        ("global_defs {; max_auto_priority; }", ["max_auto_priority"]),
        ("global_defs {; max_auto_priority 1; min_auto_priority_delay 9; }", ["max_auto_priority", "min_auto_priority_delay"]),
        ("global_defs {; max_auto_priority 0; min_auto_priority_delay 9; }", []),
        ("global_defs {; max_auto_priority -1; }", []),
        ("global_defs {; min_auto_priority_delay 9; }", []),
    ],
)
def test_warning_fails_a_strict_start_but_not_the_keepalived_test(lines: str, warned: list[str]) -> None:
    compiled = compile_text(f"global_defs {{; }}; {lines}".replace("; ", "\n"), "file")
    assert [each.keyword for each in compiled.diagnostics if each.severity is Severity.WARNING] == warned
    assert (validation_failures(compiled.diagnostics), bool(blocking_error(compiled, strict=True))) == ([], bool(warned))


def test_invalid_value_fails_the_keepalived_test() -> None:
    assert validation_failures(compile_text("global_defs {\nmax_auto_priority 100\n}", "file").diagnostics)
