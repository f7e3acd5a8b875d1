"""Sockets for each protocol, with the socket options and filters that they need."""
