"""``ipvsadm`` 1.31 for administrators and their scripts: its command line, layouts, messages and exit statuses.

    reading     ``options`` lists commands and options, ``words`` splits a command line, ``grammar`` makes a request of it
    tables      ``tables`` has their interface and the kernel's table, ``daemon_table`` the table of a daemon's plane
    printing    ``listing`` is ``-L``, ``saving`` is ``-S``, ``messages`` words what the kernel refuses

``program`` joins them. Intended differences are in docs/reference/keepalived-differences.md.
"""
