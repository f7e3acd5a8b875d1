"""The ``virtual_server`` block, its real servers and their health checks."""
