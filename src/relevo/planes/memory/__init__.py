"""An in-memory data plane that handles no packets, for tests, the simulator and dry runs."""

from relevo.planes.memory.plane import MemoryPlane

__all__ = ["MemoryPlane"]
