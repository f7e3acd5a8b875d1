"""The firewall reader against the kernel, and against the rules of real firewall programs."""
