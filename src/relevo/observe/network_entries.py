"""The names by which a snapshot lists the addresses, routes and rules that the kernel does not have."""

from __future__ import annotations

from relevo.model import VirtualAddress
from relevo.model.routes import Route, Rule

Entry = VirtualAddress | Route | Rule


def entry_name(entry: Entry, interface: str = "") -> str:
    """``interface`` is that of the entry's instance, which an address uses unless it names another one."""
    if isinstance(entry, VirtualAddress):
        return f"address {entry} dev {entry.device or interface}"
    return f"{'route' if isinstance(entry, Route) else 'rule'} {entry}"
