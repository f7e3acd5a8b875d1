"""Files that the daemon reads and keeps: the configuration, the time of a reload, orders for real servers."""
