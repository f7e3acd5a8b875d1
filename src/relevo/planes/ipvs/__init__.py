"""The kernel's IPVS as a data plane: the table is managed over generic netlink, and connections are read from /proc."""

from relevo.planes.ipvs.kernel import unavailable_reason

__all__ = ["unavailable_reason"]
