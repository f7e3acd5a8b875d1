"""Every kind of network check has an exchange."""

from typing import get_args

from relevo.model.checks import ProbeCheck
from relevo.probes import supported_checks


def test_every_network_check_has_an_exchange():
    assert supported_checks() == set(get_args(ProbeCheck))
