"""The code that tests and benchmarks share: networks, daemons, clients, waiting, and a kernel with IPVS."""
