"""The decisions about the messages between the nodes: hellos, commands, the table of peers, and their digests."""
