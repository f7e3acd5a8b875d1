"""What the discovery worker and the supervisor say to each other."""

from __future__ import annotations

import msgspec

from relevo.daemon.messages import Ready, Stop
from relevo.fsm.reporting import Said
from relevo.model.discovery import Answer, FoundServer, PartialAnswer, Source


class Start(msgspec.Struct, frozen=True):
    """What the worker begins with: whom to ask, and the ``tokens`` in the files that they name."""

    sources: tuple[Source, ...]
    tokens: dict[str, str] = {}


class SourceAnswer(msgspec.Struct, frozen=True, tag=True):
    """What a source of real servers says: all of them, what is wrong, or ``partly`` both."""

    source: Source
    servers: tuple[FoundServer, ...]
    problem: str = ""
    partly: bool = False
    remark: str = ""

    @classmethod
    def of(cls, source: Source, answer: Answer) -> SourceAnswer:
        """Return the message with an answer."""
        match answer:
            case str():
                return cls(source, (), answer)
            case PartialAnswer(servers=servers, problem=problem, remark=remark):
                return cls(source, servers, problem, partly=True, remark=remark)
            case _:
                return cls(source, answer)

    @property
    def answer(self) -> Answer:
        """The answer in the message."""
        return PartialAnswer(self.servers, self.problem, self.remark) if self.partly else self.problem or self.servers


class Tokens(msgspec.Struct, frozen=True, tag=True):
    """What sources of real servers want to see, by file: the worker cannot read them, and some last for an hour."""

    tokens: dict[str, str]


class Names(msgspec.Struct, frozen=True, tag=True):
    """An answer with names in place of addresses, of a source that the supervisor asks: the worker finds their addresses."""

    answer: SourceAnswer


class Forget(msgspec.Struct, frozen=True, tag=True):
    """A source of ``Names`` has left the file. If it comes back, its first answer is new."""

    source: Source


class FolderReplaced(msgspec.Struct, frozen=True, tag=True):
    """A file is in another folder than the one that this worker may read: only a new worker can read it."""


FromWorker = Ready | Said | SourceAnswer | FolderReplaced
ToWorker = Tokens | Names | Forget | Stop
