"""The read model: status output, JSON, metrics and dumps are all rendered from a ``Snapshot``."""
