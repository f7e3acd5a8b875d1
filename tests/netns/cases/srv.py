"""Usage: srv.py NAME PORT. An echo server that prefixes each reply with its name."""

import socketserver
import sys


class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(4096):
            self.request.sendall(sys.argv[1].encode() + b":" + data)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True


Server(("", int(sys.argv[2])), Echo).serve_forever()
