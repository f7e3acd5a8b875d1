"""Runs the documented examples of a release, and reduces each result to what a program can depend on.

``record`` runs them with an earlier release, and ``test_earlier_releases`` with the current code.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import shlex
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import msgspec

from tests.conftest import shell
from tests.support.waiting import wait_until

Run = Callable[[list[str]], tuple[int, str]]
"""Runs ``relevo`` with these arguments, and returns its exit status and standard output."""

WEB_PORT: Final = 9165
PORTS: Final = (80, 81, 82)
"""The ports of the virtual servers. With three, a failed host causes enough problems for them to be grouped."""
CONFIGURATION: Final = (
    "global_defs {\n  router_id lb1\n  data_plane proxy\n}\n"
    f"web {{\n  listen 127.0.0.1 {WEB_PORT}\n}}\n"
    "vrrp_instance VI_1 {\n  interface eth0\n  virtual_router_id 51\n  state MASTER\n  priority 255\n"
    "  virtual_ipaddress {\n    192.0.2.80\n  }\n}\n"
) + "".join(
    f"virtual_server 192.0.2.80 {port} {{\n  protocol TCP\n  lb_algo rr\n  delay_loop 1\n"
    + "".join(f"  real_server 192.0.2.{host} {port} {{\n    TCP_CHECK {{\n      retry 0\n    }}\n  }}\n" for host in (11, 12))
    + "}\n"
    for port in PORTS
)
"""A node with the names and addresses that the guides use. Only the real server 192.0.2.11 accepts connections."""
IDENTIFYING_KEYS: Final = frozenset(
    ("name", "subject", "others", "kind", "level", "severity", "state", "address", "port", "protocol", "up", "weight", "priority")
)
"""The keys whose values are compared. The others hold prose, times or counters, so only their types are compared."""
START_TIMEOUT_S: Final = 20.0


class Result(msgspec.Struct, array_like=True):
    """The exit status or HTTP status of an example, and the ``facts`` of its JSON."""

    status: int
    facts: list[str]


class Release(msgspec.Struct):
    """The examples of a release, and its results by command line or request."""

    files: dict[str, str]
    file_commands: dict[str, Result]
    daemon_commands: dict[str, Result]
    started_with_strict: dict[str, str]
    """Configurations that ``relevo run --strict`` accepted, by name."""


def facts(value: Any, path: str = "", *, all_values: bool = False) -> Iterator[str]:
    """Yield ``PATH: TYPE`` or ``PATH = VALUE`` for each leaf. A later release may add facts, but must keep these."""
    if isinstance(value, dict):
        for key, member in value.items():
            yield from facts(member, f"{path}.{key}", all_values=all_values)
    elif isinstance(value, list):
        for member in value:
            yield from facts(member, f"{path}[]", all_values=all_values)
    elif all_values or path.removesuffix("[]").rpartition(".")[2] in IDENTIFYING_KEYS:
        yield f"{path} = {json.dumps(value)}"
    elif value is not None:
        yield f"{path}: {'number' if type(value) in (int, float) else type(value).__name__}"


def result_of(example: str, run: Run) -> Result:
    """Run a command line that starts with ``relevo``, or send a request such as ``GET /api/v1/health``."""
    first, *words = shlex.split(example)
    status, output = _get(words[0]) if first == "GET" else run(words)
    try:
        decoded = json.loads(output)
    except ValueError:
        decoded = [json.loads(line) for line in output.splitlines() if line.startswith("{")]  # JSON Lines, or text
    return Result(status, sorted(set(facts(decoded, all_values=words[0] == "config"))))


def _get(path: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", WEB_PORT, timeout=10)) as client:
        client.request("GET", path)
        response = client.getresponse()
        return response.status, response.read().decode()


def write_files(files: dict[str, str], directory: Path) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text, encoding="utf-8")


@contextlib.contextmanager
def real_servers() -> Iterator[None]:
    """Provide the network of ``CONFIGURATION``, in a network namespace that has the interface eth0."""
    for address in ("192.0.2.1/24 dev eth0", "192.0.2.11 dev lo", "192.0.2.12 dev lo"):
        shell(f"ip address add {address}")
    with contextlib.ExitStack() as stack:
        for port in PORTS:
            stack.enter_context(socket.create_server(("192.0.2.11", port), backlog=1000))
        yield


def wait_until_settled() -> None:
    """Wait until the daemon is master and has a result for every health check."""

    def is_settled() -> bool:
        with contextlib.suppress(OSError, KeyError, ValueError):
            snapshot = json.loads(_get("/api/v1/status")[1])
            servers = [server for service in snapshot["balancer"]["services"] for server in service["servers"]]
            is_checked = all(check["last_at"] for server in servers for check in server["checks"])
            is_master = [instance["state"] for instance in snapshot["director"]["instances"]] == ["MASTER"]
            return is_master and is_checked and [server["up"] for server in servers] == [True, False] * len(PORTS)
        return False

    wait_until(is_settled, START_TIMEOUT_S, "the daemon is master, and has checked its servers", interval_s=0.05)
