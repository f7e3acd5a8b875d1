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
