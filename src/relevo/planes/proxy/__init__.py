"""The unprivileged user-space data plane: it terminates the client's connection and opens its own to the server.

``event_loop`` is the event loop, and ``listener`` accepts TCP clients. ``relay`` copies their data, and ``udp`` forwards
datagrams. ``udp_sessions`` and ``detect_keepalive_probes`` expire idle clients, and ``resource_exhaustion`` reports local
failures. ``engine`` connects all these to the service table, ``worker`` is the process that runs the engine, and
``control_client`` is the balancer's side, which sends it ``ipc_messages``.
"""
