"""Reads all files that health checks need, for the balancer process, which has no permission to read them."""

from __future__ import annotations

import msgspec

from relevo.host.files.key_files import Key, read_keys
from relevo.host.files.secret_files import read_check_secret
from relevo.host.files.tls_files import TlsFiles, read_tls_files
from relevo.model import Configuration


class CheckFiles(msgspec.Struct, frozen=True, tag=True):
    """The certificates of the checks, and their passwords and tokens by path."""

    tls: TlsFiles = TlsFiles()
    secrets: dict[str, Key] = {}


def read_check_files(configuration: Configuration) -> CheckFiles:
    return CheckFiles(read_tls_files(configuration), read_keys(configuration.check_secret_files(), read_check_secret))


class LoadedCheckFiles:
    """The files that the checks use. A file that has become unusable keeps its loaded content, so that its checks still run."""

    def __init__(self) -> None:
        self.files = CheckFiles()
        self._configuration = Configuration()

    def read(self, configuration: Configuration) -> list[str]:
        """Read the files again, and return the errors, except those that were already in effect."""
        loaded, current = self.files, read_check_files(configuration)
        tls, secrets, errors = current.tls, dict(current.secrets), []
        for path, secret in current.secrets.items():
            before = loaded.secrets.get(path)
            if not secret.error or secret == before:
                continue
            if before is None or before.error:
                errors.append(f"{secret.error}; the health checks that need it cannot run")
            else:
                secrets[path] = before
                errors.append(f"{secret.error}; the health checks keep the loaded secret")
        had_usable_tls = loaded.tls != TlsFiles() and not loaded.tls.problems
        if tls.problems and had_usable_tls and configuration.tls == self._configuration.tls:
            errors += [f"{problem}; the health checks keep the loaded certificates" for problem in tls.problems]
            tls = loaded.tls
        self.files, self._configuration = CheckFiles(tls, secrets), configuration
        return errors
