"""A confined process may be unable to read Python's own files, so everything that a source needs is imported beforehand."""

import json
import socketserver
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import dns.message
import dns.rrset
import pytest

from tests.unit.probes.certificates import self_signed

WORKER = """
import asyncio, socket, sys, threading
from relevo.daemon import sandbox
from relevo.daemon.discovery import worker
from relevo.daemon.discovery.ipc_messages import FromWorker, SourceResult, Start
from relevo.model import Endpoint
from relevo.model.discovery import Source, SourceKind
from relevo.wire.ipc_framing import Deframer, decoder

def receive(sock, sources):
    frames, decode = Deframer(), decoder(FromWorker)
    while sources and (data := sock.recv(65536)):
        answers = map(decode, frames.feed(data))
        sources -= {each.source for each in answers if isinstance(each, SourceResult)}
    sock.close()  # which ends the worker

class Refuse:
    @staticmethod
    def find_spec(name, path=None, target=None):
        print("imported late:", name, flush=True)

def confine(role, _files):
    sandbox.preload_modules(role)
    sys.meta_path.insert(0, Refuse)
    return []

url, names, directory = sys.argv[1:]
options = {"consul": "web", "etcd": "/web/", "kubernetes": "default/web", "http": ""}
sources = [Source(kind=SourceKind(kind), at=url, name=name, authority=f"{directory}/cert.pem") for kind, name in options.items()]
sources += [Source(kind=SourceKind.FILE, at=f"{directory}/{name}") for name in ("plain", "marked", "wide", "odd")]
sources += [Source(kind=SourceKind.DNS, at="web.example", server=Endpoint("127.0.0.1", int(names)))]
worker.sandbox.confine = confine
ours, theirs = socket.socketpair()
threading.Thread(target=receive, args=(ours, set(sources))).start()
worker.serve(Start(tuple(sources)), theirs)
"""


@pytest.fixture
def server(tmp_path):
    """A TLS server that responds to every request with a server list."""
    certificate, key = self_signed(tmp_path)
    (tmp_path / "cert.pem").write_bytes((tmp_path / certificate).read_bytes())

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body = json.dumps(["10.0.0.1:80", "localhost:81"]).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_GET

        def log_message(self, *_):
            pass

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    listener = HTTPServer(("127.0.0.1", 0), Handler)
    listener.socket = context.wrap_socket(listener.socket, server_side=True)
    threading.Thread(target=listener.serve_forever, daemon=True).start()
    yield f"https://localhost:{listener.server_port}/"
    listener.shutdown()


class DnsHandler(socketserver.StreamRequestHandler):
    """A TCP name server in which every name has a CNAME and an address."""

    def handle(self):
        while size := self.rfile.read(2):
            query = dns.message.from_wire(self.rfile.read(int.from_bytes(size, "big")))
            answer = dns.message.make_response(query)
            name = query.question[0].name
            answer.answer.append(dns.rrset.from_text(name, 60, "IN", "CNAME", "a.example."))
            answer.answer.append(dns.rrset.from_text("a.example.", 60, "IN", "A", "10.0.0.1"))
            self.wfile.write(answer.to_wire(prepend_length=True))


@pytest.fixture
def names():
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), DnsHandler) as listener:
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        yield str(listener.server_address[1])
        listener.shutdown()


def test_no_source_imports_anything_late(server, names, tmp_path):
    lists = {"plain": b"localhost:80", "marked": "10.0.0.1".encode("utf-8-sig"), "wide": "10.0.0.1".encode("utf-16")}
    for name, content in {**lists, "odd": b"\xff"}.items():
        (tmp_path / name).write_bytes(content)
    done = subprocess.run(
        [sys.executable, "-c", WORKER, server, names, tmp_path], capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.stdout, done.stderr) == ("", "")
