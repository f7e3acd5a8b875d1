"""Runs the network probes of all health checks: non-blocking sockets in one epoll set, polled in batches on the asyncio loop.

    engine = Engine(finished)  # finished([(key, result), …]) is called with each batch of results
    engine.start(key, check)

A probe has no task and no stream of its own, which would double the CPU time: ten thousand checks every few seconds are
thousands of connections a second. Beyond ``MAX_STARTING`` at once, probes wait in a queue. A check with several URLs runs one
``ProbeSocket`` after the other, each on its own connection. As in keepalived, the timeout restarts when a probe makes progress.
Only a probe that uses a blocking client library gets a thread, once its server has responded.
"""

from __future__ import annotations

import asyncio
import contextlib
import resource
import select
import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable, Mapping
from ipaddress import ip_address
from typing import Any, Final, Generic, TypeVar

from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.fsm.reporting import Reporter, internal_error
from relevo.fsm.tracebacks import describe_exception
from relevo.host.files.secret_files import Key
from relevo.model.checks import NetworkCheck, TcpCheck, TlsCheck
from relevo.model.server_states import Failure
from relevo.model.tls import Certificate
from relevo.probes.ban_avoidance import BanningServers, PendingGreetings
from relevo.probes.probe_protocol import Exchange, InThread, create_exchange, load_error
from relevo.probes.probe_socket import Outcome, ProbeSocket, connection_error_result, open_error_result
from relevo.probes.tcp import HalfOpenExchange, UnidentifiedExchange, exchange_without_ban
from relevo.probes.tls import TlsContexts

MAX_STARTING: Final = 512
"""Maximum number of probes that compete for the CPU. With more, they could time out although their servers respond."""
STARTING_S: Final = 0.05
"""Seconds after which probes that only wait for their servers no longer count as starting, so that they delay no others."""
MAX_PROBES: Final = 16_384
"""Maximum number of concurrent probes. Each uses a local port, and up to two file descriptors."""
RESERVED_DESCRIPTORS: Final = 512
MAX_QUEUED_S: Final = 5.0
"""Seconds that a probe waits because of ``MAX_PROBES``, before it is reported as not run."""
MAX_THREADS: Final = 2048
"""Maximum number of SQL probes in threads. Scripts need a part of systemd's TasksMax, which is often 4915."""
THREAD_STACK: Final = 2 << 20
"""Stack size of those threads in bytes. With ``checker_no_swap``, all of it is resident."""
TICK_S, LONG_TICK_S = 0.005, 0.02
"""Seconds between two polls while sockets keep becoming ready; the longer one after a poll with ``BUSY_EVENTS`` events."""
BUSY_EVENTS: Final = 8
"""This many events in one poll mean about a thousand checks a second."""
MAX_EVENTS: Final = 256
"""Maximum number of events handled before yielding to the event loop."""
MAX_TIMEOUTS: Final = 10
"""A probe that still makes progress after this many times its timeout is interrupted. keepalived has no such limit."""
STALLED_S: Final = 0.1
"""A timeout that fires this late means that the process was stalled, and may have missed replies that came in time."""
_NOT_READ: Final = Key(error="a reload has removed the check's secret file")

K = TypeVar("K", bound=Hashable)


