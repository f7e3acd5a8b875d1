"""The messages between the nodes, and the decisions about them: hellos, commands, the table of peers, and their digests."""
