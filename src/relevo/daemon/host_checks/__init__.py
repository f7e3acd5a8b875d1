"""Checks a configuration against this host, for ``relevo check``, ``relevo doctor`` and reloads."""
