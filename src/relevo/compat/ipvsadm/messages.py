"""ipvsadm's messages for the error numbers of the kernel.

The kernel answers with few numbers, so the meaning of a number depends on the command, as in ipvs_strerror() of libipvs.
"""

from __future__ import annotations

import errno
import os

_SERVICE_ERRORS = {
    errno.EEXIST: "Service already exists",
    errno.ESRCH: "No such service",
    errno.ENOENT: "Scheduler or persistence engine not found",
}
_SERVER_ERRORS = {
    errno.EEXIST: "Destination already exists",
    errno.ESRCH: "Service not defined",
    errno.ENOENT: "No such destination",
}
_DAEMON_ERRORS = {errno.EEXIST: "Daemon has already run", errno.ESRCH: "No daemon is running"}
_ERRORS = {
    "add-server": _SERVER_ERRORS,
    "edit-server": _SERVER_ERRORS,
    "delete-server": _SERVER_ERRORS,
    "start-daemon": _DAEMON_ERRORS,
    "stop-daemon": _DAEMON_ERRORS,
}


def message(command: str, error_number: int) -> str:
    """Return the message for a command that has failed with this number."""
    if error_number == errno.EPERM:
        return "Permission denied (you must be root)"
    if error_number == errno.EINVAL:
        return "Invalid operation.  Possibly wrong module version, address not unicast, ..."
    return _ERRORS.get(command, _SERVICE_ERRORS).get(error_number) or os.strerror(error_number)
