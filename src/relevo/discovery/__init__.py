"""Service discovery sources (``discover``), one per file. Each yields the real servers whenever they may have changed."""
