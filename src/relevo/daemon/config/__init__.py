"""Files that the daemon reads and stores: the configuration, the scheduled reload time, and real server overrides."""
