"""Clusters on a virtual clock: a simulated kernel, a simulated LAN, and hosts that drive the real node.

A ``Host`` executes the effects of ``relevo.node`` as a worker does, with simulated sockets. Adverts are encoded, sent as bytes,
decoded and checked as on a real network. Ten seconds of a cluster take some milliseconds::

    simulation = Simulation()
    for number, priority in enumerate((150, 100), 1):
        host = Host(f"lb{number}", simulation)
        link = host.kernel.add_link("eth0")
        host.kernel.add(SetAddress(link.index, f"10.0.0.{number}", 24))
        host.attach("eth0", "lan")                       # the cable
        host.start(configuration_with(priority))
    simulation.run(until=10.0)                           # lb1 is master
    simulation.hosts["lb1"].crash()
    simulation.run(until=15.0)                           # lb2 is

**A seed replays.** Time is ``Simulation.now``, chance is ``Simulation.random``, and events of the same moment have an order. So
the same calls with the same seed have the same outcome, on any machine, and a failure is reported by its seed alone:
``RELEVO_SEED=n pytest tests/sim/test_reload_equals_restart.py`` runs one history again and prints it. Whoever adds something here
takes time and chance from there too, and lets no order of a set of strings reach an effect: their hashes differ between
processes.

========== ==================================================================
lan        the clock, and segments that lose packets or are cut
kernel     links, addresses and routes of a host, with the rules of Linux
station    a machine on the LAN: that kernel with cables and sockets
host       the VRRP side of a node on it, driven as by the director's worker
beats      its second way to the other directors
cluster    the description of a cluster: nodes, links, virtual routers
assembly   builds that from the configurations of the nodes
wiring     gives those nodes their links and own addresses
events     the troubles that happen to a cluster
generator  random clusters, and random events
stage      a cluster on hosts, where events happen
invariants what must hold whatever happens
limits     how long two masters, or none, are tolerated
judge      applies both to a running history
spells     records when clients had no master, or two
phase      recognises a cluster that repeats itself
history    runs events, skips quiet time, and shrinks
survey     the worst of many histories, for ``relevo simulate``
services   the side of checks and tables, driven as by the balancer's worker
flows      millions of connections through many directors, without hosts
========== ==================================================================
"""
