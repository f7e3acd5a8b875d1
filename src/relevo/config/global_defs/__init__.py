"""The ``global_defs`` block: the node's identity, alerts, and defaults for the other blocks."""
