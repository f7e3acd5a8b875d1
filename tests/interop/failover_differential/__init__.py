"""The simulator's clusters and events with real daemons: who had the address when, what a client got, which scripts ran.

    switch     the LAN, with the troubles of its cables
    machines   runs a series of events with Relevo or keepalived in network namespaces
    judge      holds a run against the simulator
    known      where keepalived differs on purpose: each has a row in docs/reference/keepalived-differences.md
    trials     runs many at once, repeats what the machine has spoilt, and shrinks what differs

``python -m tests.interop.failover_differential 0-99`` judges a hundred seeds with both programs, as root.
"""
