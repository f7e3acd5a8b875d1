"""Servers that sources name, beside those of a file: what is believed, and how servers leave.

::

    a source names       in service
    A B C D              A B C D
    B C D E              B C D E       A leaves: it gets no new connections, and is removed a minute later.
    an error             B C D E       A source that fails takes none away.
    F                    B C D E F     More than half would leave at once. The log asks whether that is meant.
    F, after a reload    F             Somebody has read the warning, and agrees.

A name server that answers with nothing is more often broken than right. A wrong answer that is believed ends a service, and a
right one that is doubted keeps servers that their checks remove all the same.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from functools import lru_cache
from ipaddress import ip_address
from itertools import islice
from typing import Final

import msgspec

from relevo.machines.events import Log
from relevo.machines.said import Symptom
from relevo.model import Configuration, VirtualServer
from relevo.model.discovery import Answer, FoundServer, PartialAnswer, Source
from relevo.model.problems import Kind
from relevo.node.found_servers import count_same, real_server, useful

LEAVING_S: Final = 60.0
"""Seconds for the connections of a server that is no longer named."""
PEAK_S: Final = 300.0
"""Seconds in which the largest answer counts: half of the servers may go once, not again and again.

So long must a source name others before those that it does not name any more leave, and so long does a reload accept an answer
after the warning about it.
"""
MAX_FOUND: Final = 16_384
"""Servers that a source may name; the eBPF plane has room for 4096 in a service."""
MAX_WEIGHT: Final = 65_535
LONGEST_ADDRESS: Final = 45
"""Characters of an IPv6 address that ends as one of IPv4 (``INET6_ADDRSTRLEN``)."""

Key = tuple[str, int]
"""Address and port of a server, as its source names it."""
Servers = dict[Key, FoundServer]


class SourceState(msgspec.Struct):
    """One source of a virtual server: the servers that it names, since when, and why its last answer is not used as it is."""

    servers: Servers = msgspec.field(default_factory=dict)
    changed_at: float | None = None
    """``None`` before the first answer: until then the servers are those of a former daemon, or of a former line of the file."""
    problem: str = ""
    unbelieved: Servers | None = None
    """The last answer, if it takes too many servers away; a reload soon after the warning accepts it."""
    warned_at: float = 0.0
    again_at: float | None = None
    """When that answer can be believed."""
    moved_at: float | None = None
    """Since when the source names enough servers, but too few of those that are known."""
    added: set[Key] = msgspec.field(default_factory=set)
    """Those of ``servers`` that were named only by answers that were not believed."""
    counts: deque[tuple[float, int]] = msgspec.field(default_factory=deque)
    """Times and numbers of useful servers, of which each is smaller than the one before: the first is the largest."""

    def most(self, count: int, now: float) -> tuple[float, int]:
        """Return the most servers of the last ``PEAK_S``, and when they were there; ``count`` are there now."""
        while self.counts and self.counts[-1][1] <= count:  # they are older and fewer, and can never be the most again
            self.counts.pop()
        self.counts.append((now, count))
        while self.counts[0][0] <= now - PEAK_S:
            self.counts.popleft()
        return self.counts[0]

    def credible_at(self, known: int, named: int, same: int, share: float, now: float) -> float | None:
        """Return when an answer can be believed: ``now``, later, or only after a reload (``None``).

        These are numbers of useful servers; ``same`` are both known and named. A ``share`` of them must stay.
        """
        most_at, most = self.most(known, now)
        enough = named >= known * share and (named > 0 or not known)  # with ``max_leaving 100`` the last one stays all the same
        if not enough or same >= known * share:
            self.moved_at = None
        elif self.moved_at is None:
            self.moved_at = now
        if not enough:
            return None
        fewer_until = most_at + PEAK_S if known and named < most * share else now
        return fewer_until if self.moved_at is None else max(fewer_until, self.moved_at + PEAK_S)

    def forget_doubt(self) -> None:
        """Forget an answer that was not believed: it is no longer the last one."""
        self.unbelieved = self.again_at = self.moved_at = None


class _Service(msgspec.Struct):
    declared: VirtualServer
    sources: dict[Source, SourceState] = msgspec.field(default_factory=dict)
    former: Servers = msgspec.field(default_factory=dict)
    """Servers of sources that the file no longer has, until the new ones have answered."""
    awaited: set[Source] = msgspec.field(default_factory=set)
    """The new ones."""
    leaving: dict[Key, tuple[FoundServer, float]] = msgspec.field(default_factory=dict)  # until when

    def servers(self) -> dict[Key, tuple[FoundServer, str]]:
        """Return the servers, each with who names it."""
        named = {key: (server, str(source)) for source, state in self.sources.items() for key, server in state.servers.items()}
        if not self.awaited:
            return named
        return {**{key: (server, "a former source") for key, server in self.former.items()}, **named}

    def set(self, source: Source, servers: Servers, now: float, *, answered: bool = False) -> int:
        """Use these servers of a source; return how many are new."""
        before, state = self.servers(), self.sources[source]
        state.servers = servers
        if answered:
            state.changed_at = now
            self.awaited.discard(source)
        return self.compare(before, now)

    def compare(self, before: Mapping[Key, tuple[FoundServer, str]], now: float) -> int:
        """Let those leave that are not named any more; return how many are new."""
        after = self.servers()
        self.leaving = {key: leaver for key, leaver in self.leaving.items() if key not in after}
        self.leaving.update({key: (server, now + LEAVING_S) for key, (server, _) in before.items() if key not in after})
        return sum(key not in before for key in after)


class Discovered:
    """The discovered servers of all virtual servers. ``known`` are those of a former daemon, by virtual server and source."""

    def __init__(self, known: Mapping[str, Mapping[str, Sequence[FoundServer]]] | None = None) -> None:
        self.changes = 0
        """Answers so far that changed servers."""
        self._known = known or {}
        self._services: dict[str, _Service] = {}
        self._answers: dict[Source, Answer] = {}

    def configure(self, configuration: Configuration, now: float) -> list[Log]:
        """Use the sources of these services; an answer that was not believed a moment ago is from now on."""
        former, self._services = self._services, {}
        log: list[Log] = []
        for declared in configuration.virtual_servers:
            if declared.discovery is None:
                continue
            before = former.get(declared.name) or _Service(declared)
            servers_before = before.servers()
            service = self._services[declared.name] = self._carried_over(declared, before, is_new=declared.name not in former)
            kept = {key for state in service.sources.values() for key in state.servers}
            service.former = {key: server for key, (server, _) in servers_before.items() if key not in kept}
            for source, state in service.sources.items():
                if state.unbelieved is not None:
                    log += self._accept(service, source, state.unbelieved, now)
                elif state.changed_at is None and source in self._answers:  # another service has the source already
                    log += self._consider(service, source, self._answers[source], now)
            service.compare(servers_before, now)
        self._known = {}
        sources = {source for service in self._services.values() for source in service.sources}
        self._answers = {source: answer for source, answer in self._answers.items() if source in sources}
        return log

    def _carried_over(self, declared: VirtualServer, before: _Service, *, is_new: bool) -> _Service:
        """Return a service with what is known of its sources from ``before``, or from a former daemon if it ``is_new``."""
        service = _Service(declared, leaving=before.leaving)
        servers = self._known.get(declared.name, {}) if is_new else _by_text(before.sources.items())
        for source in declared.discovery.sources if declared.discovery is not None else ():
            service.sources[source] = before.sources.get(source) or SourceState(_usable(servers.get(str(source), ()))[0])
        if not is_new:
            service.awaited = {each for each in service.sources if each not in before.sources or each in before.awaited}
        return service

    def rehearsed(self, configuration: Configuration, now: float) -> Configuration:
        """Return what ``applied`` would return after ``configure``; nothing changes."""
        copy = deepcopy(self)
        copy.configure(configuration, now)
        return copy.applied(configuration)

    # -- answers -----------------------------------------------------------------------------------------------

    def take(self, source: Source, answer: Answer, now: float) -> list[Log]:
        """Take what a source says, for every service that has it."""
        self._answers[source] = answer
        services = [service for service in self._services.values() if source in service.sources]
        return [line for service in services for line in self._consider(service, source, answer, now)]

    def _consider(self, service: _Service, source: Source, answer: Answer, now: float) -> list[Log]:
        """Use an answer, or only what is new in it."""
        missing = answer.problem if isinstance(answer, PartialAnswer) else ""
        if isinstance(answer, PartialAnswer):
            answer = answer.servers
        servers, wrong = ({}, None) if isinstance(answer, str) else _usable(answer)
        if len(servers) > MAX_FOUND:
            answer = too_many(len(servers))
        state = service.sources[source]
        if isinstance(answer, str):
            state.forget_doubt()
            return self._doubt(service, source, answer, now)
        if wrong is not None and not missing:
            missing = f"'{wrong.address[:60]}' is no server: left out"
        credible_at, problem = self._judge(service, source, servers, now)
        if credible_at is not None and credible_at <= now:
            return self._use(service, source, servers, now, missing)
        state.unbelieved, state.again_at = servers, credible_at
        problem = f"{missing}; {problem}" if missing else problem
        return [*self._add(service, source, servers, now), *self._doubt(service, source, problem, now)]

    @staticmethod
    def _judge(service: _Service, source: Source, servers: Servers, now: float) -> tuple[float | None, str]:
        """Return when an answer can be believed, as ``SourceState.credible_at``, and what is odd about it until then."""
        state, discovery = service.sources[source], service.declared.discovery
        assert discovery is not None
        own = [server for key, server in state.servers.items() if key not in state.added]
        known = useful(service.declared, own or (service.former.values() if source in service.awaited else ()))
        named = useful(service.declared, servers.values())
        same = count_same(known, named) if own else len(named)  # another source may name others
        credible_at = state.credible_at(len(known), len(named), same, (100 - discovery.max_leaving) / 100, now)
        if state.moved_at is None:
            problem = f"it names {len(named)} servers instead of {state.counts[0][1]}"
        else:
            problem = f"it names others in place of {len(known) - same} of {len(known)} servers"
        within = f"within {PEAK_S / 60:g} minutes accepts that" if credible_at is None else "accepts that at once"
        return credible_at, f"{problem}; relevo reload {within}"

    def _add(self, service: _Service, source: Source, servers: Servers, now: float) -> list[Log]:
        """Add the new servers of an answer that is not believed, as many as there is room for."""
        state = service.sources[source]
        others = ((key, server) for key, server in servers.items() if key not in state.servers)
        added = dict(islice(others, max(0, MAX_FOUND - len(state.servers))))
        state.added |= added.keys()
        new = service.set(source, {**state.servers, **added}, now)
        self.changes += new > 0
        return [Log(f"VS {service.declared.name}: {new} new servers")] if new else []

    def _accept(self, service: _Service, source: Source, servers: Servers, now: float) -> list[Log]:
        """Use an answer that was not believed, if the warning is new: a later reload has other reasons, and warns again."""
        state = service.sources[source]
        if now < state.warned_at + PEAK_S:
            state.counts.clear()  # the next answer is compared with this one, and not with what was there before
            return self._use(service, source, servers, now)
        state.problem = ""
        return self._consider(service, source, tuple(servers.values()), now)

    def _use(self, service: _Service, source: Source, servers: Servers, now: float, missing: str = "") -> list[Log]:
        """Use an answer; ``missing`` says what is wrong with a part of it."""
        state = service.sources[source]
        log = [Log(f"VS {service.declared.name}: {source} answers again")] if state.problem and not missing else []
        state.problem = state.problem if state.problem == missing else ""
        state.forget_doubt()
        state.added.clear()
        if servers != state.servers or state.changed_at is None:
            new = service.set(source, servers, now, answered=True)
            self.changes += 1
            log.append(Log(f"VS {service.declared.name}: {source} names {len(servers)} servers, {new} of them new"))
        return [*log, *self._doubt(service, source, missing, now, whole=False)] if missing else log

    @staticmethod
    def _doubt(service: _Service, source: Source, problem: str, now: float, *, whole: bool = True) -> list[Log]:
        """Say what is wrong, once; with the ``whole`` answer, or with a part."""
        state = service.sources[source]
        if problem == state.problem:
            return []
        state.problem, state.warned_at = problem, now
        count = len(state.servers)
        left = (
            "it has no servers from there" if not count else f"its {count} servers stay" if whole else f"{count} servers are used"
        )
        return [Symptom(f"VS {service.declared.name}: {source}: {problem}; {left}", kind=Kind.SOURCE_UNUSABLE)]

    def lacks(self) -> bool:
        """Whether a service has no servers only because a source has not answered yet."""
        for service in self._services.values():
            states = service.sources.values()
            awaits = any(state.changed_at is None for state in states) and not all(state.problem for state in states)
            if awaits and not service.declared.real_servers and not service.servers():
                return True
        return False

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when a server that leaves is to be removed, or an answer that was not believed can be."""
        services = self._services.values()
        leaving = [until for service in services for _, until in service.leaving.values()]
        doubted = [state.again_at for service in services for state in service.sources.values() if state.again_at is not None]
        return min((*leaving, *doubted), default=None)

    def expire(self, now: float) -> list[Log]:
        """Forget the servers that have left, and look again at answers that were not believed."""
        log: list[Log] = []
        for service in self._services.values():
            service.leaving = {key: leaver for key, leaver in service.leaving.items() if leaver[1] > now}
            for source, state in service.sources.items():
                if state.again_at is not None and state.again_at <= now and state.unbelieved is not None:
                    log += self._consider(service, source, tuple(state.unbelieved.values()), now)
        return log

    # -- what becomes of it ------------------------------------------------------------------------------------

    def applied(self, configuration: Configuration) -> Configuration:
        """Return the configuration with the discovered servers."""
        if not self._services:
            return configuration
        services = tuple(
            self._with_servers(service, self._services[service.name]) if service.name in self._services else service
            for service in configuration.virtual_servers
        )
        return msgspec.structs.replace(configuration, virtual_servers=services)

    @staticmethod
    def _with_servers(declared: VirtualServer, service: _Service) -> VirtualServer:
        servers = {server.endpoint: server for server in declared.real_servers}
        for _, (found, source) in sorted(service.servers().items()):
            if (server := real_server(declared, found)) is not None:
                servers.setdefault(server.endpoint, msgspec.structs.replace(server, source=source))  # the file's own word counts
        for _, (found, _until) in sorted(service.leaving.items()):
            server = real_server(declared, found)
            if server is not None and server.endpoint not in servers:
                servers[server.endpoint] = msgspec.structs.replace(server, weight=0, source="a source that no longer names it")
        return msgspec.structs.replace(declared, real_servers=tuple(servers.values()))

    def sources(self) -> Iterator[tuple[str, Source, SourceState]]:
        """Yield every source with the name of its virtual server."""
        for name, service in self._services.items():
            for source, state in service.sources.items():
                yield name, source, state

    def remembered(self) -> dict[str, dict[str, tuple[FoundServer, ...]]]:
        """Return what a next daemon begins with."""
        return {name: _by_text(service.sources.items()) for name, service in self._services.items()}


