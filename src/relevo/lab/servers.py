"""The lab's servers, one process each: web servers that respond with their host name, mail servers, and UDP echo servers.

The web server is nginx if it is installed, otherwise a small built-in one.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import shutil
import signal
import socket
import time
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import h11

from relevo.host import libc
from relevo.lab.topology import Service

PROXY_HEADER_TIMEOUT_S = 3.0
_PROXY_V2_SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"

# nginx runs as a single foreground process, so the lab can stop it by the PID that it forked.
_NGINX = """
{user} daemon off; master_process off; worker_processes 1; pid {directory}/nginx.pid; error_log {directory}/error.log crit;
events {{ worker_connections 4096; }}
http {{
  access_log off; keepalive_requests 1000000; default_type text/plain;
  client_body_temp_path {directory}/body; proxy_temp_path {directory}/proxy; fastcgi_temp_path {directory}/fastcgi;
  uwsgi_temp_path {directory}/uwsgi; scgi_temp_path {directory}/scgi;
  server {{ {listen} location / {{ return 200 "{name}\\n"; }} }}
}}
"""


def nginx() -> str | None:
    return shutil.which("nginx", path=os.environ.get("PATH", "") + ":/usr/sbin")


def serve(service: Service, name: str, address: str, directory: Path) -> NoReturn:
    """Run a server in a forked child on its host; never return. ``directory`` is the server's private directory."""
    libc.die_with_parent()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C goes to the whole process group, but only the lab handles it
    # nginx would reject health checks that are sent without a PROXY header.
    binary = nginx() if service.kind == "http" and not service.proxy_protocol else None
    if binary is not None:
        file = directory / "nginx.conf"
        user = "user root;" if os.geteuid() == 0 else ""  # a user namespace has no other user
        listen = " ".join(f"listen {address}:{port};" for port in (*service.check_ports, service.port))
        file.write_text(_NGINX.format(user=user, directory=directory, listen=listen, name=name))
        os.execv(binary, [binary, "-e", str(directory / "error.log"), "-c", str(file)])
    work = {"http": _serve_http, "smtp": _serve_smtp, "inbox": _serve_smtp, "udp": _serve_udp_echo}[service.kind]
    asyncio.run(work(name, address, service, directory))
    os._exit(0)  # not ``sys.exit``: a forked child must not run the lab's clean-up


def _listener(address: str, port: int, kind: socket.SocketKind = socket.SOCK_STREAM) -> socket.socket:
    sock = socket.socket(socket.AF_INET, kind)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # the drill stops a server and starts it again at once
    sock.bind((address, port))
    sock.setblocking(False)
    return sock


async def _serve_http(name: str, address: str, service: Service, directory: Path) -> None:
    async def handle_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        body = f"{name}\n".encode()
        connection = h11.Connection(h11.SERVER)
        try:
            if service.proxy_protocol and (request := await _skip_proxy_header(reader)):
                connection.receive_data(request)
            while True:
                event = connection.next_event()
                if event is h11.NEED_DATA:
                    connection.receive_data(await reader.read(65_536))
                elif isinstance(event, h11.EndOfMessage):
                    headers = [("Content-Type", "text/plain"), ("Content-Length", str(len(body)))]
                    parts = (h11.Response(status_code=200, headers=headers), h11.Data(data=body), h11.EndOfMessage())
                    writer.write(b"".join(connection.send(part) or b"" for part in parts))
                    await writer.drain()
                    if connection.our_state is h11.MUST_CLOSE:  # the client sent "Connection: close"
                        return
                    connection.start_next_cycle()
                elif isinstance(event, h11.ConnectionClosed):
                    return
        except (OSError, asyncio.IncompleteReadError, h11.ProtocolError):
            return
        finally:
            writer.close()

    listeners = [_listener(address, port) for port in (*service.check_ports, service.port)]
    servers = [await asyncio.start_server(handle_connection, sock=listener, backlog=1024) for listener in listeners]
    await asyncio.gather(*(server.serve_forever() for server in servers))


async def _skip_proxy_header(reader: asyncio.StreamReader) -> bytes:
    """Read a PROXY protocol header of version 1 or 2. Without one, return the bytes that were read."""
    start = await reader.readexactly(len(_PROXY_V2_SIGNATURE))
    if start == _PROXY_V2_SIGNATURE:
        command_family_length = await reader.readexactly(4)
        await reader.readexactly(int.from_bytes(command_family_length[2:]))
    elif start.startswith(b"PROXY "):
        await reader.readline()
    else:
        return start
    return b""


class _Inbox:
    """Writes each received email as a line of JSON."""

    def __init__(self, file: Path, name: str) -> None:
        self._file = file
        self._name = name

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:  # noqa: N802 - aiosmtpd's hook
        record = {
            "at": time.time(),
            "server": self._name,
            "sender": envelope.mail_from,
            "recipients": envelope.rcpt_tos,
            "text": envelope.content.decode("utf-8", "replace"),
        }
        with open(self._file, "a", encoding="utf-8") as file:
            file.write(json.dumps(record) + "\n")
        return "250 Message accepted for delivery"


async def _serve_smtp(name: str, address: str, service: Service, directory: Path) -> None:
    from aiosmtpd.smtp import SMTP

    logging.disable()  # aiosmtpd logs every unusual command, and health checks send some
    inbox = _Inbox(directory / "inbox.jsonl", name)
    loop = asyncio.get_running_loop()
    timeout_s = PROXY_HEADER_TIMEOUT_S if service.proxy_protocol else None
    session = partial(SMTP, inbox, hostname=name, ident="Relevo lab", proxy_protocol_timeout=timeout_s)
    server = await loop.create_server(session, sock=_listener(address, service.port))
    await server.serve_forever()


async def _serve_udp_echo(name: str, address: str, service: Service, directory: Path) -> None:
    sock = _listener(address, service.port, socket.SOCK_DGRAM)
    loop = asyncio.get_running_loop()
    while True:
        data, client = await loop.sock_recvfrom(sock, 65_535)
        await loop.sock_sendto(sock, f"{name} ".encode() + data, client)


def inbox_records(directory: Path) -> list[dict[str, Any]]:
    """Return the emails received by the server that uses ``directory``."""
    try:
        with open(directory / "inbox.jsonl", encoding="utf-8") as file:
            return [json.loads(line) for line in file]
    except FileNotFoundError:
        return []
