"""Heartbeats between nodes: fast takeover, split-brain protection and fencing."""
