"""Real servers that are not in the file: where a virtual server learns of them (``discover``).

As many servers as DNS names:

    virtual_server 192.0.2.80 80 {
        protocol TCP
        discover dns _http._tcp.example.com
        real_server * 80 {
            TCP_CHECK {
            }
        }
    }
"""

from __future__ import annotations

import enum

import msgspec

from relevo.model.endpoint import Endpoint, Protocol
from relevo.model.script import Script

ANY: Endpoint = Endpoint("*")
"""The address of the ``real_server`` that all discovered ones are made of."""


class SourceKind(enum.StrEnum):
    """Who is asked. The values are words of the configuration."""

    DNS = "dns"
    FILE = "file"
    COMMAND = "command"
    HTTP = "http"
    CONSUL = "consul"
    ETCD = "etcd"
    KUBERNETES = "kubernetes"


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """One source. ``at`` is a name, a path or a URL, ``name`` what is asked for there.

    Those that do not tell of a change are asked every ``every_s``; 0 is as usual: after 10 s, and names when their time to live
    is over. ``token_file`` has what a server wants to see, ``authority`` the certificate that signed the server's. ``server`` is
    a name server in place of this machine's.

    Where a source names several ports, ``protocol`` is that of the virtual server, ``None`` for any, and ``port`` that of
    ``real_server *``, 0 without one.
    """

    kind: SourceKind
    at: str
    name: str = ""
    every_s: float = 0.0
    token_file: str = ""
    authority: str = ""
    command: Script | None = None
    server: Endpoint | None = None
    protocol: Protocol | None = None
    port: int = 0

    def __str__(self) -> str:
        return " ".join(filter(None, (self.kind.value, self.at, self.name, f"server {self.server}" if self.server else "")))


class Discovery(msgspec.Struct, frozen=True, kw_only=True):
    """All sources of a virtual server. An answer that leaves more than ``max_leaving`` percent fewer servers is not believed."""

    sources: tuple[Source, ...]
    max_leaving: int = 50


class FoundServer(msgspec.Struct, frozen=True, order=True):
    """A server that a source names. Port 0 and weight ``None`` are those of the file."""

    address: str
    port: int = 0
    weight: int | None = None


class PartialAnswer(msgspec.Struct, frozen=True):
    """Servers that can be used, and what is wrong with the rest of an answer. Without servers it is one that may be right.

    A ``remark`` names what is left out although nothing is wrong, such as a lock.
    """

    servers: tuple[FoundServer, ...]
    problem: str
    remark: str = ""


Answer = tuple[FoundServer, ...] | PartialAnswer | str
"""What a source says: all its servers, some of them, or why it names none."""


def partly(servers: tuple[FoundServer, ...], problem: str) -> Answer:
    """Return an answer with something wrong, if there is a ``problem``. Without a server it is no answer."""
    if not problem:
        return servers
    return PartialAnswer(servers, problem) if servers else problem


def remarked(answer: Answer, remark: str) -> Answer:
    """Return an answer with a remark, if there is one and the answer has servers to go with."""
    if not remark or isinstance(answer, str):
        return answer
    if isinstance(answer, PartialAnswer):
        return PartialAnswer(answer.servers, answer.problem, remark)
    return PartialAnswer(answer, "", remark)
