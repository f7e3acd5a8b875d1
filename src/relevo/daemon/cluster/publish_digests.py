"""Computes this node's ``SectionDigests`` for the hellos. That would take too long in the VRRP process."""

from __future__ import annotations

from relevo.daemon.balancer.component import BalancerComponent
from relevo.daemon.cluster.keys import ClusterKeys
from relevo.daemon.component import Component, Daemon
from relevo.daemon.config.server_overrides import OverridesChanged
from relevo.model import Configuration
from relevo.model.compared_settings import Section
from relevo.node.vrrp.section_digests import SectionDigests, configuration_digests, digest_of


class DigestPublisher(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._digests: dict[Section, bytes] = {}
        self._has_secrets = False

    def configure(self, configuration: Configuration) -> None:
        self._digests = {}
        if configuration.directors.addresses:
            self._has_secrets = bool(configuration.directors.key_file)
            self._digests = configuration_digests(configuration, with_secrets=self._has_secrets)
            # Even without ``directors_key``, this reveals no more about a key than a message that is signed with it.
            keys = self.daemon.find(ClusterKeys).loaded
            self._digests[Section.KEYS] = digest_of((keyword, key.key) for keyword, key in keys.items())
            self._publish()

    def receive(self, event: object) -> None:
        if isinstance(event, OverridesChanged) and self._digests:
            self._publish()

    def _publish(self) -> None:
        shared = (override for override in self.daemon.find(BalancerComponent).overrides.active if override.all_nodes)
        self._digests[Section.OVERRIDES] = digest_of((each.identity or each.service, each.server, str(each)) for each in shared)
        self.daemon.broadcast(SectionDigests(tuple(self._digests[section] for section in Section), self._has_secrets))
