"""Kernel network configuration over netlink: links, addresses, routes, rules and neighbours."""
