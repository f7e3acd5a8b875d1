"""A node without SNMP does not load the subagent."""

from __future__ import annotations

from tests.processes import printed_by


def test_supervisor_imports_only_the_model_and_the_component_entry() -> None:
    loaded = printed_by("import sys, relevo.daemon.supervisor; print(*sys.modules)")
    assert sorted(name for name in loaded if "snmp" in name or "agentx" in name) == ["relevo.daemon.snmp", "relevo.model.snmp"]
