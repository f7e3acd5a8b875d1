"""The suites and versions of TLS that this system's OpenSSL allows, in place of Python's own choice.

Debian's Python leaves them to OpenSSL and its ``openssl.cnf``. One that is built as it comes, as by pyenv, overwrites them
in every context: TLS 1.2 at least, security level 2, and a short list of suites (``--with-ssl-default-suites``). The module
``ssl`` cannot tell what it has overwritten, so this one asks the library that Python has loaded.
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


class Policy(msgspec.Struct, frozen=True):
    """What a client offers. The defaults are those of an OpenSSL without a configuration."""

    suites: str = "DEFAULT"
    level: int = HIGHEST_BUILT_IN_LEVEL
    oldest: ssl.TLSVersion = ssl.TLSVersion.MINIMUM_SUPPORTED

    def apply(self, context: ssl.SSLContext) -> None:
        """Make a context offer this."""
        if self.suites:  # none: the system allows TLS 1.3 alone, whose suites Python leaves as they are
            context.set_ciphers(f"{self.suites}:@SECLEVEL={self.level}")
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of a version that the administrator allows
            context.minimum_version = self.oldest if self.suites else ssl.TLSVersion.TLSv1_3


def policy_of_checks() -> Policy:
    """Return what health checks offer: at least what keepalived does, which does not read ``openssl.cnf``.

    A file that hardens the system must not take servers out of service. One that lowers the level lets older ones be checked.
    """
    return Policy(level=min(policy_of_system().level, HIGHEST_BUILT_IN_LEVEL))


@cache
def policy_of_system() -> Policy:
    """Return what a C program such as curl offers here."""
    try:
        return _ask(ctypes.CDLL(getattr(_ssl, "__file__", None)))
    except (OSError, AttributeError):  # this Python has an OpenSSL of its own, and hides its functions
        return Policy()


def _ask(library: ctypes.CDLL) -> Policy:
    """Read the settings of a context that nobody has changed."""

    def call(name: str, result: type | None, *arguments: object) -> Any:
        function = library[name]
        function.restype = result
        return function(*arguments)

    context = _POINTER(call("SSL_CTX_new", _POINTER, _POINTER(call("TLS_client_method", _POINTER))))
    if not context:
        raise OSError("OpenSSL makes no context")
    try:
        stack = _POINTER(call("SSL_CTX_get_ciphers", _POINTER, context))
        count = call("OPENSSL_sk_num", ctypes.c_int, stack)
        suites = (_POINTER(call("OPENSSL_sk_value", _POINTER, stack, index)) for index in range(count))
        names = [call("SSL_CIPHER_get_name", ctypes.c_char_p, suite).decode() for suite in suites]
        oldest = call("SSL_CTX_ctrl", ctypes.c_long, context, _GET_MIN_PROTO_VERSION, ctypes.c_long(0), None)
        return Policy(
            ":".join(name for name in names if not name.startswith("TLS_")),  # those of TLS 1.3 are a list of their own
            call("SSL_CTX_get_security_level", ctypes.c_int, context),
            ssl.TLSVersion(oldest or ssl.TLSVersion.MINIMUM_SUPPORTED),
        )
    finally:
        call("SSL_CTX_free", None, context)
