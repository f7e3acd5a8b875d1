"""A mock of Hetzner Cloud's API on the client of a ``Site``, for the example script."""

from __future__ import annotations

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.unit.docs.code_blocks import ROOT

SCRIPTS = ROOT / "examples/address-providers"
API = ("192.0.2.50", 8080)
ENDPOINT = f"http://{API[0]}:{API[1]}"


class Hetzner(ThreadingHTTPServer):
    """The Floating IP 7. ``server`` has it; the servers in ``rejected`` cannot get it. The token "read" is read-only."""

    def __init__(self):
        super().__init__(API, HetznerRequest)
        self.server, self.rejected, self.is_limited = None, set(), False

    def assign(self, server):
        self.server = server


class HetznerRequest(BaseHTTPRequestHandler):
    def do_GET(self):
        responses = {
            "/floating_ips/7": {"floating_ip": {"server": self.server.server}},
            "/actions/1": {"action": {"id": 1, "status": "success"}},
        }
        self._respond(200, responses[self.path])

    def do_POST(self):
        assert self.path == "/floating_ips/7/actions/assign"
        server = json.loads(self.rfile.read(int(self.headers["Content-Length"]))).get("server")
        if self.headers["Authorization"] == "Bearer read":
            self._respond(403, {"error": {"code": "token_readonly"}})
            return
        if server is None:
            self._respond(422, {"error": {"code": "invalid_input"}})
            return
        if server in self.server.rejected:
            self._respond(403, {})
            return
        if not self.server.is_limited:
            self.server.assign(server)
        self._respond(201, {"action": {"id": 1, "status": "running"}})

    def _respond(self, status, body):
        assert self.headers["Authorization"] in ("Bearer secret", "Bearer read")
        self.send_response(429 if self.server.is_limited else status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        pass


def number_of(node):
    return int(node.name[-1])
