"""The decision logic of one node, without I/O: it combines state machines, applies reloads, and reconciles networks and tables.

``VrrpEngine`` handles VRRP (which instances are master, which addresses are set). ``Balancer`` handles services (checks, pools,
the data plane's desired table). Both process inputs at a given time and return effects in execution order; ``deadline()`` returns
when ``expire(now)`` must be called. Drivers (workers, tests, the simulator) own the sockets and clocks and make no decisions.
"""
