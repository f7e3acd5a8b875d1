"""Reads the cipher suites and TLS versions that the system's OpenSSL allows, to use instead of Python's defaults.

Debian's Python leaves them to OpenSSL and its ``openssl.cnf``. A default build, such as pyenv's, overrides them in every context:
at least TLS 1.2, security level 2, and a short cipher list (``--with-ssl-default-suites``). The ``ssl`` module does not expose
the original values, so this module queries the library that Python has loaded.
"""

from __future__ import annotations

import _ssl
import ctypes
import ssl
import warnings
from functools import cache
from typing import Any, Final

import msgspec

HIGHEST_BUILT_IN_LEVEL: Final = 2
"""The security level of an OpenSSL without ``openssl.cnf``: 2 on Debian 12, and 1 in some other builds."""
_GET_MIN_PROTO_VERSION: Final = 130
"""A command of ``SSL_CTX_ctrl`` (openssl/ssl.h)."""
_POINTER: Final = ctypes.c_void_p


class TlsPolicy(msgspec.Struct, frozen=True):
    """The TLS parameters that a client offers. The defaults are those of an unconfigured OpenSSL."""

    cipher_suites: str = "DEFAULT"
    level: int = HIGHEST_BUILT_IN_LEVEL
    minimum_version: ssl.TLSVersion = ssl.TLSVersion.MINIMUM_SUPPORTED

    def apply(self, context: ssl.SSLContext) -> None:
        if self.cipher_suites:  # if empty, the system allows only TLS 1.3, whose cipher suites Python does not change
            context.set_ciphers(f"{self.cipher_suites}:@SECLEVEL={self.level}")
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # the administrator allows this version
            context.minimum_version = self.minimum_version if self.cipher_suites else ssl.TLSVersion.TLSv1_3


def health_check_policy() -> TlsPolicy:
    """Return the policy for health checks: at least as permissive as keepalived, which does not read ``openssl.cnf``.

    A hardened system configuration must not take servers out of service. A lowered security level allows checking older servers.
    """
    return TlsPolicy(level=min(system_policy().level, HIGHEST_BUILT_IN_LEVEL))


@cache
def system_policy() -> TlsPolicy:
    """Return the policy that a C program such as curl uses on this host."""
    try:
        return _read_policy(ctypes.CDLL(getattr(_ssl, "__file__", None)))
    except (OSError, AttributeError):  # this Python links OpenSSL statically and does not export its functions
        return TlsPolicy()


def _read_policy(library: ctypes.CDLL) -> TlsPolicy:
    """Read the settings of an unmodified context."""

    def call(name: str, result: type | None, *arguments: object) -> Any:
        function = library[name]
        function.restype = result
        return function(*arguments)

    context = _POINTER(call("SSL_CTX_new", _POINTER, _POINTER(call("TLS_client_method", _POINTER))))
    if not context:
        raise OSError("cannot create an OpenSSL context")
    try:
        stack = _POINTER(call("SSL_CTX_get_ciphers", _POINTER, context))
        count = call("OPENSSL_sk_num", ctypes.c_int, stack)
        cipher_suites = (_POINTER(call("OPENSSL_sk_value", _POINTER, stack, index)) for index in range(count))
        names = [call("SSL_CIPHER_get_name", ctypes.c_char_p, suite).decode() for suite in cipher_suites]
        minimum_version = call("SSL_CTX_ctrl", ctypes.c_long, context, _GET_MIN_PROTO_VERSION, ctypes.c_long(0), None)
        return TlsPolicy(
            ":".join(name for name in names if not name.startswith("TLS_")),  # TLS 1.3 cipher suites are a separate list
            call("SSL_CTX_get_security_level", ctypes.c_int, context),
            ssl.TLSVersion(minimum_version or ssl.TLSVersion.MINIMUM_SUPPORTED),
        )
    finally:
        call("SSL_CTX_free", None, context)
