"""The flight recorder: it keeps a node's recent inputs, so that ``relevo replay`` can repeat its decisions on any machine.

    worker ─▶ recorder ─▶ node                      tape ─▶ calls ─▶ file ─▶ calls ─▶ replay ─▶ node
                 │                                    ▲                                   │
                 └── notes ─▶ tape (shared memory) ───┘                                   └─▶ the same decisions?

A node is pure: the same calls have the same outcome. So a recording is a snapshot of the node, its calls with their times, the
random numbers that it drew, and what it decided. ``tests/sim`` replays thousands of random histories.

=================== =========================================================================================
recorder            records each call of a node; ``director`` and ``balancer`` choose the inputs, and take the snapshots
notes, tape         the records, and the shared memory that holds them
calls               turns notes back into calls with typed inputs
stand_ins, file     the recording as text, without secrets
replay              repeats the calls on a ``replayed_director`` and a ``replayed_balancer``, and compares the decisions
=================== =========================================================================================
"""
