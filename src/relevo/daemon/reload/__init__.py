"""Verified reloads: ``relevo reload --verify`` and ``--all-nodes``.

component       receives the requests of clients and peers
coordinator     on the node of the command: leads one node, or all of them, through a change
participant     on every node: executes the phases of ``reload.reload_phases``
planning        decides whether a node accepts a configuration, with the help of ``script_trials``
verdict         decides whether an applied change works or is rolled back
"""
