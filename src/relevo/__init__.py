"""Relevo: a high-availability layer-4 load balancer that reads ``keepalived.conf`` unchanged."""

__version__ = "0.2.0.dev0"  # a build has its own: packaging/relevo_version.py
