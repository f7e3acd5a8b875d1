"""Listen addresses and access control of the dashboard, the API and the metrics (``web``).

Example: give read access to clients that have the token.

    web {
        listen 192.0.2.1 9165
        certificate /etc/relevo/web.pem
        read_token /etc/relevo/read.token
    }
"""

import msgspec

from relevo.model.endpoint import Endpoint

DEFAULT_PORT = 9165
"""The port of the common keepalived exporter, so that existing scrape configurations keep working."""


class Web(msgspec.Struct, frozen=True, kw_only=True):
    """The TCP addresses to ``listen`` on, and Unix ``sockets``. Only the daemon's user can open the sockets, and has full access.

    With a ``certificate`` and its ``key``, all addresses use TLS. ``read_token`` and ``write_token`` are files with the tokens
    for read and write access; without a write token, TCP clients cannot change anything. ``host_names`` are the names that a
    browser may use for this node in addition to its addresses. ``keepalived_metrics`` adds the metrics of keepalived's exporters.
    """

    listen: tuple[Endpoint, ...] = ()
    sockets: tuple[str, ...] = ()
    certificate: str = ""
    key: str = ""
    read_token: str = ""
    write_token: str = ""
    host_names: tuple[str, ...] = ()
    keepalived_metrics: bool = False

    @property
    def allows_writes(self) -> bool:
        """Whether any client can have write access."""
        return bool(self.write_token or self.sockets)
