"""The configuration of Knot DNS as a source for service discovery."""

from __future__ import annotations

KNOT = """
server:
    listen: 127.0.0.1@{port}
    rundir: {directory}
    identity: ""
database:
    storage: {directory}
zone:
  - domain: example.
    storage: {directory}
    file: zone
    journal-content: none
    zonefile-load: whole
"""
