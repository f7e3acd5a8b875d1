"""Describes a component without importing it, so that the daemon loads only those that its configuration needs."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING

import msgspec

from relevo.daemon.sandbox import Role

if TYPE_CHECKING:
    from relevo.daemon.component import Component, Daemon
    from relevo.model import Configuration


class ComponentSpec(msgspec.Struct, frozen=True):
    """Describes a component before it is created."""

    name: str
    location: str
    """The class of the component, as ``module:class``. A relative module name is below ``relevo.daemon``."""
    needed: Callable[[Configuration, str], bool] | None = None
    """Whether a configuration, on the named data plane, needs the component. The component is created when this is first true. If
    ``needed`` is ``None``, every daemon creates the component at its start.
    """
    roles: tuple[Role, ...] = ()
    """The users and privileges of the component's processes."""
    always: bool = False
    """Create the component at the start even if its worker is not needed yet, so that it can keep state for a later worker."""
    augments: bool = False
    """The component overrides ``augment``. A dry run may create and discard one, so its constructor must open nothing."""

    def load(self) -> Callable[[Daemon], Component]:
        """Import the class."""
        module, _, name = self.location.partition(":")
        kind: Callable[[Daemon], Component] = getattr(import_module(module, "relevo.daemon"), name)
        return kind

    def create(self, daemon: Daemon) -> Component:
        return self.load()(daemon)


def has_virtual_servers(configuration: Configuration, _plane: str) -> bool:
    """A value for ``ComponentSpec.needed``."""
    return bool(configuration.virtual_servers)
