"""Access to configuration files, secrets, and the run and state directories."""
