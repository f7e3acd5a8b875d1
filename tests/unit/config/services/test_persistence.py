"""``persistence_granularity`` accepts the notations of inet_aton(3), as in keepalived."""

import pytest

from tests.unit.config.compile_shortcuts import messages, service, with_service


@pytest.mark.parametrize(
    ("written", "length"), [("0377.0377.0.0", 16), ("255.255.65280", 24), ("4278190080", 8), ("33", 32), ("1", 1)]
)
def test_netmask_may_be_octal_or_have_fewer_parts(written, length):
    found = service(f"persistence_granularity {written}")
    assert (found.persistence_granularity, found.persistence_netmask) == (length, "")


@pytest.mark.parametrize("written", ["256.0.0.0", "255.255.255.256", "255.255.0.0.0", "08.0.0.0", "4294967296"])
def test_invalid_netmask_is_an_error(written):
    assert messages(with_service(f"persistence_granularity {written}")) == [f"error: invalid netmask '{written}'"]


@pytest.mark.parametrize(("written", "warns"), [("0", False), ("1", True), ("128", True), ("129", False)])
def test_only_a_possible_prefix_length_differs_from_keepalived(written, warns):
    assert (
        any("treated as a prefix length" in line for line in messages(with_service(f"persistence_granularity {written}")))
        is warns
    )
