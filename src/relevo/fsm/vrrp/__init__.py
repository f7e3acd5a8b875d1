"""The VRRP state machine: states, inputs and effects (``states_and_inputs``), the transition table (``machine``), and
``actions``.
"""
