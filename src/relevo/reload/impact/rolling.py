"""Finds the changes that cannot be applied to one node after the other, and gives the procedure for each."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from relevo.model import Configuration, VrrpInstance
from relevo.model.peer_compatibility import INSTANCE_SETTINGS
from relevo.model.tracker_kinds import PassesOn


def advert_obstacle(previous: Configuration, new: Configuration) -> str:
    """Return why an old and a new node would reject each other's adverts, or an empty string."""
    for after in new.vrrp_instances:
        for before in previous.vrrp_instances:
            if _follows_role(before) and _follows_role(after):  # only the node with the role can be master
                continue
            if _is_same_router(before, after) and (keyword := _incompatible_keyword(before, after)):
                return (
                    f"{keyword} of {after.name} cannot change node by node, because two nodes would be master: "
                    "reload all nodes at the same time with reload_time_file"
                )
    return ""


def member_obstacle(previous: Configuration, new: Configuration, absent: Collection[str]) -> str:
    """Return why the commands that confirm or abort a change might not reach every node that takes part, or an empty string."""
    if changed := sorted(set(previous.directors.addresses).symmetric_difference(new.directors.addresses).difference(absent)):
        return f"directors cannot change in a reload of all nodes: use relevo cluster add or remove for {changed[0]}"
    return ""


def key_obstacle(loaded: Mapping[str, object], planned: Mapping[str, object], *, nodes_share_keys: bool) -> str:
    """Return why the nodes might reject each other's commands during a change of the keys, which are given by keyword."""
    signing = loaded.get("directors_key"), planned.get("directors_key")
    if signing[0] == signing[1]:
        return ""
    # Nodes that sign with different keys accept each other's messages only if both accept both keys.
    if signing != (planned.get("secondary_key"), loaded.get("secondary_key")):
        return "directors_key can only be exchanged with secondary_key: use relevo cluster rotate-key"
    if not nodes_share_keys:
        return "directors_key cannot change while the nodes have different keys: copy the key files, and reload all nodes first"
    return ""


def _follows_role(instance: VrrpInstance) -> bool:
    return any(line.passes_on is PassesOn.ONE_NODE for line in instance.tracked)


def _is_same_router(before: VrrpInstance, after: VrrpInstance) -> bool:
    """An instance whose identity changes is recognised by its name or its VIPs."""
    if before.identity == after.identity or before.name == after.name:
        return True
    return bool(before.addresses) and before.addresses == after.addresses


def _incompatible_keyword(before: VrrpInstance, after: VrrpInstance) -> str:
    for setting in INSTANCE_SETTINGS:
        if setting.severity != "error" or not setting.applies(before, after):
            continue
        if setting.value is not None and setting.value(before) != setting.value(after):
            return setting.keywords
        # The other conflicts depend on the addresses of two different nodes.
        if setting.conflict is None or setting.keywords != "auth_hmac":
            continue
        if setting.conflict(before, after) or setting.conflict(after, before):
            return setting.keywords
    return ""
