"""Every kind of network check has an exchange."""

from typing import get_args

from relevo.model.checks import AskedCheck
from relevo.probes import kinds


def test_every_network_check_has_an_exchange():
    assert kinds() == set(get_args(AskedCheck))
