"""A packet that the kernel has reassembled is reinjected in fragments that are no larger than those that arrived."""

from unittest.mock import Mock

import pytest
from scapy.layers.inet import IP, UDP, defragment

from relevo.planes.ebpf import reinjector


@pytest.mark.parametrize(
    ("largest", "sizes"),
    [(0, [1500, 148]), (9000, [1500, 148]), (1004, [1004, 644]), (68, [252] * 6 + [236])],
    ids=["not fragmented", "jumbo fragments", "low path MTU", "too small for the headers"],
)
def test_fragment_size_follows_the_largest_received_fragment(monkeypatch, largest, sizes):
    records = []
    monkeypatch.setattr(reinjector.syscall, "test_run", lambda _, record: records.append(record))
    packet = bytes(IP(src="10.7.0.2", dst="10.1.0.240") / UDP(sport=4000, dport=5000) / bytes(1600))
    reinjector.Reinjector._send(Mock(), reinjector.HEADER.pack(largest) + packet)
    fragments = [IP(record[reinjector.HEADER.size :]) for record in records]
    assert [fragment.len for fragment in fragments] == sizes
    assert bytes(defragment(fragments)[0]) == packet
