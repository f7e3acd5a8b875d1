"""Usage: garp.py INTERFACE SECONDS. Print "ADDRESS MAC" for each gratuitous ARP seen on the interface."""

import socket
import sys
import time

sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
sock.bind((sys.argv[1], 0))
sock.settimeout(0.2)
end = time.time() + float(sys.argv[2])
while time.time() < end:
    try:
        frame = sock.recv(2048)
    except TimeoutError:
        continue
    if frame[12:14] == b"\x08\x06" and frame[28:32] == frame[38:42]:
        print(socket.inet_ntoa(frame[28:32]), frame[22:28].hex(":"), flush=True)
