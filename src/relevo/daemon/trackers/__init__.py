"""Trackers of VRRP instances: scripts, files, processes and virtual servers."""
