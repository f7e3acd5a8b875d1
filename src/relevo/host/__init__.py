"""Operating system access: protocol sockets, interfaces and addresses, processes and their privileges, files.

Higher layers decide when to use them. A failure raises ``HostError`` with the operation and the system's error text.
"""
