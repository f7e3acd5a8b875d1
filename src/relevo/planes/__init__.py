"""Data planes, which forward the connections. ``interface`` defines their API for the rest of Relevo."""
