"""Soak test: inject seeded random faults into a cluster in network namespaces, and check invariants after each round.

Run it with ``make soak SOAK="--seeds 1,2 --minutes 30"``; ``--rounds 17-19`` repeats selected rounds.

``plan`` generates the rounds, ``faults`` injects them, ``rig`` is the cluster, ``lossy_link`` emulates unreliable links, and
``invariants`` has the checks. ``injected_bugs`` contains deliberate bugs, each of which the soak test must detect.
"""
