"""Loads the keys of the messages between nodes, and keeps them for the workers that start later.

A reload replaces the loaded keys only if all key files are usable. Replacing only one of two exchanged keys would drop the key
with which a peer signs.
"""

from __future__ import annotations

import asyncio

from relevo.daemon.component import Component, Daemon, StepsFuture
from relevo.daemon.ipc_messages import ReloadSteps
from relevo.fsm.reporting import raise_or_clear
from relevo.host.files.secret_files import Key, read_keys, stray_whitespace
from relevo.model import Configuration
from relevo.model.problem_kinds import Kind
from relevo.severity import Severity


class ClusterKeys(Component):
    """``loaded`` has the keys in use, by keyword."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self.loaded: dict[str, Key] = {}
        self._paths: dict[str, str] = {}

    def by_path(self, keyword: str) -> dict[str, Key]:
        """Return the key of a keyword and the secondary key, for a worker; nothing if that keyword is not set."""
        if keyword not in self._paths:
            return {}
        return {self._paths[each]: self.loaded[each] for each in ("secondary_key", keyword) if each in self._paths}

    def configure(self, configuration: Configuration) -> StepsFuture:
        self.loaded, error = self._read(configuration)
        self._paths = configuration.key_files()
        # A worker reports a missing signing key itself, as the reason for which it cannot send.
        problem = error or self.loaded.get("secondary_key", Key()).error
        if problem in (key.error for keyword, key in self.loaded.items() if keyword != "secondary_key"):
            problem = ""
        self.report(raise_or_clear(Kind.NOT_IN_EFFECT, "key file", problem, suggested_command="relevo check"))
        if self.daemon.starting:  # a reload reports whitespace with the other diagnostics of the host
            self._log_whitespace()
        return _failure(error)

    def dry_run(self, configuration: Configuration) -> StepsFuture:
        _, error = self._read(configuration)
        return _failure(error)

    def planned(self, configuration: Configuration) -> dict[str, Key]:
        keys, _ = self._read(configuration)
        return keys

    def _read(self, configuration: Configuration) -> tuple[dict[str, Key], str]:
        """Return the keys to use with a configuration, and the errors of its files unless nothing has changed."""
        paths = configuration.key_files()
        files = read_keys(paths.values())
        keys = {keyword: files[path] for keyword, path in paths.items()}
        error = "; ".join(key.error for key in files.values() if key.error)
        if not error or keys == self.loaded:
            return keys, ""
        kept = {keyword: key for keyword, key in self.loaded.items() if keyword in keys and not key.error}
        return keys | kept, f"{error}; the loaded keys stay in use" if kept else error

    def _log_whitespace(self) -> None:
        for keyword, key in self.loaded.items():
            if stray := stray_whitespace(key.key):
                self.daemon.log(f"{keyword}: {self._paths[keyword]} {stray}, which is part of the key", Severity.NOTICE)


def _failure(error: str) -> StepsFuture:
    """Return the response that makes a reload or a plan fail with an error; ``None`` without one."""
    if not error:
        return None
    response: asyncio.Future[ReloadSteps | None] = asyncio.get_running_loop().create_future()
    response.set_result(ReloadSteps(0, rejections=(error,)))
    return response
