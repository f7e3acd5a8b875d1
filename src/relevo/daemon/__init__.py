"""The daemon: a supervisor that owns files, alerts and the control socket, and the workers that it forks.

``supervisor`` starts, reloads and ends parts, and ``parts`` lists them. A worker is a folder: ``part`` is its side in the
supervisor, ``worker`` its process, ``messages`` what the two say, and its ``__init__`` when it is needed and what it may do.
``child`` forks a worker, ``processes`` keeps it running, ``channel`` transports messages.
"""
