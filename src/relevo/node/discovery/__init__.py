"""Merges the real servers that discovery sources list (DNS, Consul, etcd, …) into the configuration.

With the default ``max_leaving`` of 50 %:

    answer               in service
    A B C D              A B C D
    B C D E              B C D E       A is drained: it gets weight 0, and is removed a minute later.
    an error             B C D E       A source that fails removes no server.
    F                    B C D E F     The answer is deferred: only its additions are used, and a warning is logged.
    F, after a reload    F             A reload soon after the warning confirms it. A registry's is accepted after 5 minutes.

``discovered_servers`` is the entry point. It has a ``service_state`` for each virtual server, which consults a ``RemovalGuard``
before it removes servers. ``validate_servers`` validates a listed server and converts it to a real server.
"""
