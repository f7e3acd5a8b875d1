"""Typed references to the objects of a node, with which problems and events identify their owners.

    Subject(SubjectKind.INSTANCE, "VI_1")                              VI_1
    Subject(SubjectKind.SERVER, "10.0.0.1:80", "TCP 192.0.2.80:80")    10.0.0.1:80 of TCP 192.0.2.80:80
    Subject(SubjectKind.SCRIPT, "chk_nginx")                           vrrp_script chk_nginx

A script, check or address stands for all instances or servers that use it, which its reporter therefore need not know.
``observe.resolve_names`` maps between subjects and the objects of a snapshot.
"""

import enum
from typing import Final

import msgspec


class SubjectKind(enum.StrEnum):
    """The type of object that a ``Subject`` refers to."""

    INSTANCE = "instance"
    GROUP = "group"
    BFD = "bfd"
    SERVICE = "service"
    SERVER = "server"
    ROUTE = "route"
    PEER = "peer"
    SCRIPT = "script"
    CHECK = "check"
    ADDRESS = "address"


_PREFIXES: Final = {
    SubjectKind.GROUP: "group ",
    SubjectKind.BFD: "bfd_instance ",
    SubjectKind.PEER: "peer ",
    SubjectKind.SCRIPT: "vrrp_script ",
    SubjectKind.ADDRESS: "address ",
}


class Subject(msgspec.Struct, frozen=True, gc=False):
    """A reference to an object of a node."""

    kind: SubjectKind
    """Type of object. A ``script``, ``check`` or ``address`` stands for the instances or servers that use it."""
    name: str
    """Name of the object: the address and port of a server, the prefix of a route, or the type and target of a check."""
    service: str = ""
    """The virtual server of a real server; empty if the server is meant in all of its virtual servers."""

    def __str__(self) -> str:
        return f"{self.name} of {self.service}" if self.service else _PREFIXES.get(self.kind, "") + self.name


Owners = tuple[Subject, ...]


def owners(kind: SubjectKind, *names: str) -> Owners:
    """Return a subject of one kind for each distinct name."""
    return tuple(Subject(kind, name) for name in dict.fromkeys(names))
