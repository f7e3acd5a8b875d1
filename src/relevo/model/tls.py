"""TLS: the settings of health checks (``SSL``), and the identity and validity period of a certificate.

Example: require server certificates to be signed by this CA.

    SSL {
        ca /etc/relevo/servers-ca.pem
    }
"""

import msgspec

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


class Certificate(msgspec.Struct, frozen=True, kw_only=True, weakref=True):
    """A TLS certificate and its validity period."""

    name: str
    """First host name in the certificate; for a local certificate, the path of its file."""
    fingerprint_sha256: str
    """SHA-256 fingerprint, in lower-case hexadecimal."""
    begins_at: float
    """Start of the validity period."""
    ends_at: float
    """Expiry time."""
