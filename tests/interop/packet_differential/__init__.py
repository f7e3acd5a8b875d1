"""Differential test of packet handling: the eBPF data plane must behave like IPVS on the same hosts and scenarios.

    generate            produces a host setup and its scenarios from a seed
    packets             builds the packets that clients, servers and routers send, and decodes the frames that they receive
    offloads            merges and segments packets, as a network card does
    player              runs scenarios through one data plane
    reference           runs them through IPVS in user-mode Linux, and derives Relevo's expected results
    compare             compares Relevo's results with the expected ones, and shrinks a scenario that differs
    known_differences   intended differences, each with a row in docs/reference/keepalived-differences.md
    examples            one scenario for each known difference

``python -m tests.interop.packet_differential 0-499`` compares 10 000 scenarios on 500 hosts. It requires root.
"""