def _by_text(sources: Iterable[tuple[Source, SourceState]]) -> dict[str, tuple[FoundServer, ...]]:
    """Return the servers of each source by its text, so that they are known when an option of its line is another one."""
    return {str(source): tuple(state.servers.values()) for source, state in sources}


def normal(found: FoundServer) -> FoundServer | None:
    """Return a server with its address as the planes write it; ``None`` if address, port or weight cannot be: a source may lie.

    The values may have other types than they should.
    """
    port, weight = found.port, 0 if found.weight is None else found.weight
    if not (isinstance(found.address, str) and type(port) is int and type(weight) is int):
        return None
    address = _address(found.address) if len(found.address) <= LONGEST_ADDRESS else ""
    if not address or not (0 <= port <= 65_535 and 0 <= weight <= MAX_WEIGHT):
        return None
    return found if address == found.address else FoundServer(address, port, found.weight)


@lru_cache(MAX_FOUND)  # a busy source names the same ones several times a second
def _address(text: str) -> str:
    """Return an address as the planes write it; empty for what is none."""
    try:
        address = str(ip_address(text))
    except ValueError:
        return ""
    return "" if "%" in address else address


def _usable(found: Iterable[FoundServer]) -> tuple[Servers, FoundServer | None]:
    """Return the servers that can be some, and the first other one."""
    servers: Servers = {}
    wrong: FoundServer | None = None
    for named in found:
        if (server := normal(named)) is not None:
            servers[server.address, server.port] = server
        elif wrong is None:
            wrong = named
    return servers, wrong


def too_many(count: int) -> str:
    """Return what is wrong with an answer of so many servers."""
    return f"it names {count} servers, and {MAX_FOUND} are possible"
