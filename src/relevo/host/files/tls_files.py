"""Reads the files of the ``SSL`` block, for the process that runs the checks and has no right to read them.

Nothing here raises: a file that cannot be read is empty in the result, and ``TlsFiles.problems`` says why.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from relevo.host.files.regular_file import NotRegular, open_regular
from relevo.host.files.text_encoding import as_utf_8
from relevo.model import Configuration, HttpCheck
from relevo.model.certificate import Certificate
from relevo.model.secret import WithSecrets
from relevo.wire.certificate import decode_file

MAX_FILE: Final = 1 << 20
"""Longest file in bytes: four times the authorities of a whole system."""
BUNDLES: Final = ("ca-certificates.crt", "ca-bundle.crt")
"""Names of the file with all authorities of a system, in the folder that OpenSSL looks into."""


class TlsFiles(WithSecrets, frozen=True, tag=True):
    """Contents of the files, in PEM; empty for those that are not needed, or cannot be read: ``problems`` says why.

    ``certificates`` are those that the administrator has to replace: what checks show, and the authority that lasts
    longest. A file of authorities may have former ones beside the one that counts now.
    """

    secrets = ("key", "password")

    authorities: bytes = b""
    certificate: bytes = b""
    key: bytes = b""
    password: str = ""
    problems: tuple[str, ...] = ()
    certificates: tuple[Certificate, ...] = ()


def read_tls_files(configuration: Configuration) -> TlsFiles:
    """Read what the ``SSL`` block names. Without authorities there, read those of the system, if a check needs any."""
    tls = configuration.tls
    problems: list[str] = []
    authorities_file = tls.authorities or (_system_authorities() if _verifies(configuration) else "")
    authorities = _read(authorities_file, problems)
    own_certificate = _read(tls.certificate, problems)
    key = _read(tls.key or tls.certificate, problems)  # one file may have both
    expiring = [first_certificate(tls.certificate, own_certificate)]
    if tls.authorities:  # those of the system are not the administrator's to replace
        # A file may keep an expired authority beside its successor, so only the one that ends last is a deadline.
        expiring.append(max(_certificates(tls.authorities, authorities), key=lambda authority: authority.ends_at, default=None))
    return TlsFiles(
        authorities=authorities,
        certificate=own_certificate,
        key=key,
        password=tls.password,
        problems=tuple(dict.fromkeys(problems)),  # a file with certificate and key was read twice
        certificates=tuple(certificate for certificate in expiring if certificate is not None),
    )


def first_certificate(path: str, content: bytes) -> Certificate | None:
    """Return what is shown of a file in PEM: the first certificate, under the name of the file. ``None`` without any."""
    return next(_certificates(path, content), None)


def _certificates(path: str, content: bytes) -> Iterator[Certificate]:
    return (replace(certificate, name=path) for certificate in decode_file(content))


def _verifies(configuration: Configuration) -> bool:
    checks = (check for server in configuration.possible_servers() for check in server.checks)
    return any(isinstance(check, HttpCheck) and check.verify for check in checks)


def _system_authorities() -> str:
    """Return the file with the authorities of this system, or where it should be."""
    paths = ssl.get_default_verify_paths()
    candidates = [paths.cafile, *(os.path.join(paths.capath or paths.openssl_capath, name) for name in BUNDLES)]
    return next((path for path in candidates if path and os.path.isfile(path)), paths.openssl_cafile)


def _read(path: str, problems: list[str]) -> bytes:
    """Return the content of a file. If there is none to be had, return nothing, and add the reason to ``problems``."""
    if not path:
        return b""
    try:
        with open_regular(path) as file:
            content = file.read(MAX_FILE + 1)
    except NotRegular:
        problems.append(f"{path} is not a file")
        return b""
    except OSError as error:
        problems.append(f"cannot read {path}: {error.strerror}")
        return b""
    if len(content) > MAX_FILE:
        problems.append(f"{path} has more than {MAX_FILE} bytes")
        return b""
    if not content:
        problems.append(f"{path} is empty")
    return as_utf_8(content)
