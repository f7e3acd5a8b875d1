"""The event loop of the proxy data plane: one thread, one epoll, handlers by descriptor, tasks at the end of a batch.

Within a batch of events, descriptors are only closed. Anything that opens one (accepting, reconnecting) is deferred to the end of
the batch, so that a stale event cannot reach a recycled descriptor. The exception is the listener of a new service, for which a
stale event only causes an empty accept. Timers are left to the subclass.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable
from typing import Final

RELAY_EVENTS: Final = select.EPOLLIN | select.EPOLLPRI | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET
"""Events of a relayed socket, edge-triggered."""
BATCH: Final = 512
"""Maximum events per batch."""


class Loop:
    """The loop. ``clock`` is monotonic seconds, and ``now`` its value when the current batch began."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.clock = clock
        self.now = clock()
        self._epoll = select.epoll()
        self._handlers: dict[int, Callable[[int], None]] = {}
        self._deferred: list[Callable[[], None]] = []
        self._stopped = False

    def watch(self, descriptor: int, mask: int, handler: Callable[[int], None]) -> None:
        """Call ``handler`` with the event mask whenever an event of ``mask`` occurs on ``descriptor``."""
        self._handlers[descriptor] = handler
        self._epoll.register(descriptor, mask)

    def rearm(self, descriptor: int) -> None:
        """Have epoll report the events of a relayed socket again if any still apply."""
        self._epoll.modify(descriptor, RELAY_EVENTS)

    def unwatch(self, descriptor: int) -> None:
        """Stop watching a descriptor that is about to be closed."""
        if self._handlers.pop(descriptor, None) is not None:
            self._epoll.unregister(descriptor)

    def closing(self, *descriptors: int) -> None:
        """Remove the handlers of descriptors that are about to be closed; closing removes them from the epoll set."""
        for descriptor in descriptors:
            self._handlers.pop(descriptor, None)

    def defer(self, task: Callable[[], None]) -> None:
        """Run ``task`` when the current batch of events is done."""
        self._deferred.append(task)

    def stop(self) -> None:
        """Leave ``run`` after the current batch."""
        self._stopped = True

    def run(self) -> None:
        """Serve until ``stop``, then close everything."""
        while not self._stopped:
            self.run_once(None)
        self.close()

    def run_once(self, timeout_s: float | None) -> None:
        """Wait for events, at most ``timeout_s``, and handle one batch."""
        events = self._epoll.poll(self._wait_s(timeout_s), BATCH)
        self.now = self.clock()
        for descriptor, mask in events:
            handler = self._handlers.get(descriptor)
            if handler is not None:  # otherwise an earlier event of this batch closed the descriptor
                handler(mask)
        tasks, self._deferred = self._deferred, []  # tasks added by these tasks run after the next batch
        for task in tasks:
            task()
        self._timers()

    def _wait_s(self, timeout_s: float | None) -> float | None:
        """Return how long to wait for events: not at all when tasks are due, else until the next timer."""
        return 0.0 if self._deferred else timeout_s

    def _timers(self) -> None:
        """Run the timers that are due at ``now``; called after every batch."""

    def close(self) -> None:
        self._epoll.close()
