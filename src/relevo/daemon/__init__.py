"""The daemon: a supervisor that owns files, alerts and the control socket, and the worker processes that it forks.

``supervisor`` starts, reloads and stops the components that ``components`` lists. Each worker has a package: ``component`` is its
side in the supervisor, ``worker`` its process, ``ipc_messages`` their protocol, and ``__init__`` its privileges and when it is
needed. ``child_process`` forks a worker, ``worker_component`` keeps it running, and ``ipc_channel`` carries the messages.
"""
