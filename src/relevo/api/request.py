"""The base of the requests in ``schema``, and the request for the status."""

from typing import Any, Final, Generic, TypeVar, get_args

import msgspec

from relevo.errors import ControlError, DaemonInternalError, NoResponse, PartialReload, RelevoError, UnknownName
from relevo.model.snapshot import Snapshot

A = TypeVar("A")
RESPONSE_TIMEOUT_S: Final = 5.0
"""Default response timeout in seconds."""
LONG_TIMEOUT_S: Final = 30.0
"""Timeout in seconds for data plane requests and reloads: listing a million connections takes several seconds."""
LISTING_TIMEOUT_S: Final = 120.0
"""Timeout in seconds for work that lists the connections of IPVS, which takes quadratic time before Linux 6.14."""
_ERRORS: Final = {error.kind: error for error in (ControlError, UnknownName, NoResponse, PartialReload, DaemonInternalError)}


class RequestRefusal(msgspec.Struct, frozen=True, omit_defaults=True):
    """Response to a failed request. ``error`` is the message; ``kind`` is the error type, and later releases may add types."""

    error: str = ""
    kind: str = ""

    @classmethod
    def of(cls, error: RelevoError) -> "RequestRefusal":
        """Convert an error to a response."""
        reason = f"{error} ({error.hint})" if error.hint else str(error)
        return cls(reason, error.kind if isinstance(error, ControlError) else "")

    def as_error(self) -> ControlError:
        """Convert the response back to the error that the daemon raised."""
        return _ERRORS.get(self.kind, ControlError)(self.error)


class _Request(msgspec.Struct, Generic[A], frozen=True, kw_only=True, tag_field="command"):
    """A request with a response of type ``A``. ``by`` identifies the caller in the log; the daemon adds the caller's UID."""

    by: str = ""

    @classmethod
    def response_type(cls) -> Any:
        """Return the type in brackets after the base class: ``Snapshot`` for ``class Status(_Request[Snapshot])``."""
        return get_args(cls.__orig_bases__[0])[0]  # type: ignore[attr-defined]

    @property
    def is_change(self) -> bool:
        """Whether the request modifies state. Such requests are logged with the caller."""
        return False

    @property
    def response_timeout_s(self) -> float:
        return RESPONSE_TIMEOUT_S


class Status(_Request[Snapshot], frozen=True, tag="status"):
    """Return a snapshot of the daemon's state that is at most ``age_s`` seconds old."""

    age_s: float = 0.0
