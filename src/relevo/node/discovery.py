"""Merges discovered real servers into the configuration, and guards against answers that would remove too many of them.

    discovered.configure(configuration, now)
    discovered.take(source, answer, now)  # for every answer of DNS, Consul, etcd, …
    configuration = discovered.applied(configuration)

With the default ``max_leaving`` of 50 %:

    answer               in service
    A B C D              A B C D
    B C D E              B C D E       A is drained: it gets weight 0, and is removed a minute later.
    an error             B C D E       A source that fails removes no server.
    F                    B C D E F     The answer is held back: only its additions are used, and a warning is logged.
    F, after a reload    F             A reload soon after the warning confirms the answer. For a registry, five minutes do.

The guard errs on the side of keeping servers. Trusting a wrong answer takes a service down, while holding back a right answer
only keeps dead servers, which their health checks remove anyway.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from functools import lru_cache
from hashlib import sha256
from ipaddress import ip_address
from itertools import islice
from typing import Final

import msgspec

from relevo.machines.events import Log
from relevo.machines.said import Symptom
from relevo.model import Configuration, VirtualServer
from relevo.model.discovery import Answer, FoundServer, PartialAnswer, Source, SourceKind
from relevo.model.problems import Kind
from relevo.node.found_servers import count_same, real_server, useful

LEAVING_S: Final = 60.0
"""Seconds for which a server that is no longer listed keeps its connections."""
PEAK_S: Final = 300.0
"""The time window of the guard, in seconds. It has three uses:

