"""What makes something a part of a node: one concern, in the shape of a machine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar, Protocol, TypeVar

Effect_co = TypeVar("Effect_co", covariant=True)


class Part(Protocol[Effect_co]):
    """One concern of a director or a balancer, which finds it by the kinds of inputs that it takes."""

    INPUTS: ClassVar[tuple[type, ...]]

    def receive(self, observed: Any, now: float) -> Sequence[Effect_co]:
        """Process an input of one of ``INPUTS``."""

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""

    def expire(self, now: float) -> Sequence[Effect_co]:
        """Process every timer that is due; none may be."""
