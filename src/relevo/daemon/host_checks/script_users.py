"""Finds the scripts that an unprivileged daemon would run as another user than the file requests."""

from __future__ import annotations

from collections.abc import Iterator

from relevo.config import Severity
from relevo.config.tools.model_diagnostics import ModelDiagnostic
from relevo.daemon.host_checks.list_references import KeywordPath, scripts
from relevo.model import Configuration


def check_script_users(configuration: Configuration, own_user: str) -> Iterator[ModelDiagnostic]:
    """Yield an error for each such user. Its message has the remedy, because the log and a rejection show no hint."""
    requested: dict[str, KeywordPath] = {}
    for script, _, path in scripts(configuration):
        user = script.user or configuration.global_defs.script_user
        requested.setdefault(user, path if script.user else ("global_defs", "script_user"))
    for user, path in requested.items():
        if user not in ("", own_user):
            message = (
                f"cannot run scripts as {user}, because the daemon runs as {own_user}: remove that user from the file, "
                "or run the daemon as root with relevo-keepalived.service"
            )
            yield ModelDiagnostic(Severity.ERROR, message, "", path, public=True)