- An answer is compared with the largest one in this window, so that a series of answers cannot halve a pool again and again.
- An answer that replaces most servers by others, or a much shorter one of a registry, is accepted when it has stood this long.
- A reload confirms a held-back answer only within this time after the warning.
"""
REGISTRIES: Final = frozenset((SourceKind.KUBERNETES, SourceKind.CONSUL, SourceKind.ETCD))
"""Sources that say when an answer is not whole. A file, a command or a name server may lose most servers and not know it."""
MAX_FOUND: Final = 16_384
"""The most servers that a source may list; the eBPF plane has room for 4096 in a service."""
MAX_WEIGHT: Final = 65_535
LONGEST_ADDRESS: Final = 45
"""Characters of the longest IPv6 address, which ends in IPv4 notation (``INET6_ADDRSTRLEN``)."""

Key = tuple[str, int]
"""The address and port of a server, as its source lists them."""
Servers = dict[Key, FoundServer]


class Discovered:
    """The discovered servers of all virtual servers. ``known`` is the result of ``remembered`` before a restart."""

    def __init__(self, known: Mapping[str, Mapping[str, Sequence[FoundServer]]] | None = None) -> None:
        self.changes = 0
        """Counts the answers that have changed servers."""
        self._known = known or {}
        self._services: dict[str, _Service] = {}
        self._answers: dict[Source, Answer] = {}

    def configure(self, configuration: Configuration, now: float, running: Configuration | None = None) -> list[Log]:
        """Follow a new configuration in place of the ``running`` one. That confirms answers that were held back just before."""
        previous = {service.name: service for service in running.virtual_servers} if running else {}
        former, self._services = self._services, {}
        log: list[Log] = []
        for declared in configuration.virtual_servers:
            if declared.discovery is None:
                continue
            before = former.get(declared.name) or _without_source(declared, previous.get(declared.name))
            servers_before = before.servers()
            service = self._services[declared.name] = self._carried_over(declared, before, is_new=declared.name not in former)
            kept = {key for state in service.sources.values() for key in state.servers}
            service.former = {key: server for key, (server, _) in servers_before.items() if key not in kept}
            for source, state in service.sources.items():
                if state.held_back is not None:
                    log += self._confirm(service, source, state.held_back, now)
                elif state.changed_at is None and source in self._answers:  # another service already uses this source
                    log += self._consider(service, source, self._answers[source], now)
            service.drain_missing(servers_before, now)
        self._known = {}
        sources = {source for service in self._services.values() for source in service.sources}
        self._answers = {source: answer for source, answer in self._answers.items() if source in sources}
        return log

    def _carried_over(self, declared: VirtualServer, before: _Service, *, is_new: bool) -> _Service:
        """Return a service whose sources start with their servers from before the reload, or from before the restart."""
        assert declared.discovery is not None
        service = _Service(declared, leaving=before.leaving)
        removed = {source: state for source, state in before.sources.items() if source not in declared.discovery.sources}
        remembered = self._known.get(declared.name, {}) if is_new else _by_text(removed)
        heirs = {str(source): source for source in declared.discovery.sources}  # of commands with one text, the last
        for source in declared.discovery.sources:
            if source in before.sources:
                service.sources[source] = before.sources[source]
            else:
                inherited = remembered.get(str(source), ()) if heirs[str(source)] == source else ()
                servers, _ = _usable(remembered.get(_exact_text(source), inherited))
                service.sources[source] = SourceState(servers)
            if source in before.awaited or not (is_new or source in before.sources):
                service.awaited.add(source)
        return service

    def rehearsed(self, configuration: Configuration, now: float, running: Configuration | None = None) -> Configuration:
        """Return the result of ``applied`` after a reload with this configuration, without changing anything."""
        copy = deepcopy(self)
        copy.configure(configuration, now, running)
        return copy.applied(configuration)

    # -- answers -----------------------------------------------------------------------------------------------

    def take(self, source: Source, answer: Answer, now: float) -> list[Log]:
        """Process an answer of a source, for every service that uses the source."""
        self._answers[source] = answer
        log: list[Log] = []
        for service in self._services.values():
            if source in service.sources:
                log += self._consider(service, source, answer, now) + self._remark(service, source, answer)
        return log

    @staticmethod
    def _remark(service: _Service, source: Source, answer: Answer) -> list[Log]:
        """Log the remark of an answer, unless it is the one logged last: the same lock may be taken every second."""
        state = service.sources[source]
        if not isinstance(answer, PartialAnswer) or answer.remark in ("", state.remark):
            return []
        state.remark = answer.remark
        return [Log(f"VS {service.declared.name}: {source}: {answer.remark}")]

    def _consider(self, service: _Service, source: Source, answer: Answer, now: float) -> list[Log]:
        """Reject an answer, accept it, or hold it back."""
        if isinstance(answer, str):
            return self._reject(service, source, answer, now)
        listed, defect = (answer.servers, answer.problem) if isinstance(answer, PartialAnswer) else (answer, "")
        servers, invalid = _usable(listed)
        if len(servers) > MAX_FOUND:
            return self._reject(service, source, too_many(len(servers)), now)
        if invalid is not None and not defect:
            defect = f"'{invalid.address[:60]}' is no server: left out"

        accept_at, problem = self._judge(service, source, servers, now, whole=not defect and source.kind in REGISTRIES)
        if accept_at is not None and accept_at <= now:
            return self._accept(service, source, servers, now, defect)

        state = service.sources[source]
        state.held_back, state.defect, state.accept_at = servers, defect, accept_at
        log = self._add_provisionally(service, source, servers, now)
        return log + self._warn(service, source, f"{defect}; {problem}" if defect else problem, now)

    def _reject(self, service: _Service, source: Source, problem: str, now: float) -> list[Log]:
        service.sources[source].drop_held_back()
        return self._warn(service, source, problem, now)

    @staticmethod
    def _judge(service: _Service, source: Source, servers: Servers, now: float, *, whole: bool) -> tuple[float | None, str]:
        """Return when an answer may be accepted (see ``SourceState.acceptable_at``), and the warning to give until then."""
        state, discovery = service.sources[source], service.declared.discovery
        assert discovery is not None
        accepted = [server for key, server in state.servers.items() if key not in state.provisional]
        listed = useful(service.declared, servers.values())
        if accepted:
            in_use = useful(service.declared, accepted)
            common = count_same(in_use, listed)
        else:  # a new source must list enough servers to replace the former source's, but they may all be different
            in_use = useful(service.declared, service.former.values() if source in service.awaited else ())
            common = len(listed)
        # Only Kubernetes may empty a pool: it gives the addresses of pods that are gone to others, which may pass the checks.
        whole &= bool(listed) or source.kind is SourceKind.KUBERNETES
        accept_at = state.acceptable_at(len(in_use), len(listed), common, (100 - discovery.max_leaving) / 100, now, whole=whole)
        if state.replaced_at is None:
            problem = f"it names {len(listed)} servers instead of {state.counts[0][1]}"
            if state.shrunk_at is not None:
                problem += f", which counts after {PEAK_S / 60:g} minutes"
        else:
            problem = f"it names others in place of {len(in_use) - common} of {len(in_use)} servers"
        remedy = f"within {PEAK_S / 60:g} minutes accepts that" if accept_at is None else "accepts that at once"
        return accept_at, f"{problem}; relevo reload {remedy}"

    def _accept(self, service: _Service, source: Source, servers: Servers, now: float, defect: str = "") -> list[Log]:
        """Use an answer. ``defect`` describes the part of it that was unusable, if any."""
        state = service.sources[source]
        log: list[Log] = []
        if state.problem and not defect:
            log.append(Log(f"VS {service.declared.name}: {source} answers again"))
        if state.problem != defect:
            state.problem = ""
        state.drop_held_back()
        state.provisional.clear()
        if servers != state.servers or state.changed_at is None:
            new = service.update(source, servers, now, answered=True)
            self.changes += 1
            log.append(Log(f"VS {service.declared.name}: {source} names {len(servers)} servers, {new} of them new"))
        if defect:
            log += self._warn(service, source, defect, now, accepted=True)
        return log

    def _add_provisionally(self, service: _Service, source: Source, servers: Servers, now: float) -> list[Log]:
        """Use the additions of a held-back answer, up to ``MAX_FOUND`` servers in all."""
        state = service.sources[source]
        additions = ((key, server) for key, server in servers.items() if key not in state.servers)
        added = dict(islice(additions, max(0, MAX_FOUND - len(state.servers))))
        state.provisional |= added.keys()
        new = service.update(source, state.servers | added, now)
        if not new:
            return []
        self.changes += 1
        return [Log(f"VS {service.declared.name}: {new} new servers")]

    def _confirm(self, service: _Service, source: Source, servers: Servers, now: float) -> list[Log]:
        """Accept a held-back answer at a reload. A reload long after the warning has other reasons, and only repeats it."""
        state = service.sources[source]
        if now < state.warned_at + PEAK_S:
            state.counts.clear()  # compare the next answer with this one, not with the peak before it
            return self._accept(service, source, servers, now, state.defect)
        state.problem = ""
        return self._consider(service, source, PartialAnswer(tuple(servers.values()), state.defect), now)

    @staticmethod
    def _warn(service: _Service, source: Source, problem: str, now: float, *, accepted: bool = False) -> list[Log]:
        """Report a problem unless it is the one reported last. ``accepted``: the rest of the answer is used."""
        state = service.sources[source]
        if problem == state.problem:
            return []
        state.problem, state.warned_at = problem, now
        if not state.servers:
            consequence = "it has no servers from there"
        elif accepted:
            consequence = f"{len(state.servers)} servers are used"
        else:
            consequence = f"its {len(state.servers)} servers stay"
        return [Symptom(f"VS {service.declared.name}: {source}: {problem}; {consequence}", kind=Kind.SOURCE_UNUSABLE)]

    def lacks(self) -> bool:
        """Whether a service is without servers only because a source has not answered yet."""
        for service in self._services.values():
            states = service.sources.values()
            is_waiting = any(state.changed_at is None for state in states) and not all(state.problem for state in states)
            if is_waiting and not service.declared.real_servers and not service.servers():
                return True
        return False

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when the next drained server is removed, or the next held-back answer is judged again."""
        times = []
        for service in self._services.values():
            times += [until for _, until in service.leaving.values()]
            times += [state.accept_at for state in service.sources.values() if state.accept_at is not None]
        return min(times, default=None)

    def expire(self, now: float) -> list[Log]:
        """Remove the servers whose draining has ended, and judge held-back answers again."""
        log: list[Log] = []
        for service in self._services.values():
            service.leaving = {key: (server, until) for key, (server, until) in service.leaving.items() if until > now}
            for source, state in service.sources.items():
                if state.held_back is not None and state.accept_at is not None and state.accept_at <= now:
                    log += self._consider(service, source, PartialAnswer(tuple(state.held_back.values()), state.defect), now)
        return log

    # -- results -----------------------------------------------------------------------------------------------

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
        for _, (discovered, source) in sorted(service.servers().items()):
            if (server := real_server(declared, discovered)) is not None:
                servers.setdefault(server.endpoint, msgspec.structs.replace(server, source=source))  # a declared server wins
        for _, (discovered, _until) in sorted(service.leaving.items()):
            server = real_server(declared, discovered)
            if server is not None and server.endpoint not in servers:
                servers[server.endpoint] = msgspec.structs.replace(server, weight=0, source="a source that no longer names it")
        return msgspec.structs.replace(declared, real_servers=tuple(servers.values()))

    def sources(self) -> Iterator[tuple[str, Source, SourceState]]:
        """Yield every source with the name of its virtual server."""
        for name, service in self._services.items():
            for source, state in service.sources.items():
                yield name, source, state

    def remembered(self) -> dict[str, dict[str, tuple[FoundServer, ...]]]:
        """Return the servers by virtual server and source, to be stored for the next start."""
        return {name: _by_text(service.sources) for name, service in self._services.items()}


