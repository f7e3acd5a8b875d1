"""The ``relevo`` command. Results go to standard output and all other messages to standard error; ``-j`` selects JSON."""
