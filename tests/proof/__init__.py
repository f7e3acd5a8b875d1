"""``make proof``: runs every test at full size, in stages, and records the result of each stage."""
