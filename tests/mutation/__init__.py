"""``make mutate``: mutation testing."""
