"""Generic netlink, with the one family that every kernel has and that answers everybody: the list of families."""

from __future__ import annotations

import errno
from collections.abc import Iterator

import pytest

from relevo.errors import HostError
from relevo.host.network.generic_netlink import BATCH, BATCH_BYTES, GenericNetlink
from relevo.wire.netlink import attribute, attributes, read_text, text
from tests.forked import errno_of

GET_FAMILY, NAME = 3, 2
"""CTRL_CMD_GETFAMILY and CTRL_ATTR_FAMILY_NAME of linux/genetlink.h."""
KNOWN, NAMELESS = text(NAME, "nlctrl"), b""


@pytest.fixture
def families() -> Iterator[GenericNetlink]:
    opened = GenericNetlink("nlctrl", 1)
    yield opened
    opened.close()


def test_a_request_has_an_answer_a_list_or_an_error(families: GenericNetlink) -> None:
    answer = families.ask(GET_FAMILY, KNOWN)
    assert answer is not None
    assert read_text(attributes(answer)[NAME]) == "nlctrl"
    assert bytes(answer) in map(bytes, families.dump(GET_FAMILY))
    assert errno_of(families.ask, GET_FAMILY, NAMELESS) == errno.EINVAL


def test_a_family_that_the_kernel_lacks_is_named() -> None:
    with pytest.raises(HostError, match=r"^the kernel has no nonesuch$"):
        GenericNetlink("nonesuch", 1)


@pytest.mark.parametrize(("count", "padding"), [(0, 0), (1, 0), (BATCH + 1, 0), (40, BATCH_BYTES // 4)])
def test_of_many_requests_at_once_each_has_its_own_error(families: GenericNetlink, count: int, padding: int) -> None:
    """The kernel passes over an attribute that it does not know. Forty of the long ones are more than a socket sends at once."""
    errors = [0 if number % 8 == 1 else errno.EINVAL for number in range(count)]
    requests = [(GET_FAMILY, (NAMELESS if error else KNOWN) + attribute(999, bytes(padding))) for error in errors]
    assert families.change(requests) == errors
