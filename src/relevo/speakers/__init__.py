"""Drivers for the routing daemons that announce this node's BGP routes (``bgp``). Each file implements ``Speaker``."""
