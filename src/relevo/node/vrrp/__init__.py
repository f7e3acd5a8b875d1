"""Decision logic for virtual routers: the master election, and the addresses, routes and links of this node."""
