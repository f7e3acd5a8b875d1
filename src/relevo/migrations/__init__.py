"""Converts what earlier releases have stored. Every release must open whole in every later one.

names_of_0_4     the names that releases up to 0.4.0 used in events, recordings and snapshots
rename           applies these names to decoded JSON
eml_alerts       the queued alerts of the first release

Files that only lack newer fields need no conversion, because those fields have defaults.
"""
