"""A Kubernetes API server with only what kube-proxy reads: one node, and one NodePort service with one pod."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

PORT, NODE, NODE_PORT = 8001, "node", 30080
METADATA = {"name": "web", "namespace": "default", "labels": {"kubernetes.io/service-name": "web"}}
OBJECTS = {
    "nodes": [{"metadata": {"name": NODE}, "status": {"addresses": [{"type": "InternalIP", "address": "10.1.0.1"}]}}],
    "services": [
        {
            "metadata": METADATA,
            "spec": {
                "type": "NodePort",
                "clusterIP": "10.96.0.10",
                "clusterIPs": ["10.96.0.10"],
                "ipFamilies": ["IPv4"],
                "ports": [{"name": "http", "protocol": "TCP", "port": 80, "nodePort": NODE_PORT}],
            },
        }
    ],
    "endpointslices": [
        {
            "metadata": METADATA,
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.244.0.5"]}],
            "ports": [{"name": "http", "protocol": "TCP", "port": 80}],
        }
    ],
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        if "watch=true" in url.query:
            threading.Event().wait()  # nothing ever changes
        items = OBJECTS.get(url.path.rpartition("/")[2], [])
        self.wfile.write(json.dumps({"metadata": {"resourceVersion": "1"}, "items": items}).encode())


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", PORT), Handler).serve_forever()
