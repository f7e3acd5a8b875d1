"""The discovered servers of all virtual servers, and how they are preserved across reloads and restarts.

    discovered.configure(configuration, now)
    discovered.receive(source, answer, now)  # for every answer of DNS, Consul, etcd, …
    configuration = discovered.applied(configuration)

Neither a reload nor a restart empties a pool. A source starts with the servers that it had before, and the servers of a removed
source stay until the sources that replace it have answered. ``ServiceDiscovery`` decides what an answer does.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from hashlib import sha256

from msgspec.structs import replace

from relevo.fsm.base import earliest
from relevo.fsm.events import Log
from relevo.model import Configuration, VirtualServer
from relevo.model.discovery import Answer, FoundServer, Source
from relevo.node.discovery.service_state import ServiceDiscovery, SourceState
from relevo.node.discovery.validate_servers import validated


class DiscoveredServers:
    """Passes each answer to the services that use its source. ``known`` is the ``saved_state`` from before a restart."""

    def __init__(self, known: Mapping[str, Mapping[str, Sequence[FoundServer]]] | None = None) -> None:
        self._known = known or {}
        self._services: dict[str, ServiceDiscovery] = {}  # by name
        self._last_answers: dict[Source, Answer] = {}

    def receive(self, source: Source, answer: Answer, now: float) -> list[Log]:
        self._last_answers[source] = answer
        log: list[Log] = []
        for service in self._services.values():
            if source in service.sources:
                log += service.receive(source, answer, now) + service.log_remark(source, answer)
        return log

    def deadline(self) -> float | None:
        return earliest(service.deadline() for service in self._services.values())

    def expire(self, now: float) -> list[Log]:
        return [line for service in self._services.values() for line in service.expire(now)]

    # -- results -----------------------------------------------------------------------------------------------

    @property
    def changes(self) -> int:
        """The number of answers that have changed servers since the last reload."""
        return sum(service.changes for service in self._services.values())

    def applied(self, configuration: Configuration) -> Configuration:
        """Return the configuration with the discovered servers."""
        if not self._services:
            return configuration
        virtual_servers = tuple(
            self._services[declared.name].applied(declared) if declared.name in self._services else declared
            for declared in configuration.virtual_servers
        )
        return replace(configuration, virtual_servers=virtual_servers)

    def is_waiting_for_servers(self) -> bool:
        """Whether a service has no servers only because a source has not responded yet."""
        for service in self._services.values():
            states = service.sources.values()
            is_waiting = any(state.changed_at is None for state in states) and not all(state.problem for state in states)
            if is_waiting and not service.declared.real_servers and not service.servers():
                return True
        return False

    def sources(self) -> Iterator[tuple[VirtualServer, Source, SourceState]]:
        """Yield every source with its virtual server."""
        for service in self._services.values():
            for source, state in service.sources.items():
                yield service.declared, source, state

    def saved_state(self) -> dict[str, dict[str, tuple[FoundServer, ...]]]:
        """Return the servers by virtual server and source, to be stored for the next start."""
        return {name: _by_text(service.sources) for name, service in self._services.items()}

    # -- reloads -----------------------------------------------------------------------------------------------

    def configure(self, configuration: Configuration, now: float, running: Configuration | None = None) -> list[Log]:
        """Replace the ``running`` configuration. This confirms the answers that were deferred shortly before."""
        configured = {declared.name: declared for declared in running.virtual_servers} if running else {}
        previous, self._services = self._services, {}
        log: list[Log] = []
        for declared in configuration.virtual_servers:
            if declared.discovery is None:
                continue
            is_new = declared.name not in previous
            before = _without_sources(declared, configured.get(declared.name)) if is_new else previous[declared.name]
            servers_before = before.servers()
            service = self._services[declared.name] = self._carried_over(declared, before, is_new=is_new)
            log += self._catch_up(service, now)
            service.drain_missing(servers_before, now)
        self._known = {}
        in_use = {source for service in self._services.values() for source in service.sources}
        self._last_answers = {source: answer for source, answer in self._last_answers.items() if source in in_use}
        return log

    def dry_run(self, configuration: Configuration, now: float, running: Configuration | None = None) -> Configuration:
        """Return the result of ``applied`` after a reload with this configuration, without changing anything."""
        copy = deepcopy(self)
        copy.configure(configuration, now, running)
        return copy.applied(configuration)

    def _carried_over(self, declared: VirtualServer, before: ServiceDiscovery, *, is_new: bool) -> ServiceDiscovery:
        """Return a service whose sources start with their servers from before the reload, or from before the restart."""
        assert declared.discovery is not None
        sources = declared.discovery.sources
        removed = {source: state for source, state in before.sources.items() if source not in sources}
        saved = self._known.get(declared.name, {}) if is_new else _by_text(removed)
        # Of several commands with the same text, the last one inherits the servers.
        source_by_text = {str(source): source for source in sources}

        service = ServiceDiscovery(declared, draining=before.draining)
        for source in sources:
            if source in before.sources:
                service.sources[source] = before.sources[source]
            else:
                inherited = saved.get(str(source), ()) if source_by_text[str(source)] == source else ()
                servers, _ = validated(saved.get(_exact_text(source), inherited))
                service.sources[source] = SourceState(servers)
            if source in before.pending_sources or not (is_new or source in before.sources):
                service.pending_sources.add(source)
        kept = {key for state in service.sources.values() for key in state.servers}
        service.previous = {key: server for key, server in before.servers().items() if key not in kept}
        return service

    def _catch_up(self, service: ServiceDiscovery, now: float) -> list[Log]:
        """Confirm a service's deferred answers, and give its new sources the answers already received for other services."""
        log: list[Log] = []
        for source, state in service.sources.items():
            if state.deferred is not None:
                log += service.confirm(source, state.deferred, now)
            elif state.changed_at is None and source in self._last_answers:
                log += service.receive(source, self._last_answers[source], now)
        return log


def _without_sources(declared: VirtualServer, previous: VirtualServer | None) -> ServiceDiscovery:
    """Return the state of a service before its first sources are added. The static servers stay until those respond."""
    assert declared.discovery is not None
    service = ServiceDiscovery(declared)
    kept = {server.endpoint for server in declared.real_servers}
    default_port = 0 if declared.group else declared.endpoint.port
    for server in previous.real_servers if previous else ():
        if server.endpoint not in kept:
            address, port = server.endpoint.address, server.endpoint.port or default_port
            service.previous[address, port] = FoundServer(address, port, server.weight)
    if service.previous:
        service.pending_sources.update(declared.discovery.sources)
    return service


def _by_text(sources: Mapping[Source, SourceState]) -> dict[str, tuple[FoundServer, ...]]:
    """Return the servers by the text of their source, which stays the same when only an option of the source changes."""
    uses = Counter(map(str, sources))
    return {
        _exact_text(source) if uses[str(source)] > 1 else str(source): tuple(state.servers.values())
        for source, state in sources.items()
    }


def _exact_text(source: Source) -> str:
    """Return a text that distinguishes the commands of one program. It uses a digest, because arguments may contain secrets."""
    if source.command is None:
        return str(source)
    return f"{source} {sha256(ascii(source.command.argv).encode()).hexdigest()[:8]}"
