"""Relevo: a high-availability layer-4 load balancer that reads ``keepalived.conf`` unchanged."""

__version__ = "0.2.0.dev0"  # builds set their own version: packaging/relevo_version.py
