"""Runs inside the booted system as an echo server, a mail server, or a client that counts failures."""

import os
import selectors
import socket
import socketserver
import sys
import time


def serve(port):
    """Run an echo server."""
    chosen = selectors.DefaultSelector()
    listener = socket.create_server(("0.0.0.0", int(port)), backlog=256)
    chosen.register(listener, selectors.EVENT_READ)
    while True:
        for key, _ in chosen.select():
            if key.fileobj is listener:
                chosen.register(listener.accept()[0], selectors.EVENT_READ)
                continue
            try:
                data = key.fileobj.recv(4096)
                key.fileobj.sendall(data)
            except OSError:
                data = b""
            if not data:
                chosen.unregister(key.fileobj)
                key.fileobj.close()


def hold(address, port, count, file):
    """Keep sending a byte on every connection until ``file`` exists; print how many connections survived and how many broke."""
    held = [socket.create_connection((address, int(port)), timeout=10) for _ in range(int(count))]
    print("held", flush=True)
    broken = 0
    while not os.path.exists(file):
        for sock in list(held):
            try:
                sock.sendall(b"x")
                if sock.recv(16) != b"x":
                    raise OSError("closed")
            except OSError as error:
                print(error, flush=True)
                broken += 1
                held.remove(sock)
        time.sleep(0.05)
    print(f"{len(held)} held, {broken} broken")


def probe(address, port):
    """Send a request on a new connection every 10 ms; print ``.`` for a response, and ``!`` for none within 200 ms."""
    due = time.monotonic()
    while True:
        try:
            with socket.create_connection((address, int(port)), timeout=0.2) as sock:
                sock.sendall(b"x")
                print("." if sock.recv(16) == b"x" else "!", end="", flush=True)
        except OSError:
            print("!", end="", flush=True)
        due = max(due + 0.01, time.monotonic())
        time.sleep(max(0.0, due - time.monotonic()))


class Inbox(socketserver.StreamRequestHandler):
    """Accepts every email and prints its text."""

    def handle(self):
        self.wfile.write(b"220 inbox\r\n")
        for line in self.rfile:
            word = line[:4].upper().strip()
            self.wfile.write(b"354 go on\r\n" if word == b"DATA" else b"250 fine\r\n")
            while word == b"DATA" and (text := self.rfile.readline()) != b".\r\n":
                print(text.decode().rstrip(), flush=True)
            if word == b"DATA":
                self.wfile.write(b"250 taken\r\n")


def inbox(port):
    """Run a mail server."""
    socketserver.TCPServer.allow_reuse_address = True
    socketserver.TCPServer(("127.0.0.1", int(port)), Inbox).serve_forever()


{"serve": serve, "hold": hold, "probe": probe, "inbox": inbox}[sys.argv[1]](*sys.argv[2:])