class _Service(msgspec.Struct):
    """The discovered servers of one virtual server."""

    declared: VirtualServer
    sources: dict[Source, SourceState] = {}
    awaited: set[Source] = set()
    """The sources that a reload has added, and that have not answered yet."""
    former: Servers = {}
    """The servers that a reload has removed, with their source or from the file. They stay while a source is ``awaited``."""
    leaving: dict[Key, tuple[FoundServer, float]] = {}
    """The servers that are being drained, each with the time of its removal."""

    def servers(self) -> dict[Key, tuple[FoundServer, str]]:
        """Return the servers in use, each with the name of its source."""
        listed = {key: (server, str(source)) for source, state in self.sources.items() for key, server in state.servers.items()}
        if not self.awaited:
            return listed
        return {key: (server, "a former source") for key, server in self.former.items()} | listed

    def update(self, source: Source, servers: Servers, now: float, *, answered: bool = False) -> int:
        """Replace the servers of a source; return how many are new to the service."""
        before, state = self.servers(), self.sources[source]
        state.servers = servers
        if answered:
            state.changed_at = now
            self.awaited.discard(source)
        return self.drain_missing(before, now)

    def drain_missing(self, before: Mapping[Key, tuple[FoundServer, str]], now: float) -> int:
        """Start to drain the servers of ``before`` that are no longer listed; return how many servers are new."""
        after = self.servers()
        self.leaving = {key: leaver for key, leaver in self.leaving.items() if key not in after}
        for key, (server, _) in before.items():
            if key not in after:
                self.leaving[key] = (server, now + LEAVING_S)
        return len(after.keys() - before.keys())


