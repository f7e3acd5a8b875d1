"""Bidirectional Forwarding Detection (BFD) sessions (RFC 5880; keepalived.conf(5), "bfd_instance").

Example: detect the loss of a neighbour within 250 ms.

    bfd_instance uplink {
        neighbor_ip 192.0.2.1
        min_rx 50
        min_tx 50
    }
"""

import msgspec


class BfdSession(msgspec.Struct, frozen=True, kw_only=True):
    """A BFD session with ``neighbour``. It goes down after ``multiplier`` consecutive packets are missed.

    Packets are expected every ``min_rx_s``, and sent every ``min_tx_s``, or every ``idle_tx_s`` while the session is down. A
    ``passive`` session waits for the neighbour to start. Packets are sent with the TTL ``ttl``, and accepted after at most
    ``max_hops`` hops (negative: no limit). ``multihop`` sessions use a separate port (RFC 5883).
    """

    name: str
    neighbour: str
    source: str = ""
    min_rx_s: float = 0.01
    min_tx_s: float = 0.01
    idle_tx_s: float = 1.0
    multiplier: int = 5
    passive: bool = False
    ttl: int = 255
    max_hops: int = 0
    multihop: bool = False
