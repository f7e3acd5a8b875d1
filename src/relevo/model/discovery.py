"""Service discovery: sources of real servers that are not listed in the configuration (``discover``).

Example: use the servers from a DNS SRV record.

    virtual_server 192.0.2.80 80 {
        protocol TCP
        discover dns _http._tcp.example.com
        real_server * 80 {
            TCP_CHECK {
            }
        }
    }
"""

import enum

import msgspec

from relevo.model.endpoint import Endpoint, Protocol
from relevo.model.script import Script

ANY: Endpoint = Endpoint("*")
"""Address of the ``real_server`` block that is the template for discovered servers."""


class SourceKind(enum.StrEnum):
    """Type of discovery source. The values are those used in the configuration."""

    DNS = "dns"
    FILE = "file"
    COMMAND = "command"
    HTTP = "http"
    CONSUL = "consul"
    ETCD = "etcd"
    KUBERNETES = "kubernetes"


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """One discovery source. ``at`` is a DNS name, path or URL; ``name`` is the item to look up there.

    Sources without change notification are polled every ``every_s`` seconds; 0 means the default of 10 s, or the TTL for DNS.
    ``token_file`` contains the access token, and ``authority`` is the CA certificate for verifying the source. ``server``
    overrides the host's DNS resolver.

    If a source lists several ports, they are selected by ``protocol`` (that of the virtual server, ``None`` for any) and ``port``
    (that of ``real_server *``, 0 if it has none).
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
    """All sources of a virtual server. A result that shrinks the server list by more than ``max_leaving`` percent is rejected."""

    sources: tuple[Source, ...]
    max_leaving: int = 50


class FoundServer(msgspec.Struct, frozen=True, order=True):
    """A server listed by a source. With port 0 or weight ``None``, the configured value applies."""

    address: str
    port: int = 0
    weight: int | None = None


class PartialAnswer(msgspec.Struct, frozen=True):
    """The usable servers of a response, and the error in the rest. Without servers, it is an empty list that may be correct.

    ``remark`` describes entries that were skipped without an error, such as a lock.
    """

    servers: tuple[FoundServer, ...]
    problem: str
    remark: str = ""


Answer = tuple[FoundServer, ...] | PartialAnswer | str
"""The result of querying a source: all of its servers, some of them, or an error message."""


def with_problem(servers: tuple[FoundServer, ...], problem: str) -> Answer:
    """Return a result that includes ``problem``, if any. With a problem and no servers, return only the error."""
    if not problem:
        return servers
    return PartialAnswer(servers, problem) if servers else problem


def with_remark(answer: Answer, remark: str) -> Answer:
    """Add a remark to a result, unless the remark is empty or the result is an error."""
    if not remark or isinstance(answer, str):
        return answer
    if isinstance(answer, PartialAnswer):
        return PartialAnswer(answer.servers, answer.problem, remark)
    return PartialAnswer(answer, "", remark)