class SourceState(msgspec.Struct):
    """The state of one source of one virtual server."""

    servers: Servers = {}
    """The servers in use."""
    changed_at: float | None = None
    """``None`` before the first accepted answer. Until then ``servers`` are those from before the restart or reload."""
    problem: str = ""
    """Why the last answer is not used as it is; empty if it is."""
    warned_at: float = 0.0
    remark: str = ""
    held_back: Servers | None = None
    """The last answer, if it would remove too many servers."""
    defect: str = ""
    """What was wrong with the answer of ``held_back``."""
    accept_at: float | None = None
    """When ``held_back`` is judged again; ``None`` if only a reload can confirm it."""
    replaced_at: float | None = None
    """Since when the source lists enough servers, but too few of those in use."""
    shrunk_at: float | None = None
    """Since when a registry's whole answers list too few servers."""
    provisional: set[Key] = set()
    """The ``servers`` that come from held-back answers. They do not count when the next answer is judged."""
    counts: deque[tuple[float, int]] = msgspec.field(default_factory=deque)
    """A sliding maximum over ``PEAK_S``: times and numbers of servers, in descending order of the numbers."""

    def acceptable_at(self, in_use: int, listed: int, common: int, share: float, now: float, *, whole: bool) -> float | None:
        """Return when an answer may be accepted: ``now``, a later time, or ``None`` if it needs a reload.

        ``in_use`` servers are there now, the answer has ``listed`` ones, and ``common`` are in both. A ``share`` must remain.
        ``whole``: the source vouches for the answer, so it only has to stand for a while.
        """
        peak_at, peak = self._peak(in_use, now)
        if listed < in_use * share or (in_use and not listed):  # also with ``max_leaving 100``
            self.replaced_at = None
            if not whole:
                self.shrunk_at = None
                return None
            if self.shrunk_at is None:
                self.shrunk_at = now
            return self.shrunk_at + PEAK_S
        self.shrunk_at = None
        accept_at = peak_at + PEAK_S if in_use and listed < peak * share else now
        if common >= in_use * share:
            self.replaced_at = None
            return accept_at
        if self.replaced_at is None:
            self.replaced_at = now
        return max(accept_at, self.replaced_at + PEAK_S)

    def _peak(self, count: int, now: float) -> tuple[float, int]:
        """Record the present number of servers; return the time and value of the maximum in the last ``PEAK_S``."""
        while self.counts and self.counts[-1][1] <= count:  # older and not larger: these can never be the maximum again
            self.counts.pop()
        self.counts.append((now, count))
        while self.counts[0][0] <= now - PEAK_S:
            self.counts.popleft()
        return self.counts[0]

    def drop_held_back(self) -> None:
        """Forget the held-back answer, because a newer one has come."""
        self.held_back = self.accept_at = self.replaced_at = self.shrunk_at = None


