"""The lab's client reads complete responses, however they are segmented."""

from __future__ import annotations

import socket
import struct
import threading
import time
from fcntl import ioctl
from termios import TIOCOUTQ

import pytest

from relevo.lab.client import read_server_name
from relevo.model import Endpoint


def send_in_pieces(sock: socket.socket, pieces: list[bytes]) -> None:
    """Send each piece after the peer has read the previous one."""
    for piece in pieces:
        sock.sendall(piece)
        while struct.unpack("i", ioctl(sock, TIOCOUTQ, bytes(4)))[0]:
            time.sleep(0.001)


@pytest.mark.parametrize(
    ("port", "pieces"),
    [
        (80, [b"HTTP/1.1 200 OK\r\nContent-", b"Length: 6\r\n\r\n", b"web", b"-4\n"]),
        (25, [b"220 we", b"b-4 ESMTP\r\n"]),
    ],
    ids=["http", "smtp"],
)
def test_server_name_is_read_from_segmented_response(port: int, pieces: list[bytes]) -> None:
    ours, theirs = socket.socketpair()
    ours.settimeout(10)
    with ours, theirs:
        server = threading.Thread(target=send_in_pieces, args=(theirs, pieces))
        server.start()
        assert read_server_name(ours, Endpoint("192.0.2.1", port)) == "web-4"
        server.join()
