"""The ``bgp`` block: the announced services and the routing daemon that announces them."""
