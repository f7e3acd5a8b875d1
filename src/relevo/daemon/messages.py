"""What several workers and the supervisor say to each other. What only one of them says or hears is in its folder.

The effects of ``relevo.node`` that tell others what has happened are messages themselves.
"""

from __future__ import annotations

import msgspec

from relevo.host.files.key_files import Key
from relevo.model import Configuration
from relevo.model.plan import Step
from relevo.model.process import PlaneAtStop

# -- from a worker ----------------------------------------------------------------------------------------------------


class Ready(msgspec.Struct, frozen=True, tag=True):
    """The worker is ready."""


class Answer(msgspec.Struct, frozen=True):
    """Answers the question of this number."""

    number: int


class StepsTaken(Answer, frozen=True, tag=True):
    """What a reload did, or would do; ``error`` says why that is not known, or not done."""

    steps: tuple[Step, ...] = ()
    error: str = ""


# -- to a worker ------------------------------------------------------------------------------------------------------


class Stop(msgspec.Struct, frozen=True, tag=True):
    """Stop gracefully and end."""

    plane: PlaneAtStop = PlaneAtStop.KEEP_CONNECTIONS


class TakeSnapshot(msgspec.Struct, frozen=True, tag=True):
    """Send a snapshot; the answer is a ``Report``."""

    number: int


class Reload(msgspec.Struct, frozen=True, tag=True):
    """Use this configuration from now on. The answer is ``StepsTaken``.

    ``keys`` are those in the files that it names, which only the supervisor can read: the balancer gets those of synchronisation,
    the director those that adverts are signed with.
    """

    number: int
    configuration: Configuration
    keys: dict[str, Key] = {}


class Rehearse(msgspec.Struct, frozen=True, tag=True):
    """Say what using this configuration would do. The answer is ``StepsTaken``."""

    number: int
    configuration: Configuration
    keys: dict[str, Key] = {}
