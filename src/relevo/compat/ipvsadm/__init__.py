"""A replacement for ``ipvsadm`` 1.31, with the same command line, output layouts, messages and exit statuses.

    parsing     ``options`` lists commands and options, ``grammar`` parses a command line, ``records`` builds IPVS records
    tables      ``tables`` has the interface and the kernel's table, ``daemon_table`` the table of a daemon's data plane
    printing    ``listing`` implements ``-L``, ``save_format`` implements ``-S``

``program`` is the entry point. Intended differences are listed in docs/reference/keepalived-differences.md.
"""
