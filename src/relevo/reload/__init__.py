"""The decisions about a change of the configuration, without I/O: its impact on clients, and whether it is verified.

``node.plan`` lists the steps of a change, ``daemon.reload`` executes it, and ``cli.reload`` has the commands.
"""
