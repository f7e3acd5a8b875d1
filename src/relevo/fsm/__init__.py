"""Finite state machines without I/O: one for each decision that depends on past events.

They share one interface::

    receive(input, now) -> list[Effect]
    deadline() -> float | None             when ``expire`` must be called next
    expire(now) -> list[Effect]

``now`` is in seconds, on a monotonic clock of the caller's choice. Each state machine's behaviour is defined by its transition
table (see ``base``). The diagrams in the reference are generated from these tables, and the tests use them to feed every input to
every state.
"""
