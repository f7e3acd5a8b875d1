"""Runs generated scenarios with real daemons, with and without ``directors``, and checks that heartbeats are never worse.

    scenario    generates the topology, the configuration and the faults of a seed
    network     two switches and a trunk, with fault injection
    clients     probes the VIPs, and holds TCP connections to them
    real_pair   runs a scenario with two daemons in network namespaces
    compare     compares two runs, and applies the trade-offs that docs/reference/failover-rules.md states
    run_seeds   runs scenarios in parallel

``python -m tests.interop.heartbeat_differential --seeds 0-99`` takes about 12 minutes. It requires root.
"""
