"""Verified reloads: ``relevo reload --verify`` and ``--all-nodes``.

component       receives the requests of clients and peers
coordinator     on the node of the command: leads one node, or all of them, through a change
participant     on every node: executes the phases of ``reload.reload_phases``
planning        decides whether a node accepts a configuration
plan_inputs     predicts the impact of a change, with the results of ``run_trials``
"""
