"""The connection log and ``relevo trace --watch``, which receive the same records from the data plane."""
