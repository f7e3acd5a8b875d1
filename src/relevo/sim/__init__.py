"""Simulates clusters on a virtual clock: a simulated kernel, a simulated LAN, and hosts that run the real node logic.

A ``Host`` executes the effects of ``relevo.node`` like a worker, but with simulated sockets. Adverts are encoded, sent as bytes,
decoded and validated as on a real network. Simulating ten seconds takes a few milliseconds::

    simulation = Simulation()
    for number, priority in enumerate((150, 100), 1):
        host = Host(f"lb{number}", simulation)
        link = host.kernel.add_link("eth0")
        host.kernel.add(InterfaceAddress(link.index, f"10.0.0.{number}", 24))
        host.attach("eth0", "lan")                       # connect the cable
        host.start(configuration_with(priority))
    simulation.run(until=10.0)                           # lb1 is master
    simulation.hosts["lb1"].crash()
    simulation.run(until=15.0)                           # lb2 is master

**Runs are deterministic.** Time comes from ``Simulation.now``, randomness from ``Simulation.random``, and simultaneous events
have a fixed order. The same calls with the same seed give the same result on any host, so the seed identifies a failure:
``RELEVO_SEED=n pytest tests/sim/test_reload_equals_restart.py`` repeats one scenario and prints it. New code must use the same
sources of time and randomness. No effect may depend on the order of a set of strings, as their hashes differ between processes.

=============== ==========================================================================
lan             the clock, and LAN segments with packet loss and partitions
kernel          links, addresses and routes of a host, with Linux semantics
host_network    a host's network stack: the kernel with cables and sockets
host            runs the VRRP engine on that stack, like the VRRP process
heartbeats      the host's heartbeat channel
cluster         the nodes, links and virtual routers that a set of configurations describes
fault_events    the faults that can be injected, and random events for a cluster
fault_injection runs a cluster on hosts and injects faults
invariants      properties that must hold in every scenario, and their checker
outages         records the periods with no master or two masters
scenario        runs events, skips idle time, and shrinks failing scenarios
worst_case      the worst results of many scenarios, for ``relevo simulate``
=============== ==========================================================================
"""
