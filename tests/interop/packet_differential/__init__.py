"""IPVS says what becomes of a packet: the same hosts and the same dialogues for it and for the eBPF plane.

    generate   seed → a host, and dialogues on it
    packets    what clients, servers and routers send; what they make of the frames that they get
    stage      plays dialogues through one plane, here or in user-mode Linux
    judge      compares the two, and shrinks what differs
    known      what differs on purpose: each has a row in docs/reference/keepalived-differences.md

``python -m tests.interop.packet_differential 0-499`` judges 10 000 dialogues on 500 hosts, as root.
"""
