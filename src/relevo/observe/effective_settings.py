"""The settings that apply to a virtual or real server, by keyword, with defaults and inheritance resolved.

The keyword tables name the model field of most keywords, so a new keyword appears here without a change. Settings that are off by
default and still off are omitted. Script arguments, URL queries and request data may contain credentials, and are masked.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec

from relevo.config.language.defaults import default_of
from relevo.config.language.registry import Block, Keyword, SupportLevel
from relevo.config.services.checkers import CHECK_TYPES
from relevo.config.services.keywords import REAL_SERVER, VIRTUAL_SERVER
from relevo.model import Check, Endpoint, RealServer, VirtualServer
from relevo.model.checks import AgentCheck, FileCheck, HttpCheck, MiscCheck, NetworkCheck, TcpCheck, TcpStep, Url
from relevo.model.script import Script
from relevo.model.secret import MASK
from relevo.model.services import has_backups
from relevo.non_utf8 import escape_line

MAX_COMPARED: Final = 200
"""Number of real servers whose checks are compared for a virtual server. The work is done in the supervisor's event loop."""
MAX_CHECKS: Final = 8
"""Maximum number of different checks that are listed for a virtual server."""

Settings = tuple[tuple[str, str], ...]


class SettingsBlock(NamedTuple):
    """One block of the configuration."""

    keyword: str
    settings: Settings
    """Pairs of keyword and value, in the order of the keyword reference."""


def of_service(service: VirtualServer) -> list[SettingsBlock]:
    """Return the settings of a virtual server, and the different checks of its servers, the most common first."""
    above = service.flood_protection.syn_challenge
    special = {
        "lb_algo": " ".join((service.scheduler, *service.scheduler_flags)),
        "syn_challenge": None if above is None else f"above {above}" if above else "on",
        "lb_kind": service.forwarding.value,
        "persistence_granularity": (service.persistence_netmask or service.persistence_granularity)
        if service.persistence_timeout_s
        else None,
        "sorry_server_lvs_method": service.sorry_forwarding and service.sorry_forwarding.value,
        "failover_threshold": has_backups(service.real_servers) and service.failover_threshold,
        "discover": ", ".join(map(str, service.discovery.sources)) if service.discovery else None,
    }
    own = _block(VIRTUAL_SERVER, (service, service.flood_protection, service.discovery), special)
    checks = Counter(_of_check(check, server) for server in service.possible_servers[:MAX_COMPARED] for check in server.checks)
    return [own, *(check for check, _ in checks.most_common(MAX_CHECKS))]


def of_server(service: VirtualServer, endpoint: Endpoint) -> list[SettingsBlock]:
    """Return the settings of a real server and of each of its checks; an empty list for a sorry server."""
    declared = {server.endpoint: server for server in service.real_servers}
    server = declared.get(endpoint) or declared.get(Endpoint(endpoint.address)) or service.discovered
    if server is None:
        return []
    own = _block(REAL_SERVER, (server,), {"weight": str(server.weight), "lvs_method": server.forwarding.value})
    return [own, *(_of_check(check, server) for check in server.checks)]


def _of_check(check: Check, server: RealServer) -> SettingsBlock:
    block = CHECK_TYPES[check.name].block
    special: dict[str, Any] = {"rise": check.timing.rise > 1 and check.timing.rise}
    if isinstance(check, NetworkCheck):
        special["connect_ip"] = check.connect.address if check.connect.address != server.endpoint.address else None
        special["connect_port"] = check.connect.port if check.connect.port != server.endpoint.port else None
        special |= {"bindto": check.bind.address, "bind_port": check.bind.port} if check.bind else {}
    match check:
        case MiscCheck():
            special |= {"misc_path": check.script, "misc_timeout": check.timeout_s}
        case FileCheck():
            special["weight"] = str(check.weight)
        case AgentCheck():
            special["send"] = check.send and MASK
        case TcpCheck(half_open=False):
            special["half_open"] = "off"
    settings = _block(block, (check, check.timing), special).settings
    if isinstance(check, HttpCheck):
        settings = (*(setting for url in check.urls for setting in _of_url(url, block)), *settings)
    if isinstance(check, TcpCheck):
        settings = (*map(_of_step, check.steps), *settings)
    return SettingsBlock(check.name, settings)


def _of_step(step: TcpStep) -> tuple[str, str]:
    if step.send:
        return "send", MASK
    return ("expect_regex", step.regex) if step.regex else ("expect", escape_line(step.expect))


def _of_url(url: Url, check: Block) -> Settings:
    block = check.table["url"].argument.block
    assert block is not None
    path, _, query = url.path.partition("?")
    codes = (str(first) if first == last else f"{first}-{last}" for first, last in url.status_codes)
    special = {
        "path": f"{path}?{MASK}" if query else path,
        "method": url.method != "GET" and url.method,
        "header": ", ".join(f"{header.name} {MASK}" for header in url.headers),
        "body": url.body and MASK,
        "status_code": " ".join(codes),
    }
    return _block(block, (url,), special).settings


def _block(block: Block, models: tuple[Any, ...], special: dict[str, Any]) -> SettingsBlock:
    return SettingsBlock(block.name, tuple(_settings(block, [model for model in models if model is not None], special)))


def _settings(block: Block, models: list[msgspec.Struct], special: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the value of each keyword: from ``special`` if the keyword has no model field of its own, otherwise from that."""
    for keyword in block.keywords:
        if keyword.sets or keyword.alias_of or keyword.support is not SupportLevel.SUPPORTED:
            continue
        if keyword.name in special:
            if value := special[keyword.name]:
                yield keyword.name, value if isinstance(value, str) else _format(keyword, value)
            continue
        if keyword.secret:
            continue
        field = keyword.target or keyword.name
        value = next((getattr(model, field) for model in models if field in model.__struct_fields__), None)
        if value or (value == 0 and default_of(block, keyword)):  # such as ``retry 0`` or ``passive_check off``
            yield keyword.name, _format(keyword, value)


def _format(keyword: Keyword[Any], value: Any) -> str:
    if isinstance(value, Script):
        return f"{value.argv[0]} {MASK}" if value.argv[1:] else value.argv[0]
    if isinstance(value, bytes):
        return value.hex()
    text = " ".join(value) if isinstance(value, tuple) else keyword.argument.format(value) or str(value)
    return f"{text} s" if keyword.argument.unit == "s" else text
