"""TLS settings of health checks: the client certificate and the trusted CAs (``SSL``).

Example: require server certificates to be signed by this CA.

    SSL {
        ca /etc/relevo/servers-ca.pem
    }
"""

from __future__ import annotations

from relevo.model.secret import WithSecrets


class TlsClient(WithSecrets, frozen=True):
    """Paths of PEM files: the trusted CAs (``authorities``), and the client ``certificate`` with its ``key``.

    All are empty by default. ``password`` decrypts the key.
    """

    secrets = ("password",)

    authorities: str = ""
    certificate: str = ""
    key: str = ""
    password: str = ""
