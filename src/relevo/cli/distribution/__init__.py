"""``relevo reload --copy``: distributes the configuration files to the same paths on the peers.

copy_to_peers   the steps of one command on all nodes: select, stage, install and record
select_files    decides which files of a peer are written, deleted or left alone
node_files      the shell commands that read and change the files of one node
permissions     the owner, mode and access control list that a new file gets
shell           a shell on a node, through the operator's ``ssh`` and ``sudo``
"""
