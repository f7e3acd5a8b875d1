"""The plane that needs no privilege: it terminates the client's connection and opens its own to the server.

``loop`` is the event loop, and ``listener`` has the sockets of services. ``mover`` is the interface to what accepts clients and
moves the bytes of TCP connections: ``compiled`` with ``relay.c``, which ``build`` compiles, or ``relay`` in Python (bulk through
``pipes``). ``udp`` moves datagrams. ``sessions`` and ``keepalive`` say how long silent clients are kept; ``ports`` and
``shortages`` are about what this node lacks. ``engine`` joins them all to the table of services, ``worker`` is the process around
the engine, and ``client`` the port to it, which sends it ``messages``.
"""
