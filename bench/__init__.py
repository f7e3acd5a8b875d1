"""Benchmarks against other programs. ``make bench`` runs them, and ``docs/reference/performance.md`` lists the results.

The programs under comparison run alternately on one host, and the result is the ratio of their medians. Absolute figures vary
between hosts and days, but the ratio is stable. The target is the ratio that a change must maintain. A missed target does not
fail the run, so read the table.

``measure`` has the shared helpers, ``rig`` builds a client, a director and two servers, and ``forwarding_paths`` sets up the
paths between them.
"""

import os

os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # allow cached bytecode, so that compilation is not measured at every start
