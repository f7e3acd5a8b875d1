"""Joins the DNS answers for a name whose servers take turns, because each answer has room for only some of them.

Route 53 and AWS Cloud Map name eight servers at random (AWS, "Multivalue answer routing"). A *turn* is an answer in which
one server has come back while another has gone::

    a b c       the first answer
    b c d       a has gone: it may have been removed
    a c d       a is back and b has gone: a turn

While turns are frequent, every server of the last ``JOINED`` answers counts. A server that was really removed stays that long,
and its health check takes it out of service.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from relevo.model.discovery import Answer, FoundServer, partly

JOINED: Final = 50
"""Answers that are joined. A server that is in 1 of 10 answers is missing from all of them once in 200 times."""
LOOKED_AT: Final = 10
TURNS: Final = 3
"""This many of the last ``LOOKED_AT`` answers must be turns. A name that fails over to another site and back has only one."""


class Rotation:
    """The recent answers for one name."""

    def __init__(self) -> None:
        self._answers: deque[frozenset[FoundServer]] = deque(maxlen=JOINED)
        self._turns: deque[bool] = deque(maxlen=LOOKED_AT)

    def joined(self, servers: tuple[FoundServer, ...]) -> Answer:
        """Record an answer; return its servers, together with those of the recent answers if they take turns."""
        present = frozenset(servers)
        last = self._answers[-1] if self._answers else present
        appeared, gone = present - last, last - present
        self._turns.append(bool(gone) and any(appeared & earlier for earlier in self._answers))
        self._answers.append(present)
        if sum(self._turns) < TURNS or not present:
            return servers
        union = sorted(present.union(*self._answers), key=lambda server: (server.address, server.port, server.weight or 0))
        return partly(tuple(union), f"each answer names some of its servers; those of {JOINED} are joined")
