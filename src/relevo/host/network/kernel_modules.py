"""Loads kernel modules."""

from __future__ import annotations

import os
import subprocess
from typing import Final

TIMEOUT_S: Final = 20.0
PATH: Final = "/usr/sbin:/sbin:/usr/bin:/bin"


def load(name: str) -> str:
    """Load a module with ``modprobe``; return an error message, or an empty string on success."""
    if os.geteuid() != 0:
        return "only root may load modules"
    try:
        done = subprocess.run(
            ["modprobe", "-q", name], capture_output=True, timeout=TIMEOUT_S, check=False, text=True, env={"PATH": PATH}
        )
    except FileNotFoundError:
        return "modprobe is not installed"
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"modprobe {name}: {error}"
    return "" if done.returncode == 0 else done.stderr.strip() or f"kernel module {name} not found"
