"""``relevo plan`` and ``relevo reload``, with the copies on the peers."""
