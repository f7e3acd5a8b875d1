"""This machine's name servers and search list, as the C library reads them (resolv.conf(5))."""

from __future__ import annotations

import io
import os
from pathlib import Path
from typing import Final

import dns.asyncresolver
import dns.inet

FILE: Final = Path("/etc/resolv.conf")
_FROM_ENVIRONMENT: Final = {"LOCALDOMAIN": "search", "RES_OPTIONS": "options"}
"""Variables that count as last lines of the file."""


def system_resolver() -> dns.asyncresolver.Resolver:
    """Return a resolver with the present settings. dnspython alone refuses files that every other program works with."""
    try:
        text = FILE.read_bytes().decode("ascii", "ignore")
    except OSError:
        text = ""
    lines = [words for line in text.splitlines() if (words := line.partition("#")[0].partition(";")[0].split())[1:]]
    lines = [words for words in lines if words[0] != "nameserver" or dns.inet.is_address(words[1])]
    if not any(words[0] == "nameserver" for words in lines):
        lines.append(["nameserver", "127.0.0.1"])
    lines += [[keyword, os.environ[name]] for name, keyword in _FROM_ENVIRONMENT.items() if name in os.environ]
    resolver = dns.asyncresolver.Resolver(configure=False)
    resolver.read_resolv_conf(io.StringIO("\n".join(map(" ".join, lines))))
    return resolver


def full_names(name: str, resolver: dns.asyncresolver.Resolver) -> list[str]:
    """Return what a name may stand for, in the order in which it is tried. Each ends in a dot, and one that does is full."""
    if name.endswith("."):
        return [name]
    domains = [domain.to_text().strip(".") for domain in resolver.search or [resolver.domain]]
    searched = [f"{name}.{domain}." if domain else f"{name}." for domain in domains]
    dots = 1 if resolver.ndots is None else resolver.ndots
    return list(dict.fromkeys([f"{name}.", *searched] if name.count(".") >= dots else [*searched, f"{name}."]))
