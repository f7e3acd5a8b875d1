"""Builds snapshots of a node that exchanges hellos with a peer."""

from relevo.model.snapshot import DirectorPeerSnapshot, UnreachableDirectorSnapshot
from tests.unit.observe.snapshots import NOW

PEER = "192.0.2.2"


SILENT = {"unreachable_directors": (UnreachableDirectorSnapshot(address=PEER, name="lb2", since_at=0),)}


def hellos(**changes):
    own = DirectorPeerSnapshot(name="lb1", services="", table="", heard_at=0)
    peer = {"name": "lb2", "address": PEER, "services": "", "table": "", "heard_at": NOW, "level": "ok"} | changes
    return {"directors": (own, DirectorPeerSnapshot(**peer))}
