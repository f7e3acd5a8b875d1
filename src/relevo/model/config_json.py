"""A configuration as plain values for display and JSON, without secrets."""

from __future__ import annotations

from typing import Any

import msgspec

from relevo.model import Configuration
from relevo.model.secret import MASK, SECRETS


def without_secrets(configuration: Configuration) -> Any:
    return masked(msgspec.to_builtins(configuration))


def masked(value: Any) -> Any:
    """Mask the secrets in plain values. An empty secret stays empty, to show that it is not set. A ``Secret`` keeps its path."""
    if isinstance(value, dict):
        return {
            key: MASK if key in SECRETS and part and not isinstance(part, dict) else masked(part) for key, part in value.items()
        }
    return [masked(part) for part in value] if isinstance(value, list | tuple) else value
