"""The health check types. Each module registers its own type.

To add a type, create a module here, import it below, and add a struct to ``model/checks``.
"""

from relevo.config.services.checkers import agent, bfd, dns, file, http, misc, ping, smtp, tcp, udp  # noqa: F401 - imported to register
from relevo.config.services.checks import CHECK_TYPES

__all__ = ["CHECK_TYPES"]
