"""Runs the network probes of all health checks: non-blocking sockets in one epoll set, polled in batches on the asyncio loop.

    engine = Engine(finished)  # finished([(key, result), …]) is called with each batch of results
    engine.start(key, check)

A probe has no task and no stream of its own, which would double the CPU time: ten thousand checks every few seconds are
thousands of connections a second. Beyond ``MAX_PROBES`` at once, probes wait in a queue. A check with several URLs runs one
``Conversation`` after the other, each on its own connection.
"""

from __future__ import annotations

import asyncio
import select
from collections import deque
from collections.abc import Callable, Hashable
from typing import Any, Final, Generic, TypeVar

from msgspec.structs import replace

from relevo.fsm.check import Failure, Result
from relevo.model.certificate import Certificate
from relevo.model.checks import NetworkCheck
from relevo.probes.probe_protocol import Exchange, begin
from relevo.probes.probe_socket import Conversation, Outcome, cannot_ask, failed
from relevo.probes.tls import TlsContexts

MAX_PROBES: Final = 512
"""Maximum number of concurrent probes; each uses a file descriptor."""
TICK_S, LONG_TICK_S = 0.005, 0.02
"""Seconds between two polls while sockets keep becoming ready; the longer one after a poll with ``MANY`` events."""
MANY: Final = 8
"""This many events in one poll mean about a thousand checks a second."""
BATCH: Final = 256
"""Maximum number of events handled before yielding to the event loop."""
STALLED_S: Final = 0.1
"""A timeout that fires this late means that the process was stalled, and may have missed replies that came in time."""

K = TypeVar("K", bound=Hashable)


