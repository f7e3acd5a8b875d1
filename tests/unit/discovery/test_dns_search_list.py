"""Expansion of short names with the search list of resolv.conf, and the handling of each candidate's response."""

import asyncio
import socket

import dns.resolver
import pytest

from relevo.discovery import dns as names
from relevo.discovery import dns as resolv_conf
from relevo.model import Endpoint
from relevo.model.discovery import FoundServer, Source, SourceKind

ONE, TWO = (FoundServer("10.0.0.1"),), (FoundServer("10.0.0.2"),)
NO_RECORDS, SERVER_FAILURE = dns.resolver.NoAnswer(), dns.resolver.NoNameservers()
TIMEOUT = dns.resolver.LifetimeTimeout(timeout=10, errors=[])


@pytest.fixture(autouse=True)
def file(monkeypatch, tmp_path):
    monkeypatch.setattr(resolv_conf, "RESOLV_CONF", tmp_path / "resolv.conf")
    monkeypatch.setattr(socket, "gethostname", lambda: "lb1.site")
    for variable in ("LOCALDOMAIN", "RES_OPTIONS"):
        monkeypatch.delenv(variable, raising=False)
    resolv_conf.RESOLV_CONF.write_text("search a b\n")
    return resolv_conf.RESOLV_CONF


@pytest.mark.parametrize(
    ("text", "environment", "name", "order"),
    [
        ("search a b", {}, "web", "web.a. web.b. web."),
        ("search a b", {}, "web.shop", "web.shop. web.shop.a. web.shop.b."),
        ("search a b", {}, "web.", "web."),
        ("search a\noptions ndots:5", {}, "web.shop", "web.shop.a. web.shop."),
        ("search a\ndomain b", {}, "web", "web.b. web."),
        ("search .", {}, "web", "web."),
        ("", {}, "web", "web.site. web."),
        ("search a", {"LOCALDOMAIN": "b c", "RES_OPTIONS": "ndots:2"}, "w.s", "w.s.b. w.s.c. w.s."),
    ],
)
def test_candidate_order(file, monkeypatch, text, environment, name, order):
    file.write_text(text)
    for variable, value in environment.items():
        monkeypatch.setenv(variable, value)
    assert resolv_conf.candidate_fqdns(name, resolv_conf.system_resolver()) == order.split()


def test_invalid_lines_are_skipped_and_the_default_name_server_is_localhost(file):
    file.write_bytes(b"# Z\xfcrich\nnameserver ns1.example\nnameserver\nnameserver 192.0.2.53# ours\n")
    assert resolv_conf.system_resolver().nameservers == ["192.0.2.53"]
    file.unlink()
    assert resolv_conf.system_resolver().nameservers == ["127.0.0.1"]


@pytest.fixture
def rounds(monkeypatch):
    """Return a function that resolves "web" once per zone, and returns the servers or errors and the queried names."""

    async def search(*zones, hosts=(), **source):
        queried, results = [], []

        async def resolve(_, name):
            queried.append(name)
            if isinstance(answer := zone.get(name, dns.resolver.NXDOMAIN()), Exception):
                raise answer
            return answer, 60.0

        async def look_up(*_, **__):
            if not hosts:
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (server.address, 0)) for server in hosts]

        monkeypatch.setattr(names, "resolve", resolve)
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
        resolver = names.SearchListResolver(Source(kind=SourceKind.DNS, at="web", **source))
        for zone in zones:  # noqa: B007 - ``resolve`` reads it
            try:
                results.append((await resolver.servers())[0])
            except dns.exception.DNSException as error:
                results.append(error)
        return results, queried

    return lambda *zones, **named: asyncio.run(search(*zones, **named))


@pytest.mark.parametrize("first", [dns.resolver.NXDOMAIN(), NO_RECORDS, SERVER_FAILURE])
def test_first_name_with_servers_wins(rounds, first):
    assert rounds({"web.a.": first, "web.b.": ONE, "web.": TWO})[0] == [ONE]


def test_later_name_replaces_a_deleted_name_but_not_a_failing_one(rounds):
    assert rounds({"web.a.": ONE}, {"web.a.": SERVER_FAILURE, "web.b.": TWO}, {"web.b.": TWO})[0] == [ONE, SERVER_FAILURE, TWO]


def test_after_a_timeout_only_the_literal_name_is_tried(rounds):
    assert rounds({"web.a.": TIMEOUT}) == ([TIMEOUT], ["web.a.", "web."])


def test_hosts_file_is_used_if_dns_has_no_such_name(rounds):
    assert rounds({}, {"web.b.": ONE}, {"web.b.": SERVER_FAILURE}, hosts=TWO)[0] == [TWO, ONE, SERVER_FAILURE]
    assert rounds({"web.b.": NO_RECORDS})[0] == [NO_RECORDS]


def test_configured_name_server_gets_the_literal_name(rounds):
    assert rounds({"web": ONE}, server=Endpoint("192.0.2.53", 53)) == ([ONE], ["web"])
