"""Runs Relevo in a fork of the test's process: a command takes milliseconds, and a daemon starts in a tenth of a second.

The fork inherits the tests' imports, so tests of imports or memory use must start a new interpreter instead.
"""

from __future__ import annotations

import contextlib
import gc
import logging
import os
import re
import signal
import socket
import socketserver
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from relevo.api import schema
from relevo.api.client import send_request
from relevo.cli.commands import COMMANDS
from relevo.cli.main import main
from relevo.daemon import supervisor  # noqa: F401 - imported once, and not in each fork
from relevo.errors import NoResponse
from relevo.host import libc
from relevo.host.processes.fork import fork
from relevo.model.snapshot import Snapshot
from tests.support.waiting import wait_for_value

VIRTUAL, FIRST, SECOND = "127.0.41.100", "127.0.41.11", "127.0.41.12"
TIMEOUT_S = 30.0
"""Ends a test that hangs. An operation that takes a tenth of a second on an idle host can take over five on a loaded one."""
Result = TypeVar("Result")


class CommandOutput(NamedTuple):
    status: int
    out: str
    err: str


def start_relevo(arguments: Sequence[object], out: int, err: int, stdin: int = 0) -> int:
    """Start ``relevo`` with these arguments and standard descriptors, and return its PID."""

    def program() -> None:
        gc.freeze()  # collecting a socket of an earlier test would close the descriptor of the daemon that has its number
        libc.die_with_parent(signal.SIGTERM)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        for standard, descriptor in enumerate((stdin, out, err)):
            os.dup2(descriptor, standard)
        # The fork has closed pytest's log file, whose descriptor number a socket of the daemon may get.
        logging.root.handlers = [each for each in logging.root.handlers if not isinstance(each, logging.FileHandler)]
        sys.stdin = os.fdopen(0)
        sys.argv = ["relevo", *map(str, arguments)]
        with open(1, "w", closefd=False) as sys.stdout, open(2, "w", buffering=1, closefd=False) as sys.stderr:
            try:
                main()
            except SystemExit as end:
                sys.stdout.flush()
                os._exit(int(end.code or 0))
            except Exception:
                sys.excepthook(*sys.exc_info())
                os._exit(70)

    if arguments and arguments[0] in COMMANDS:
        import_module(COMMANDS[str(arguments[0])][0])  # once, and not in each fork
    return fork(program, "relevo", [stdin, out, err])


def status_of(pid: int) -> int:
    """Wait for a process to exit, and kill it after the timeout."""
    try:
        return os.waitstatus_to_exitcode(
            wait_for_value(lambda: (end := os.waitpid(pid, os.WNOHANG))[0] and end, TIMEOUT_S, "process exit")[1]
        )
    except AssertionError:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
        raise


def relevo(*arguments: object) -> CommandOutput:
    """Run a command to completion."""
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as err:
        status = status_of(start_relevo(arguments, out.fileno(), err.fileno()))
        out.seek(0)
        err.seek(0)
        return CommandOutput(status, out.read(), err.read())


@contextlib.contextmanager
def following(*arguments: object) -> Iterator[Callable[[], list[str]]]:
    """Run a command that does not exit by itself, and yield a function that returns its output lines so far."""
    with tempfile.NamedTemporaryFile() as output:
        pid = start_relevo(arguments, output.fileno(), output.fileno())
        try:
            yield lambda: Path(output.name).read_text().splitlines()
        finally:
            os.kill(pid, signal.SIGTERM)
            status_of(pid)