class Engine(Generic[K]):
    """Runs probes. ``finished`` receives each batch of results, with the keys that were passed to ``start``."""

    def __init__(self, finished: Callable[[list[tuple[K, Result]]], None]) -> None:
        self.tls = TlsContexts()
        self._finished = finished
        self._epoll = select.epoll()
        self._loop = asyncio.get_running_loop()
        # asyncio watches only the epoll set, which is readable when any socket in it is ready.
        self._loop.add_reader(self._epoll.fileno(), self._begin_ticking)
        self._tick: asyncio.TimerHandle | None = None  # the next poll, while asyncio is not watching the epoll set
        self._waiting: dict[K, NetworkCheck] = {}
        self._running: dict[K, Conversation[K]] = {}
        self._by_descriptor: dict[int, Conversation[K]] = {}
        # One timer is enough: there is one queue per timeout value, and its probes expire in the order in which they started.
        self._by_limit: dict[float, deque[Conversation[K]]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._results: dict[K, Result] = {}
        self._reporting: asyncio.Handle | None = None  # the scheduled call that reports the results

    def start(self, key: K, check: NetworkCheck) -> None:
        """Run ``check`` once, as soon as a slot is free. No probe with this key may be in progress."""
        if len(self._running) < MAX_PROBES:
            self.run(key, begin(check))
        else:
            self._waiting[key] = check

    def cancel(self, key: K) -> None:
        """Cancel a probe; no result is reported for it."""
        self._waiting.pop(key, None)
        self._results.pop(key, None)
        conversation = self._running.pop(key, None)
        if conversation is not None:
            self._release(conversation)

    def close(self) -> None:
        """Cancel all probes, and close the epoll set."""
        for key in list(self._running):
            self.cancel(key)
        self._waiting.clear()
        for handle in (self._timer, self._reporting, self._tick):
            if handle is not None:
                handle.cancel()
        self._loop.remove_reader(self._epoll.fileno())
        self._epoll.close()

    # -- probes ------- -----------------------------------------------------------------------------------------

    def run(self, key: K, exchange: Exchange[Any], certificate: Certificate | None = None) -> None:
        """Run an exchange now. ``certificate`` is carried over from the check's previous exchange."""
        limit_s = exchange.check.connect_timeout_s
        conversation = self._running[key] = Conversation(key, exchange, self._loop.time() + limit_s, self.tls, certificate)
        try:
            conversation.open()
            self._epoll.register(conversation.descriptor, conversation.interest)
        except OSError as error:
            self._end(conversation, cannot_ask(error, exchange))
            return
        self._by_descriptor[conversation.descriptor] = conversation
        if limit_s not in self._by_limit:
            self._by_limit[limit_s] = deque()
        self._by_limit[limit_s].append(conversation)
        if self._timer is None or self._timer.when() > conversation.ends_at:
            self._set_timer(conversation.ends_at)

    def _begin_ticking(self) -> None:
        """Switch from waiting to polling, for as long as events keep coming: under load a wake-up costs more than an event."""
        self._loop.remove_reader(self._epoll.fileno())
        self._read()

    def _read(self) -> None:
        ready = self._epoll.poll(0, BATCH)
        more_ready = len(ready) == BATCH
        for descriptor, events in ready:
            conversation = self._by_descriptor[descriptor]
            self._step(conversation, events)
            more_ready |= conversation.has_more
        if more_ready:
            self._tick = self._loop.call_later(0.0, self._read)
        elif ready:
            self._tick = self._loop.call_later(LONG_TICK_S if len(ready) >= MANY else TICK_S, self._read)
        else:
            self._tick = None
            self._loop.add_reader(self._epoll.fileno(), self._begin_ticking)
        self._report()  # last: if the callback raises, polling must continue, or every later check would time out

    def _step(self, conversation: Conversation[K], events: int) -> None:
        interest = conversation.interest
        outcome: Outcome
        try:
            outcome = conversation.on(events)
        except OSError as error:
            outcome = failed(error)
        except Exception as error:  # a bug in one checker must not stop the polling, and with it all checks
            outcome = Result(Failure.LOCAL, f"{type(error).__name__}: {error}")
        if isinstance(outcome, Result):
            self._end(conversation, outcome)
        elif outcome is not None:
            self._release(conversation)
            self.run(conversation.key, outcome, conversation.certificate)
        elif conversation.interest != interest:
            self._epoll.modify(conversation.descriptor, conversation.interest)

    def _end(self, conversation: Conversation[K], result: Result) -> None:
        self._release(conversation)
        del self._running[conversation.key]
        certificate = conversation.certificate
        self._results[conversation.key] = result if certificate is None else replace(result, certificate=certificate)
        if self._reporting is None:  # deferred: a probe that cannot open its socket ends inside the caller's `start`
            self._reporting = self._loop.call_soon(self._report)

    def _release(self, conversation: Conversation[K]) -> None:
        self._by_descriptor.pop(conversation.descriptor, None)
        conversation.close()  # this also removes it from the epoll set
        # Only the head of the queue is cleaned up: finished entries behind a running one stay, as searching would cost more.
        queue = self._by_limit.get(conversation.exchange.check.connect_timeout_s)
        while queue and queue[0].ended:
            queue.popleft()

    def _report(self) -> None:
        """Start queued probes in the free slots, and report the results."""
        if self._reporting is not None:
            self._reporting.cancel()
            self._reporting = None
        while self._waiting and len(self._running) < MAX_PROBES:
            key = next(iter(self._waiting))
            self.run(key, begin(self._waiting.pop(key)))
        if self._results:
            results, self._results = self._results, {}
            self._finished(list(results.items()))

    # -- timeouts ----------------------------------------------------------------------------------------------

    def _set_timer(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(at, self._expire)

    def _expire(self) -> None:
        assert self._timer is not None
        now, due = self._loop.time(), self._timer.when()
        self._timer = None
        if now - due >= STALLED_S:
            self._extend_timeouts(now)
        for limit_s, queue in list(self._by_limit.items()):
            while queue and queue[0].ends_at <= now:
                self._end(queue[0], queue[0].exchange.expired())  # this removes it from the queue
            if not queue:
                del self._by_limit[limit_s]
        if self._by_limit:
            self._set_timer(min(queue[0].ends_at for queue in self._by_limit.values()))
        self._report()

    def _extend_timeouts(self, now: float) -> None:
        """Restart the timeouts after a stall, so that no server is marked down because this process was delayed."""
        for limit_s, queue in self._by_limit.items():
            for conversation in queue:
                if not conversation.allowed_again:  # only once: even an overloaded process must detect a dead server
                    conversation.ends_at, conversation.allowed_again = now + limit_s, True


async def run_probe(check: NetworkCheck, tls: TlsContexts | None = None) -> Result:
    """Run ``check`` once, over TLS with the settings of ``tls``."""
    return await run_exchange(begin(check), tls)


async def run_exchange(exchange: Exchange[Any], tls: TlsContexts | None = None) -> Result:
    """Run one exchange, and those that follow it."""
    done: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    engine: Engine[int] = Engine(lambda results: done.set_result(results[0][1]))
    engine.tls = tls or engine.tls
    try:
        engine.run(0, exchange)
        return await done
    finally:
        engine.close()
