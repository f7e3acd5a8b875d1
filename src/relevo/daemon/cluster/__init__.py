"""The sockets to the peers, and the state that a node shares with them: keys, configuration digests and server overrides."""
