"""Finds the health check that could replace the command of a ``vrrp_script``, for ``relevo doctor``.

Only the program, the port and the path of a command are repeated, because its other arguments may be secrets.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import SplitResult, urlsplit

from relevo.host.files.watched_files import read_head
from relevo.model import Configuration, Script

MAX_SCRIPT_BYTES: Final = 1 << 16
_DOWNLOAD: Final = re.compile(r"\b(curl|wget)\b.*?\b(https?://[^\s\"';|&)`]+)")
_PORT: Final = re.compile(r"(?:(/dev/tcp)/[^\s/]+/|\b(nc|ncat)\b.*\s)(\d+)\b")
_PROCESS_TEST: Final = re.compile(r"\b(killall|pkill|pgrep|pidof|systemctl)\b")
_CLIENTS: Final = {
    "pg_isready": "PGSQL_CHECK { user … }",
    "psql": "PGSQL_CHECK { user … }",
    "mysqladmin": "MYSQL_CHECK { user … }",
    "mysql": "MYSQL_CHECK { user … }",
    "mariadb": "MYSQL_CHECK { user … }",
    "redis-cli": "REDIS_CHECK { }",
    "valkey-cli": "REDIS_CHECK { }",
    "dig": "DNS_CHECK { name … }",
    "nslookup": "DNS_CHECK { name … }",
}
_CLIENT: Final = re.compile(rf"(?:^|[/;|(`!]|\bif )\s*({'|'.join(_CLIENTS)})(?=\s|$)", re.MULTILINE)


def equivalent_checks(configuration: Configuration) -> Iterator[tuple[str, str]]:
    """Yield what each such script does, and its replacement."""
    for tracker in configuration.trackers.scripts:
        if tracker.script is None:
            continue
        text = text_of(tracker.script)
        if replacement := _replacement(text):
            program, block = replacement
            message = f"vrrp_script '{tracker.name}' uses {program}; a built-in check starts no process, and can run every 0.2 s"
            yield message, f"unless the script does more, replace its script line with {block}"
        elif found := _PROCESS_TEST.search(text):
            message = f"vrrp_script '{tracker.name}' uses {found[1]}, which does not notice a service that hangs"
            example = "HTTP_GET { url { path /health } }"
            yield message, f"if the service runs on all nodes, replace its script line with a check of it, such as {example}"


def text_of(script: Script) -> str:
    """Return a command line, followed by the lines of the script that it runs, without comments."""
    head = read_head(script.argv[0], MAX_SCRIPT_BYTES) or b""
    lines = head.decode(errors="replace").splitlines() if head.startswith(b"#!") else []
    return "\n".join([" ".join(script.argv), *(line for line in lines if not line.lstrip().startswith("#"))])


def _replacement(text: str) -> tuple[str, str] | None:
    if found := _DOWNLOAD.search(text):
        with contextlib.suppress(ValueError):  # the port is a variable
            return found[1], _http_check(urlsplit(found[2]))
    if found := _CLIENT.search(text):
        return found[1], _CLIENTS[found[1]]
    if found := _PORT.search(text):
        return found[1] or found[2], f"TCP_CHECK {{ connect_port {found[3]} }}"
    return None


def _http_check(url: SplitResult) -> str:
    lines = [] if url.hostname in ("localhost", "127.0.0.1", "::1") else ["connect_ip ADDRESS"]
    if url.port:
        lines.append(f"connect_port {url.port}")
    lines.append(f"url {{ path {url.path or '/'} }}")
    one_per_line = ", with each keyword on its own line" if len(lines) > 1 else ""
    return f"{'SSL_GET' if url.scheme == 'https' else 'HTTP_GET'} {{ {' '.join(lines)} }}{one_per_line}"
