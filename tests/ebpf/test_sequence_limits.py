"""The exact range of sequence numbers in which a client's FIN ends its connection."""

import pytest
from scapy.layers.inet import TCP

from relevo.model import Forwarding, Protocol
from relevo.planes.ebpf.layout import TcpState
from tests.ebpf.packets import SERVER, local_port, server, syn


def send_fin(director, packets, distance):
    """Send a FIN as packet number ``packets``, ``distance`` times 64 KiB after the handshake. Return the entry."""
    ((slot, _),) = director.entries()
    director.change(slot, packets=packets - 1)
    fin = syn(flags="FA")
    fin[TCP].seq = distance << 16
    director.run(fin)
    return director.connection()


@pytest.mark.parametrize(("packets", "state", "counted"), [(4, TcpState.FIN_WAIT, 4), (3, TcpState.ESTABLISHED, 2)])
def test_range_is_one_megabyte_plus_64_kilobytes_for_each_accepted_packet(director, packets, state, counted):
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=Forwarding.DR))
    director.run_segments("S", "A")
    entry = send_fin(director, packets, 20)
    assert (entry.state, entry.packets) == (state, counted)


def test_fullnat_accepts_any_fin_and_keeps_its_port_when_the_packet_count_wraps(director):
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=Forwarding.FULLNAT))
    director.run_segments("S")
    port = local_port(director.connection())
    director.run_segments("A")
    entry = send_fin(director, 1 << 16, 1000)
    assert (entry.state, local_port(entry)) == (TcpState.CLOSE_WAIT, port)
