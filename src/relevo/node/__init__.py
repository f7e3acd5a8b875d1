"""The decision logic of one node, without I/O: it combines state machines, applies reloads, and reconciles networks and tables.

``Director`` handles VRRP (which instances are master, which addresses are set). ``Balancer`` handles services (checks, pools, the
desired table of the data plane). Both process inputs at a given time and return effects in execution order; ``deadline()``
returns when ``expire(now)`` must be called. Drivers (the workers, the tests, the simulator) own the sockets and clocks and make
no decisions.
"""
