"""A pair of real daemons under a load of new connections, for tests and benchmarks of a change of the master."""
