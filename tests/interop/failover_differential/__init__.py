"""Runs the simulator's clusters and events with real daemons, and compares VIP ownership, client replies and notify scripts.

    switch              the LAN, with link fault injection
    real_cluster        runs a scenario with Relevo or keepalived in network namespaces
    compare             compares a run with the simulator
    known_differences   keepalived's intended differences, as changes to the simulated daemon
    run_seeds           runs scenarios in parallel, and shrinks those that differ
    pair_scenarios      generates a pair with one action, slow trackers and scripts, late ports and rejected addresses
    real_pair           runs such a scenario with Relevo or keepalived
    side_by_side        compares Relevo with keepalived directly, in situations that the simulator does not model

``python -m tests.interop.failover_differential 0-99`` tests 100 seeds with both programs. It requires root. With
``--side-by-side``, the seeds are those of ``pair_scenarios``.
"""
