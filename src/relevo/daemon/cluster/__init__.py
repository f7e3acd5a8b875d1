"""The state that a node shares with its peers: keys, configuration digests and server overrides."""