class Engine(Generic[K]):
    """Runs probes. ``finished`` receives each batch of results, with the keys that were passed to ``start``."""

    def __init__(self, finished: Callable[[list[tuple[K, Result]]], None]) -> None:
        self.tls = TlsContexts()
        self.secrets: Mapping[str, Key] = {}  # the contents of the checks' secret files, by path
        self.has_source_nat: Callable[[str], bool] = lambda _address: False  # whether a server sees clients as this node
        self.runs_trackers = False  # whether the checks are those of ``vrrp_script`` blocks
        self.report_bug: Reporter = lambda _report: None
        self._finished = finished
        self._banning = BanningServers()
        self._greetings = PendingGreetings()
        self._in_thread: set[K] = set()
        self._epoll = select.epoll()
        self._loop = asyncio.get_running_loop()
        # asyncio watches only the epoll set, which is readable when any socket in it is ready.
        self._loop.add_reader(self._epoll.fileno(), self._poll)
        self._tick: asyncio.TimerHandle | None = None  # the next poll, while asyncio is not watching the epoll set
        descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[0] - RESERVED_DESCRIPTORS
        self._max_probes = min(MAX_PROBES, max(MAX_STARTING, descriptors // 2))
        self._waiting: dict[K, tuple[NetworkCheck, float]] = {}  # with the time since which each has waited
        self._queue_timer: asyncio.TimerHandle | None = None  # always set while probes wait
        self._starting: set[K] = set()  # a subset of the running probes
        self._running: dict[K, ProbeSocket[K]] = {}
        self._by_descriptor: dict[int, ProbeSocket[K]] = {}
        # One timer is enough: there is one queue per timeout value, and its probes expire in the order of their last progress.
        self._by_timeout: dict[float, OrderedDict[ProbeSocket[K], None]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._results: dict[K, Result] = {}
        self._reporting: asyncio.Handle | None = None  # the scheduled call that reports the results

    def start(self, key: K, check: NetworkCheck) -> None:
        """Run ``check`` once, as soon as a slot is free. No probe with this key may be in progress."""
        if not self._waiting and self._has_free_slot():
            self._begin(key, check)
            return
        self._waiting[key] = (check, self._loop.time())
        if self._queue_timer is None:
            self._queue_timer = self._loop.call_later(STARTING_S, self._advance_queue)

    def cancel(self, key: K) -> None:
        """Cancel a probe; no result is reported for it."""
        self._waiting.pop(key, None)
        self._results.pop(key, None)
        probe = self._running.pop(key, None)
        if probe is not None:
            self._release(probe)

    def close(self) -> None:
        for key in list(self._running):
            self.cancel(key)
        self._waiting.clear()
        self._banning.close()
        self._greetings.close()
        for handle in (self._timer, self._reporting, self._tick, self._queue_timer):
            if handle is not None:
                handle.cancel()
        self._loop.remove_reader(self._epoll.fileno())
        self._epoll.close()

    # -- the queue ----------------------------------------------------------------------------------------------

    def _has_free_slot(self) -> bool:
        return len(self._starting) < MAX_STARTING and len(self._running) < self._max_probes

    def _advance_queue(self) -> None:
        """Free the slots of the probes that wait for their servers, and report the queued probes that cannot start.

        Without a limit, thousands of probes would start at once, and time out while their replies wait for the CPU. With a limit
        on all running probes, a few hundred dead servers would occupy every slot for their whole timeout, and delay the checks
        of the others. A probe therefore has a slot only until this process has caught up with the ready sockets.
        """
        self._queue_timer = self._loop.call_later(STARTING_S, self._advance_queue) if self._waiting else None
        has_backlog = len(self._epoll.poll(0, MAX_EVENTS)) == MAX_EVENTS
        if not has_backlog:
            self._starting.clear()
        while self._waiting and len(self._running) >= self._max_probes:
            key, (_, since) = next(iter(self._waiting.items()))
            if self._loop.time() - since < MAX_QUEUED_S:
                break
            del self._waiting[key]
            self._add_result(key, Result.not_run(f"the limit of {self._max_probes} concurrent checks is reached"))
        self._report()

    # -- probes -------------------------------------------------------------------------------------------------

    def _begin(self, key: K, check: NetworkCheck) -> None:
        if error := load_error(check) or self._secrets_error(check):
            self._add_result(key, Result.not_run(error))
            return
        self.run(key, self._create_exchange(check))

    def _create_exchange(self, check: NetworkCheck) -> Exchange[Any]:
        if not isinstance(check, TcpCheck) or not (self.runs_trackers or self.has_source_nat(check.connect.address)):
            return create_exchange(check)
        is_local_service = self.runs_trackers and ip_address(check.connect.address).is_loopback
        exchange = exchange_without_ban(check, trusts_port=not is_local_service)
        if not isinstance(exchange, UnidentifiedExchange):
            return exchange
        if is_local_service:
            return HalfOpenExchange(check) if self._banning.skips_connection(check.connect) else exchange
        return HalfOpenExchange(check) if check.connect in self._banning.endpoints else exchange

    def _secrets_error(self, check: NetworkCheck) -> str:
        """Return why the check cannot send its secrets, or an empty string."""
        for secret in check.secrets:
            if secret.file and (error := self.secrets.get(secret.file, _NOT_READ).error):
                return error
            if isinstance(check, TlsCheck) and check.verify and not self.tls.can_verify:
                return "the CA file is unusable, and credentials are not sent to an unverified server"
        return ""

    def run(self, key: K, exchange: Exchange[Any], certificate: Certificate | None = None) -> None:
        """Run an exchange now. ``certificate`` is carried over from the check's previous exchange."""
        timeout_s = exchange.check.connect_timeout_s
        exchange.secret_files = self.secrets
        probe = self._running[key] = ProbeSocket(key, exchange, self._loop.time(), self.tls, certificate)
        self._starting.add(key)
        try:
            if exchange.keeps_connection and (sock := self._greetings.take(exchange.check)):
                probe.resume(sock)
            else:
                probe.open()
            self._epoll.register(probe.descriptor, probe.interest)
        except OSError as error:
            self._finish(probe, open_error_result(error, exchange))
            return
        self._by_descriptor[probe.descriptor] = probe
        if timeout_s not in self._by_timeout:
            self._by_timeout[timeout_s] = OrderedDict()
        self._by_timeout[timeout_s][probe] = None
        if self._timer is None or self._timer.when() > probe.deadline:
            self._set_timer(probe.deadline)

    def _poll(self) -> None:
        """Handle the ready sockets. While several probes have events, a timer does that: a wake-up costs more than an event."""
        has_several_probes = len(self._running) > 1
        ready = self._epoll.poll(0, MAX_EVENTS)
        more_ready = len(ready) == MAX_EVENTS
        for descriptor, events in ready:
            probe = self._by_descriptor[descriptor]
            self._step(probe, events)
            more_ready |= probe.has_more
        if more_ready:
            self._poll_after(0.0)
        elif ready and has_several_probes:
            self._poll_after(LONG_TICK_S if len(ready) >= BUSY_EVENTS else TICK_S)
        elif self._tick is not None:
            self._tick = None
            self._loop.add_reader(self._epoll.fileno(), self._poll)
        self._report()  # last: if the callback raises, polling must continue, or every later check would time out

    def _poll_after(self, delay_s: float) -> None:
        if self._tick is None:
            self._loop.remove_reader(self._epoll.fileno())
        self._tick = self._loop.call_later(delay_s, self._poll)

    def _step(self, probe: ProbeSocket[K], events: int) -> None:
        interest = probe.interest
        outcome: Outcome
        try:
            outcome = probe.handle_events(events)
        except OSError as error:
            outcome = connection_error_result(error)
        except Exception as error:  # a bug in one checker must not stop the polling, and with it all checks
            self.report_bug(internal_error("cannot run a health check", error))
            outcome = Result(Failure.LOCAL_ERROR, describe_exception(error))
        if outcome is None and probe.has_progressed and probe.exchange.restarts_timeout:
            outcome = self._restart_timeout(probe)
        if outcome is not None:
            self._conclude(probe, outcome)
        elif probe.interest != interest:
            self._epoll.modify(probe.descriptor, probe.interest)

    def _conclude(self, probe: ProbeSocket[K], outcome: Result | Exchange[Any] | InThread) -> None:
        """End a probe with its result, or run the check's next exchange."""
        if isinstance(outcome, Result):
            self._identify_server(probe, outcome)
            self._finish(probe, outcome)
        elif isinstance(outcome, InThread):
            self._greetings.forget(probe.exchange.check)
            self._start_thread(probe, outcome)
        else:
            self._release(probe)
            self.run(probe.key, outcome, probe.certificate)

    def _identify_server(self, probe: ProbeSocket[K], result: Result) -> None:
        endpoint = probe.exchange.check.connect
        if result.failure is Failure.CONNECTION_REFUSED:  # another program may listen there next
            self._banning.forget(endpoint)
        elif result.passed and isinstance(probe.exchange, UnidentifiedExchange) and self._banning.is_due(endpoint):
            self._epoll.unregister(probe.descriptor)  # closing does not do that while a duplicate is open
            with contextlib.suppress(OSError):
                self._banning.read_greeting(endpoint, probe.duplicate(), accepts_any=self.runs_trackers)

    def _finish(self, probe: ProbeSocket[K], result: Result) -> None:
        self._release(probe)
        del self._running[probe.key]
        certificate = probe.certificate
        self._add_result(probe.key, result if certificate is None else replace(result, certificate=certificate))

    def _add_result(self, key: K, result: Result) -> None:
        self._results[key] = result
        if self._reporting is None:  # deferred: a probe that cannot open its socket ends inside the caller's `start`
            self._reporting = self._loop.call_soon(self._report)

    def _release(self, probe: ProbeSocket[K]) -> None:
        self._starting.discard(probe.key)
        self._by_descriptor.pop(probe.descriptor, None)
        probe.close()  # this also removes it from the epoll set
        if queue := self._by_timeout.get(probe.exchange.check.connect_timeout_s):
            queue.pop(probe, None)

    def _report(self) -> None:
        """Start queued probes in the free slots, and report the results."""
        if self._reporting is not None:
            self._reporting.cancel()
            self._reporting = None
        while self._waiting and self._has_free_slot():
            key = next(iter(self._waiting))
            check, _ = self._waiting.pop(key)
            self._begin(key, check)
        if self._results:
            results, self._results = self._results, {}
            self._finished(list(results.items()))

    # -- blocking client libraries -----------------------------------------------------------------------------

    def _start_thread(self, probe: ProbeSocket[K], step: InThread) -> None:
        """Lend the probe's socket to a thread. The probe keeps its slot and its deadline."""
        if probe.key in self._in_thread:  # a server can request seconds of password hashing, which nothing interrupts
            self._finish(probe, Result(Failure.TIMEOUT, "the previous login has not finished"))
            return
        if len(self._in_thread) >= MAX_THREADS:
            self._finish(probe, Result.not_run(f"the limit of {MAX_THREADS} concurrent SQL checks is reached"))
            return

        def work() -> None:
            with sock:
                result = step.run(sock, context)
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(self._finish_thread, probe, result)

        check: TlsCheck = probe.exchange.check
        context = self.tls.context(verify=check.verify, check_name=bool(check.sni_name)) if check.tls else None
        self._epoll.unregister(probe.descriptor)
        try:
            sock = probe.lend()
            threading.Thread(target=work, name="probe", daemon=True).start()
        except (OSError, RuntimeError) as error:
            self._finish(probe, Result.not_run(f"cannot start a thread for the check: {error}"))
        else:
            self._in_thread.add(probe.key)

    def _finish_thread(self, probe: ProbeSocket[K], result: Result) -> None:
        self._in_thread.discard(probe.key)
        if self._running.get(probe.key) is probe:  # it has not timed out or been cancelled
            self._finish(probe, result)

    # -- timeouts ----------------------------------------------------------------------------------------------

    def _restart_timeout(self, probe: ProbeSocket[K]) -> Outcome:
        """Restart the timeout of a probe that has made progress; return its outcome if it has run for too long."""
        now, timeout_s = self._loop.time(), probe.exchange.check.connect_timeout_s
        if probe.deadline - probe.started_at > MAX_TIMEOUTS * timeout_s:  # not ``now``, which a stall of this process advances
            return probe.interrupted()
        probe.deadline, probe.has_progressed = now + timeout_s, False
        self._by_timeout[timeout_s].move_to_end(probe)
        return None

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
        for timeout_s, queue in list(self._by_timeout.items()):
            while queue and (first := next(iter(queue))).deadline <= now:
                if first.awaits_data and first.exchange.keeps_connection:
                    self._keep_connection(first)
                self._conclude(first, first.expired())  # this removes it from the queue
            if not queue:
                del self._by_timeout[timeout_s]
        if self._by_timeout:
            self._set_timer(min(next(iter(queue)).deadline for queue in self._by_timeout.values()))
        self._report()

    def _keep_connection(self, probe: ProbeSocket[K]) -> None:
        self._epoll.unregister(probe.descriptor)  # closing does not do that while a duplicate is open
        with contextlib.suppress(OSError):
            self._greetings.keep(probe.exchange.check, probe.duplicate())

    def _extend_timeouts(self, now: float) -> None:
        """Restart the timeouts after a stall.

        After a pause of the virtual machine or heavy swapping, the deadlines of all running probes have passed, although this
        process never sent their requests or read their replies. Failing them would remove healthy servers, all at once.
        """
        for timeout_s, queue in self._by_timeout.items():
            for probe in queue:
                if not probe.timeout_extended:  # only once: even an overloaded process must detect a dead server
                    probe.started_at, probe.deadline, probe.timeout_extended = now, now + timeout_s, True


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
