"""The effect of each of the kernel's SNMP counters on the number of discarded packets."""

import os
from contextlib import closing
from unittest.mock import patch

import pytest

from relevo.host.network.discarded_packets import DiscardedPackets

FILES = {
    "snmp": "Ip: DefaultTTL InReceives ForwDatagrams InDelivers OutNoRoutes\nIp: 64 1000 300 699 2\nIcmp: InMsgs\nIcmp: 5\n",
    "netstat": "TcpExt: TW ListenDrops TCPTimeouts TCPSynRetrans\nTcpExt: 500 4 8 16\n",
    "snmp6": "Ip6InReceives \t2000\nIp6InDelivers \t1200\nIp6OutForwDatagrams \t700\nIp6OutNoRoutes \t200\nIp6InOctets \t9\n",
}


@pytest.mark.parametrize(("names", "counts"), [(FILES, [31, 331]), (["snmp", "netstat"], [31, 31]), ([], [0, 0])])
def test_counters_of_the_available_files_are_summed(tmp_path, names, counts):
    for name in names:
        (tmp_path / name).write_text(FILES[name])
    with patch("os.open", lambda path, flags, real=os.open: real(tmp_path / os.path.basename(path), flags)):
        discarded = DiscardedPackets()
    with closing(discarded):
        assert [discarded.count(ipv6=ipv6) for ipv6 in (False, True)] == counts