class RunningDaemon:
    """Runs ``relevo run`` with this configuration text in ``directory``, until the end of the ``with`` block."""

    def __init__(self, directory: Path, text: str) -> None:
        directory.mkdir(exist_ok=True)
        self.directory, self.file, self.run_dir = directory, directory / "keepalived.conf", directory / "run"
        self.file.write_text(text)
        arguments = ("run", "-l", "-f", self.file, "--run-dir", self.run_dir, "--state-dir", directory / "state")
        with open(directory / "log", "a") as log:
            self.pid = start_relevo(arguments, log.fileno(), log.fileno())
        self._status: int | None = None

    def __enter__(self) -> RunningDaemon:
        return self

    def __exit__(self, *_: object) -> None:
        if self._status is None:
            os.kill(self.pid, signal.SIGTERM)
        status = self.wait_for_exit()
        sys.stderr.write(self.log())  # pytest shows it if the test fails
        assert (status, "Traceback" in self.log()) == (0, False)
        # On a loaded host, the web process may still be importing its modules at low priority.
        assert not re.search(r"(?<!web) process did not exit in time", self.log())

    def wait_for_exit(self) -> int:
        if self._status is None:
            self._status = status_of(self.pid)
        return self._status

    def log(self) -> str:
        return (self.directory / "log").read_text()

    def request(self, request: schema._Request[Result]) -> Result:
        return send_request(self.run_dir, request)

    def relevo(self, *arguments: object) -> CommandOutput:
        return relevo(*arguments, "--run-dir", self.run_dir)

    def wait_for(self, predicate: Callable[[Snapshot], Any]) -> Snapshot:
        """Return the first snapshot that satisfies a predicate. A ``LookupError`` in the predicate means "not yet"."""

        def matching_snapshot() -> Snapshot | None:
            assert "Traceback" not in self.log()
            with contextlib.suppress(NoResponse, LookupError):
                snapshot = self.request(schema.Status())
                return snapshot if predicate(snapshot) else None
            return None

        return wait_for_value(matching_snapshot, TIMEOUT_S, "the snapshot")

    def wait_for_state(self, state: str) -> Snapshot:
        return self.wait_for(lambda snapshot: snapshot.vrrp.instances[0].state == state)

    def reload(self, text: str) -> schema.Reloaded:
        self.file.write_text(text)
        return self.request(schema.Reload())


def instance(port: int, more: str = "", node: int = 1) -> str:
    """Return the VRRP instance of one of two nodes. Node 1 has the higher priority."""
    return f"""
        vrrp_instance V {{
            interface lo
            version 3
            virtual_router_id 41
            priority {201 - 50 * node}
            advert_int 0.05
            vrrp_transport udp {port}
            unicast_src_ip 127.0.41.{node}
            unicast_peer {{
                127.0.41.{3 - node}
            }}
            virtual_ipaddress {{
                {VIRTUAL}
            }}
            {more}
        }}
    """


def service(port: int, *servers: str, check: str = "TCP_CHECK {\nretry 0\n}") -> str:
    blocks = "".join(f"real_server {server} {port} {{\n{check}\n}}\n" for server in servers)
    return f"virtual_server {VIRTUAL} {port} {{\nprotocol TCP\nlb_algo rr\ndelay_loop 0.05\n{blocks}}}\n"


def servers(snapshot: Snapshot) -> dict[str, bool]:
    return {server.address: server.up and server.in_plane for server in snapshot.balancer.services[0].servers}


class Greeting(socketserver.BaseRequestHandler):
    """Sends the server's address, and keeps the connection open until the client closes it."""

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            self.request.sendall(self.request.getsockname()[0].encode())
            self.request.recv(1)


@contextlib.contextmanager
def real_server(address: str, port: int) -> Iterator[None]:
    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True

    with Server((address, port), Greeting) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@contextlib.contextmanager
def connection(address: str, port: int) -> Iterator[tuple[socket.socket, str]]:
    """Yield a connection through a virtual server, and the address of the real server that accepted it."""
    with socket.create_connection((address, port), TIMEOUT_S) as client:
        yield client, client.recv(100).decode()


def serves(port: int) -> set[str]:
    """Return the real servers that two connections to the virtual server reach."""
    with connection(VIRTUAL, port) as (_, one), connection(VIRTUAL, port) as (_, other):
        return {one, other}
