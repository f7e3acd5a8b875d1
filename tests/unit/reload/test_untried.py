"""The addresses whose effect a verified reload cannot observe."""

from ipaddress import ip_network

import pytest

from relevo.reload.impact.untried import untried_addresses
from tests.unit.reload.reloads import OLD, edited


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("80/24", "80/24 \n 192.0.2.81/24", []),
        ("80/24", "80/24 \n 198.51.100.81", []),
        ("80/24", "80/24 \n 192.0.2.81/2", ["the VIP 192.0.2.81/2"]),
        ("80/24", "80/24 \n 192.0.2.81/32 dev lo", ["the VIP 192.0.2.81/32"]),
        ("80/24", "80/2", ["the VIP 192.0.2.80/2"]),
        ("80/24", "80/32 dev lo", ["the VIP 192.0.2.80/32"]),
        ("192.0.2.80 80", "192.0.2.80 81", []),
        ("192.0.2.80 80", "192.0.2.1 80", []),
        ("192.0.2.80 80", "192.0.2.81 80", ["how clients reach 192.0.2.81, which is no VIP"]),
    ],
)
def test_only_an_ordinary_new_address_needs_no_remote_client(old, new, expected):
    assert list(untried_addresses(OLD, edited(old, new), {"192.0.2.1"}, [ip_network("192.0.2.0/24")])) == expected
