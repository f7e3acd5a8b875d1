"""Computes this node's ``SectionDigests`` for the hellos. That would take too long in the VRRP process."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from relevo.daemon.balancer import OverridesChanged
from relevo.daemon.balancer.find_component import existing_balancer
from relevo.daemon.cluster.keys import ClusterKeys
from relevo.daemon.component import Component, Daemon
from relevo.host.files.secret_files import Key
from relevo.model import Configuration, ServerMode, ServerOverride
from relevo.model.cluster_commands import AccessCommand
from relevo.model.readiness import Section
from relevo.node.cluster.section_digests import SectionDigests, configuration_digests, digest_of


def access_digest(configuration: Configuration, copies: Mapping[str, str] = MappingProxyType({})) -> bytes:
    """Return the digest of the entries in ``deny_file`` and ``allow_file``, or in the stored copies that replace them."""
    settings = configuration.global_defs
    lists = {"deny_file": settings.deny_file, "allow_file": settings.allow_file}
    return digest_of((keyword, _checksum(copies.get(path, path))) for keyword, path in lists.items() if path)


def keys_digest(keys: Mapping[str, Key]) -> bytes:
    return digest_of((keyword, key.key) for keyword, key in keys.items())


def _checksum(path: str) -> int | None:
    from relevo.host.files.prefix_lists import checksum  # imported lazily: few configurations have a list

    try:
        return checksum(path)
    except OSError:  # the balancer's component reports it
        return None


def _row(command: ServerOverride | AccessCommand) -> tuple[str, ...]:
    """Return the effect of a command; empty if it only clears another. The rows of overrides are those of 0.4.0."""
    if isinstance(command, AccessCommand):
        return () if command.action == "forget" else (command.prefix, command.action)
    return () if command.mode is ServerMode.READY else (command.identity or command.service, command.server, str(command))


class DigestPublisher(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._digests: dict[Section, bytes] = {}
        self._has_secrets = False

    @property
    def access_digest(self) -> bytes:
        """The digest of the loaded lists, whose files may have changed since."""
        return self._digests[Section.ACCESS]

    def configure(self, configuration: Configuration) -> None:
        self._digests = {}
        if configuration.directors.addresses:
            self._has_secrets = bool(configuration.directors.key_file)
            self._digests = configuration_digests(configuration, with_secrets=self._has_secrets)
            # Even without ``directors_key``, this reveals no more about a key than a message that is signed with it.
            self._digests[Section.KEYS] = keys_digest(self.daemon.find(ClusterKeys).loaded)
            self._digests[Section.ACCESS] = access_digest(configuration, self.daemon.restored_lists)
            self._publish()

    def receive(self, event: object) -> None:
        if isinstance(event, OverridesChanged) and self._digests:
            self._publish()

    def _publish(self) -> None:
        balancer = existing_balancer(self.daemon)
        shared = balancer.commands.for_all_nodes(("", "")) if balancer else ()
        self._digests[Section.OVERRIDES] = digest_of(filter(None, map(_row, shared)))
        text = digest_of(self.daemon.rollback_store.known_texts()[0].values())
        self.daemon.broadcast(SectionDigests(tuple(self._digests[section] for section in Section), self._has_secrets, text))
