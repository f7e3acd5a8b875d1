"""Builds the ``Snapshot`` of a node, and derives what the views show from it. Nothing here decides what the node does."""
