"""What error numbers of the kernel mean, and what is not sent to it."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Sequence
from typing import Any, cast

import pytest

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey, Tunnel, TunnelKind
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    Operation,
    ServerEntry,
    ServiceEntry,
)
from relevo.planes.ipvs.plane import IpvsPlane

WEB, ALL_PORTS = (ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", port)) for port in (80, 0))
AT = Endpoint("10.0.0.1", 80)
SERVICE, SERVER = ServiceEntry(key=WEB), ServerEntry(endpoint=AT)


class Answering:
    """A kernel that answers every command with an error number, unless that is about a scheduler that it ``has``."""

    def __init__(self, error: int, has: bytes = b"?") -> None:
        self.error = error
        self.has = has

    def change(self, wanted: Sequence[tuple[int, bytes]]) -> list[int]:
        return [0 if self.has in body else self.error for _, body in wanted]


def plane(error: int, has: bytes = b"?") -> IpvsPlane:
    made = IpvsPlane()
    made._kernel = cast(Any, Answering(error, has))
    return made


def refused(operation: Operation, error: int) -> list[str]:
    return [str(each.reason) for each in asyncio.run(plane(error).apply([operation]))]


def test_a_service_whose_scheduler_the_kernel_lacks_is_served_by_another_if_there_is_one() -> None:
    operation = AddService(ServiceEntry(key=WEB, scheduler="mh"))
    usual, bare = plane(errno.ENOENT, b"wlc"), plane(errno.ENOENT)
    assert asyncio.run(usual.apply([operation])) == []
    assert [str(each.reason) for each in asyncio.run(bare.apply([operation]))] == ["no such scheduler"]


@pytest.mark.parametrize(
    ("operation", "error", "text"),
    [
        (AddService(SERVICE), errno.EEXIST, "service already exists"),
        (EditService(SERVICE), errno.ESRCH, "no such service"),
        (DeleteService(WEB), errno.EPERM, "the kernel requires CAP_NET_ADMIN in the initial user namespace"),
        (DeleteService(WEB), errno.ENOMEM, "Cannot allocate memory"),
        (AddServer(WEB, SERVER), errno.EEXIST, "destination already exists"),
        (AddServer(WEB, SERVER), errno.ESRCH, "service not defined"),
        (EditServer(WEB, SERVER), errno.ESRCH, "no such destination"),
        (DeleteServer(WEB, AT), errno.ENOENT, "no such destination"),
        (EditServer(WEB, SERVER), errno.ERANGE, "the lower threshold is above the upper one"),
    ],
)
def test_an_error_number_is_told_by_what_was_asked(operation: Operation, error: int, text: str) -> None:
    assert refused(operation, error) == [text]


@pytest.mark.parametrize(
    ("operation", "text"),
    [
        (AddService(ServiceEntry(key=ALL_PORTS)), "a service of every port needs persistence"),
        (AddServer(WEB, ServerEntry(endpoint=AT, forwarding=Forwarding.FULLNAT)), "the kernel's IPVS cannot forward by FULLNAT"),
        (EditServer(WEB, ServerEntry(endpoint=AT, weight=65_536)), "weight 65536 is not between 0 and 65535"),
        (
            AddServer(WEB, ServerEntry(endpoint=AT, forwarding=Forwarding.TUN, tunnel=Tunnel(TunnelKind.GUE))),
            "a GUE tunnel needs a port",
        ),
    ],
)
def test_what_the_kernel_would_take_and_not_serve_is_not_sent(operation: Operation, text: str) -> None:
    assert refused(operation, 0) == [text]