def _without_source(declared: VirtualServer, previous: VirtualServer | None) -> _Service:
    """Return the state of a service that gets its first sources: the written servers that they replace await their answers."""
    assert declared.discovery is not None
    service, kept = _Service(declared), {server.endpoint for server in declared.real_servers}
    for server in previous.real_servers if previous else ():
        if server.endpoint not in kept:
            key = server.endpoint.address, server.endpoint.port or (0 if declared.group else declared.endpoint.port)
            service.former[key] = FoundServer(*key, server.weight)
    if service.former:
        service.awaited.update(declared.discovery.sources)
    return service


def _by_text(sources: Mapping[Source, SourceState]) -> dict[str, tuple[FoundServer, ...]]:
    """Return the servers by the text of their source, which stays the same when only an option of the source changes."""
    uses = Counter(map(str, sources))
    return {
        _exact_text(source) if uses[str(source)] > 1 else str(source): tuple(state.servers.values())
        for source, state in sources.items()
    }


def _exact_text(source: Source) -> str:
    """Return a text that tells the commands of one program apart, by a digest: their arguments may hold secrets."""
    if source.command is None:
        return str(source)
    return f"{source} {sha256(ascii(source.command.argv).encode()).hexdigest()[:8]}"


# -- validation --------------------------------------------------------------------------------------------------------


def normal(server: FoundServer) -> FoundServer | None:
    """Return the server with its address in canonical form; ``None`` if its address, port or weight is invalid."""
    port, weight = server.port, 0 if server.weight is None else server.weight
    # The values come from a foreign JSON document, and may have any type.
    if not (isinstance(server.address, str) and type(port) is int and type(weight) is int):
        return None
    address = _address(server.address) if len(server.address) <= LONGEST_ADDRESS else ""
    if not address or not (0 <= port <= 65_535 and 0 <= weight <= MAX_WEIGHT):
        return None
    return server if address == server.address else FoundServer(address, port, server.weight)


@lru_cache(MAX_FOUND)  # a busy source lists the same addresses several times a second
def _address(text: str) -> str:
    """Return an IP address in canonical form; empty if it is invalid or has a zone."""
    try:
        address = str(ip_address(text))
    except ValueError:
        return ""
    return "" if "%" in address else address


def _usable(listed: Iterable[FoundServer]) -> tuple[Servers, FoundServer | None]:
    """Return the valid servers, and the first invalid one."""
    servers: Servers = {}
    invalid: FoundServer | None = None
    for candidate in listed:
        server = normal(candidate)
        if server is not None:
            servers[server.address, server.port] = server
        elif invalid is None:
            invalid = candidate
    return servers, invalid


def too_many(count: int) -> str:
    """Return the error text for an answer with more than ``MAX_FOUND`` servers."""
    return f"it names {count} servers, and {MAX_FOUND} are possible"
