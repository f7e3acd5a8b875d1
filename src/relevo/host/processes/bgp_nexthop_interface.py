"""An interface that exists as long as this process: routes through it end with the daemon, however that ends."""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import socket
import struct
import zlib
from typing import Final

from relevo.errors import HostError

DEVICE: Final = "/dev/net/tun"
PREFIX: Final = "relevo-"

_TUNSETIFF, _SIOCGIFFLAGS, _SIOCSIFFLAGS = 0x400454CA, 0x8913, 0x8914
_IFF_TUN, _IFF_NO_PI, _IFF_UP = 0x0001, 0x1000, 0x0001
_IFREQ: Final = struct.Struct("16sH22x")
"""``struct ifreq`` (netdevice(7)) with flags: the name of an interface has up to 15 bytes."""
_TAKEN: Final = (errno.EBUSY, errno.EINVAL)
"""What the kernel says of a name that a TUN device in use has, or an interface of another kind (drivers/net/tun.c)."""


class Lifeline:
    """A TUN interface that nothing is sent to; ``HostError`` if there can be none.

    The kernel removes it with its descriptor (Documentation/networking/tuntap.rst). BIRD and FRR see that, and withdraw.

    Every process for the same ``purpose`` gives it the same name, so that BIRD need not learn another one. Until ``raise_up``, it
    is down: routes of a former process do not come back with it. While that process still has the name, another one is taken.
    """

    def __init__(self, purpose: str) -> None:
        self.is_up = False
        try:
            self._descriptor = os.open(DEVICE, os.O_RDWR | os.O_CLOEXEC)  # a command that inherited it would keep the interface
            try:
                self.name = self._make(f"{PREFIX}{zlib.crc32(purpose.encode()) >> 8:06x}", f"{PREFIX}{secrets.token_hex(3)}")
            except OSError:
                os.close(self._descriptor)
                raise
        except OSError as error:
            raise HostError(f"cannot make an interface by {DEVICE}: {error.strerror}") from error

    def _make(self, name: str, *others: str) -> str:
        """Make the interface; return its name, the first one that is free."""
        try:
            fcntl.ioctl(self._descriptor, _TUNSETIFF, _IFREQ.pack(name.encode(), _IFF_TUN | _IFF_NO_PI))
        except OSError as error:
            if error.errno not in _TAKEN or not others:
                raise
            return self._make(*others)
        return name

    def raise_up(self) -> None:
        """Let routes lead through it; ``HostError`` if that is refused."""
        name = self.name.encode()
        try:
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
                _, flags = _IFREQ.unpack(fcntl.ioctl(sock, _SIOCGIFFLAGS, _IFREQ.pack(name, 0)))  # the next one sets all flags
                fcntl.ioctl(sock, _SIOCSIFFLAGS, _IFREQ.pack(name, flags | _IFF_UP))
        except OSError as error:
            raise HostError(f"cannot set {self.name} up: {error.strerror}") from error
        self.is_up = True

    def close(self) -> None:
        """Remove the interface."""
        os.close(self._descriptor)
