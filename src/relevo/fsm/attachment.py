"""Attaches the VIPs of a master at a provider (``address_provider``), verifies that, and corrects it when it changes.

::

    attach ─▶ check ─┬ 0: attached      ─▶ check after 2, 4, 8 s …, up to ``interval``
                     ├ 1: not attached  ─▶ attach after 0, 1, 2, 4 s …, up to ``interval``
                     └ else: unknown    ─▶ after the same delays, attach if that has failed; otherwise check

The other nodes only check, so that wrong credentials are known before a takeover. A provider may act on a request after its
sender has stepped down. For ``MOVE_S`` after a second master, both nodes therefore check every ``QUICK_CHECK_S``.

Invariants:

1. A machine runs one command at a time, and only that of a master attaches.
2. Only a check with status 0 leads to ATTACHED. The exit status of the attach command proves nothing.
3. The delay of a correction starts at 0 again only after the VIPs have stayed for a whole ``interval``, or at the first report of
   a second master in ``MOVE_S``. Two masters that compete for the VIPs therefore make few requests.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from typing import ClassVar, Final

import msgspec

from relevo.backoff import next_delay
from relevo.fsm.base import Rule, Table, find_rule
from relevo.model.readiness import Attachment
from relevo.model.vrrp import AddressProvider

FIRST_RETRY_S: Final = 1.0
QUICK_CHECK_S: Final = 2.0
"""Seconds between checks while the VIPs may move. Providers limit the rate of requests."""
TOLERATED_FAILURES: Final = 1
"""Consecutive checks without an answer that are no problem on a backup."""
MOVE_S: Final = 30.0
"""Seconds that a provider may need to act on a request."""


class Step(enum.StrEnum):
    """A command to run. The values are the keywords."""

    ATTACH_SCRIPT = "attach_script"
    CHECK_SCRIPT = "check_script"


class State(enum.Enum):
    FIRST_REQUEST = enum.auto()  # the provider may need a moment, so one negative check is no problem
    ATTACHING = enum.auto()
    ATTACHED = enum.auto()
    NOT_ATTACHED = enum.auto()
    UNKNOWN = enum.auto()
    BACKUP_UNCHECKED = enum.auto()
    BACKUP = enum.auto()
    BACKUP_ATTACHED = enum.auto()  # the master is expected to attach the VIPs
    BACKUP_STRANDED = enum.auto()  # the VIPs have stayed for too long, or have arrived after the node stepped down


class Symbol(enum.Enum):
    ATTACH_SUCCEEDED = enum.auto()
    ATTACH_FAILED = enum.auto()
    HERE = enum.auto()
    HERE_TOO_LONG = enum.auto()
    ELSEWHERE = enum.auto()
    NO_ANSWER = enum.auto()
    BOTH_COMMANDS_FAILED = enum.auto()
    SECOND_MASTER = enum.auto()


class AttachEnded(msgspec.Struct, frozen=True):
    error: str = ""


class CheckEnded(msgspec.Struct, frozen=True):
    """``is_attached`` is ``None`` if the command has given no answer, because of ``error``."""

    is_attached: bool | None
    error: str = ""


class SecondMaster(msgspec.Struct, frozen=True):
    """This node or a peer has stepped down, and the provider may still act on its request."""


Input = AttachEnded | CheckEnded | SecondMaster
Action = Callable[["AttachmentMachine", float], None]

_MASTER_STATES: Final = {
    State.FIRST_REQUEST: Attachment.ATTACHING,
    State.ATTACHING: Attachment.ATTACHING,
    State.ATTACHED: Attachment.ATTACHED,
    State.NOT_ATTACHED: Attachment.NOT_ATTACHED,
    State.UNKNOWN: Attachment.UNKNOWN,
}
_BACKUP_STATES: Final = {
    State.BACKUP_UNCHECKED: Attachment.ELSEWHERE,
    State.BACKUP: Attachment.ELSEWHERE,
    State.BACKUP_ATTACHED: Attachment.ATTACHED,
    State.BACKUP_STRANDED: Attachment.ATTACHED,
}
_RETRYING: Final = (State.ATTACHING, State.NOT_ATTACHED, State.UNKNOWN)


def _rules(symbol: Symbol, action: Action, *states: State, to: State | None = None) -> Table[State, Symbol, Action]:
    """Return the rules for ``symbol`` in each of ``states``. Without ``to``, the state stays."""
    return {(state, symbol): Rule(action, (to or state,)) for state in states}


class AttachmentMachine:
    """Exists until the node enters or leaves MASTER. ``is_attached`` is the provider's last answer to a backup, if any."""

    def __init__(self, provider: AddressProvider, now: float, *, is_master: bool, is_attached: bool | None = None) -> None:
        self.provider = provider
        self.is_master = is_master
        self.attach_error = ""
        """Why the last attach command has failed, while the VIPs are not known to be attached."""
        self.check_error = ""
        self.was_attached = False
        """Whether a check has confirmed the VIPs since the takeover."""
        self.was_accepted = False
        """Whether the provider has accepted a request since the takeover, although it may not have acted on it yet."""
        self._failures = 0  # consecutive checks without an answer
        self._moved_at = now  # when a master has last requested the VIPs, or a backup has found them
        self._quick_until = -math.inf
        self._retry_s = FIRST_RETRY_S
        self._next = Step.ATTACH_SCRIPT if is_master else Step.CHECK_SCRIPT
        self._due: float | None = now
        if is_master:
            self.state = State.FIRST_REQUEST
        elif is_attached:
            self.state, self._due = State.BACKUP_ATTACHED, now + FIRST_RETRY_S
        else:
            self.state = State.BACKUP_UNCHECKED if is_attached is None else State.BACKUP

    @property
    def attachment(self) -> Attachment:
        if self.is_master:
            return _MASTER_STATES[self.state]
        return Attachment.UNKNOWN if self._failures > TOLERATED_FAILURES else _BACKUP_STATES[self.state]

    @property
    def is_answered(self) -> bool:
        return self.state is not State.BACKUP_UNCHECKED and not self._failures

    def deadline(self) -> float | None:
        """Return when the next command starts; ``None`` while one runs."""
        return self._due

    def expire(self, now: float) -> Step | None:
        """Return the command to start, if one is due."""
        if self._due is None or now < self._due:
            return None
        self._due = None
        return self._next

    def receive(self, event: Input, now: float) -> None:
        if isinstance(event, AttachEnded):
            self.attach_error = event.error
            self.was_accepted |= not event.error
        elif isinstance(event, CheckEnded):
            self.check_error = event.error
            self._failures = self._failures + 1 if event.is_attached is None else 0
        rule = find_rule(self.TRANSITIONS, self.state, self._classify(event, now), "address provider")
        rule.action(self, now)
        (self.state,) = rule.targets

    def _classify(self, event: Input, now: float) -> Symbol:
        match event:
            case AttachEnded(error=error):
                return Symbol.ATTACH_FAILED if error else Symbol.ATTACH_SUCCEEDED
            case CheckEnded(is_attached=None):
                return Symbol.BOTH_COMMANDS_FAILED if self.attach_error else Symbol.NO_ANSWER
            case CheckEnded(is_attached=False):
                return Symbol.ELSEWHERE
            case CheckEnded():
                is_overdue = self.state is State.BACKUP_ATTACHED and now - self._moved_at >= MOVE_S
                return Symbol.HERE_TOO_LONG if is_overdue else Symbol.HERE
        return Symbol.SECOND_MASTER

    # -- actions -----------------------------------------------------------------------------------------------

    def _verify(self, now: float) -> None:
        """A check also follows a failure: a request may succeed although it times out."""
        self._moved_at = now
        self._next, self._due = Step.CHECK_SCRIPT, now

    def _confirm(self, now: float) -> None:
        self.attach_error = ""
        self.was_accepted = self.was_attached = True
        if now - self._moved_at >= self.provider.interval_s:
            self._retry_s = 0.0
        self._check_at_falling_rate(now)

    def _retry_attach(self, now: float) -> None:
        self._retry(Step.ATTACH_SCRIPT, now + self._retry_s)

    def _retry_check(self, now: float) -> None:
        self._retry(Step.CHECK_SCRIPT, now + max(self._retry_s, FIRST_RETRY_S))

    def _retry(self, step: Step, at: float) -> None:
        self._next, self._due = step, at
        self._retry_s = next_delay(self._retry_s, self.provider.interval_s, FIRST_RETRY_S)

    def _note_arrival(self, now: float) -> None:
        self._moved_at = now
        self._check_soon(now)

    def _check_soon(self, now: float) -> None:
        self._check_after(QUICK_CHECK_S, now)

    def _check_at_falling_rate(self, now: float) -> None:
        self._check_after(QUICK_CHECK_S + now - self._moved_at, now)

    def _check_after_interval(self, now: float) -> None:
        self._retry_s = FIRST_RETRY_S
        self._check_after(self.provider.interval_s, now)

    def _check_after(self, pause_s: float, now: float) -> None:
        if now < self._quick_until:
            pause_s = QUICK_CHECK_S
        self._next, self._due = Step.CHECK_SCRIPT, now + min(pause_s, self.provider.interval_s)

    def _keep_checks_quick(self, now: float) -> None:
        self._quick_until = now + MOVE_S

    def _recheck_now(self, now: float) -> None:
        """The report repeats with each advert during a one-way partition, so only the first one ends a delay."""
        if now >= self._quick_until:
            self._retry_s = 0.0
            if self._due is not None:
                self._due = now
        self._keep_checks_quick(now)

    TRANSITIONS: ClassVar[Table[State, Symbol, Action]] = {
        **_rules(Symbol.ATTACH_SUCCEEDED, _verify, State.FIRST_REQUEST, *_RETRYING),
        **_rules(Symbol.ATTACH_FAILED, _verify, State.FIRST_REQUEST, to=State.ATTACHING),
        **_rules(Symbol.ATTACH_FAILED, _verify, *_RETRYING),
        **_rules(Symbol.HERE, _confirm, *_MASTER_STATES, to=State.ATTACHED),
        **_rules(Symbol.ELSEWHERE, _retry_attach, State.FIRST_REQUEST, to=State.ATTACHING),
        **_rules(Symbol.ELSEWHERE, _retry_attach, State.ATTACHED, *_RETRYING, to=State.NOT_ATTACHED),
        **_rules(Symbol.NO_ANSWER, _retry_check, *_MASTER_STATES, to=State.UNKNOWN),
        **_rules(Symbol.BOTH_COMMANDS_FAILED, _retry_attach, State.ATTACHING, State.UNKNOWN, to=State.UNKNOWN),
        **_rules(Symbol.BOTH_COMMANDS_FAILED, _retry_attach, State.NOT_ATTACHED),
        **_rules(Symbol.SECOND_MASTER, _keep_checks_quick, State.FIRST_REQUEST, State.ATTACHING, *_BACKUP_STATES),
        **_rules(Symbol.SECOND_MASTER, _recheck_now, State.ATTACHED, State.NOT_ATTACHED, State.UNKNOWN),
        # A backup:
        **_rules(Symbol.HERE, _note_arrival, State.BACKUP_UNCHECKED, to=State.BACKUP_ATTACHED),
        **_rules(Symbol.HERE, _note_arrival, State.BACKUP, to=State.BACKUP_STRANDED),
        **_rules(Symbol.HERE, _check_soon, State.BACKUP_ATTACHED),
        **_rules(Symbol.HERE, _check_at_falling_rate, State.BACKUP_STRANDED),
        **_rules(Symbol.HERE_TOO_LONG, _check_at_falling_rate, State.BACKUP_ATTACHED, to=State.BACKUP_STRANDED),
        **_rules(Symbol.ELSEWHERE, _check_after_interval, *_BACKUP_STATES, to=State.BACKUP),
        **_rules(Symbol.NO_ANSWER, _retry_check, *_BACKUP_STATES),
    }
