"""The messages that copy connections to a peer."""
