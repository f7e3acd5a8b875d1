"""The decisions about a change of the configuration, without I/O: its steps, its impact on clients, and whether it is verified.

``daemon.reload`` executes a change, and ``cli.reload`` has the commands.
"""
