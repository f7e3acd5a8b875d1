"""Reads the host's firewall, and finds what it does to the clients of each service. It also installs Relevo's own rules.

``wire.firewall`` decodes and evaluates the rules without I/O. ``ruleset`` reads them, ``packet_path`` follows one connection
through the hooks, and ``conflicts`` does so for every service.
"""
