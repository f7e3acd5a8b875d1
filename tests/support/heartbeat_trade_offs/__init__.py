"""Judges a run with heartbeats against one with plain VRRP, for the simulated comparison and the one with real daemons.

``runs`` defines what both measure, ``rules`` derives the costs that the guide allows, and ``judge`` compares all other costs.
"""
