"""Every kind of network check has an exchange."""

from typing import get_args

from relevo.model.checks import ProbeCheck
from relevo.probes import supported_checks
from relevo.probes.probe_protocol import load_probes


def test_every_network_check_has_an_exchange():
    load_probes(get_args(ProbeCheck))
    assert supported_checks() == set(get_args(ProbeCheck))
