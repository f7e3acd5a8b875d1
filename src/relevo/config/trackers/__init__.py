"""The trackers of VRRP instances: scripts, files, processes and BFD sessions."""
