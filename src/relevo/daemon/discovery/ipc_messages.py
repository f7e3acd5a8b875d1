"""Messages between the discovery worker and the supervisor."""

from __future__ import annotations

import msgspec

from relevo.daemon.ipc_messages import Ready, Stop
from relevo.fsm.reporting import Reportable
from relevo.model.discovery import Answer, FoundServer, PartialAnswer, Source


class Start(msgspec.Struct, frozen=True):
    """The worker's initial state: the sources to query, and the contents of their token files."""

    sources: tuple[Source, ...]
    tokens: dict[str, str] = {}


class SourceResult(msgspec.Struct, frozen=True, tag=True):
    """A source's result: its servers, a problem, or both if ``partial`` is set."""

    source: Source
    servers: tuple[FoundServer, ...]
    problem: str = ""
    partial: bool = False
    remark: str = ""

    @classmethod
    def of(cls, source: Source, answer: Answer) -> SourceResult:
        match answer:
            case str():
                return cls(source, (), answer)
            case PartialAnswer(servers=servers, problem=problem, remark=remark):
                return cls(source, servers, problem, partial=True, remark=remark)
            case _:
                return cls(source, answer)

    @property
    def answer(self) -> Answer:
        return PartialAnswer(self.servers, self.problem, self.remark) if self.partial else self.problem or self.servers


class Tokens(msgspec.Struct, frozen=True, tag=True):
    """Authentication tokens by file name. The worker cannot read the files, and some tokens expire after an hour."""

    tokens: dict[str, str]


class ResolveNames(msgspec.Struct, frozen=True, tag=True):
    """A command's result that contains host names, for the worker to resolve."""

    answer: SourceResult


class ForgetSource(msgspec.Struct, frozen=True, tag=True):
    """A source of ``ResolveNames`` was removed from the configuration. If it returns, its first result is treated as new."""

    source: Source


class DirectoryReplaced(msgspec.Struct, frozen=True, tag=True):
    """A file's directory was replaced, so this worker's sandbox no longer covers it. Only a new worker can read the file."""


FromWorker = Ready | Reportable | SourceResult | DirectoryReplaced
ToWorker = Tokens | ResolveNames | ForgetSource | Stop
