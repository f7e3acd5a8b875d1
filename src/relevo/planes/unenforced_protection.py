"""Finds the protection that an operator has configured, in Relevo or in the host's firewall, and that a data plane ignores."""

from __future__ import annotations

from relevo.firewall.ruleset import Ruleset
from relevo.model import Configuration
from relevo.planes import registry
from relevo.planes.unsupported_features import unsupported_features


def unenforced_keywords(plane: str, configuration: Configuration) -> dict[str, str]:
    """Return the cause and the remedy for each keyword that protects nothing on this data plane."""
    reasons: dict[str, str] = {}
    for feature in unsupported_features(configuration, registry.capabilities(plane)):
        if feature.is_protection:
            reasons.setdefault(feature.keyword, f"{feature.message}; set data_plane ebpf and restart, or remove the keyword")
    return reasons


def firewall_bypass_reason(plane: str, configuration: Configuration) -> str:
    """Return why the rules of the host's firewall do not apply to clients; empty if they do, or if there are none."""
    reason = registry.no_firewall_reason(plane)
    if reason and Ruleset().has_input_rules(own_table=configuration.global_defs.firewall.table):
        return reason
    return ""
