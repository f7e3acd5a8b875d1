"""The blocks of the health check types. ``declared`` generates the regular ones; each other module parses one irregular type."""

from relevo.config.services.checkers import agent, bfd, declared, dns, file, http, misc, smtp, tcp, udp  # noqa: F401 - imported to register
from relevo.config.services.checks import CHECK_TYPES, check_keywords

__all__ = ["CHECK_TYPES", "check_keywords"]
