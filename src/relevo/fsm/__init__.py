"""State machines without I/O: one for each decision that has a history.

They have one interface::

    receive(input, now) -> list[Effect]
    deadline() -> float | None             when ``expire`` must be called next
    expire(now) -> list[Effect]

``now`` is in seconds of a monotonic clock of the caller's choice. What a machine does in each state stands in its transition
table (``machine``), from which the diagrams of the reference are drawn, and the tests that give every input to every state.
"""
