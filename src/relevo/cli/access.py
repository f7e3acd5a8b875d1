"""``relevo access``: denies or allows clients in the data plane of the running daemon, and shows what is listed.

The daemon checks the prefixes, and keeps the lists. This command only looks for two slips that shut out more clients than were
meant: bits behind the length of a prefix, and prefixes that together are a whole IP version.
"""

from __future__ import annotations

import sys
from collections.abc import Collection
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_interface, ip_network
from typing import Final

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.errors import ControlError
from relevo.model.access_lists import Listings
from relevo.model.service_table import ConnectionFilter

ACTIONS: Final = ("deny", "allow", "forget")
SHOWN: Final = 20
"""Prefixes that are shown unless another number is wanted."""
MAX_COUNTED: Final = 20
"""Prefixes whose connections are counted for a question: for each, the data plane goes through its whole table."""
ALL_OF_IPV4: Final = IPv6Network("::ffff:0:0/96")
"""Where the data plane has the addresses of IPv4: a prefix of IPv6 around them denies them too."""

Network = IPv4Network | IPv6Network


@click.command()
@click.argument("action", type=click.Choice(ACTIONS), required=False)
@click.argument("prefix", nargs=-1)
@click.option("--limit", type=int, help="Maximum number of prefixes that are shown [default: 20, after a change none].")
@click.option("-y", "--yes", is_flag=True, help="Ask nothing.")
@click.option("-j", "--json", "as_json", is_flag=True, help="As JSON.")
@run_dir_option
def access(action: str | None, prefix: tuple[str, ...], limit: int | None, yes: bool, as_json: bool, run_dir: str | None) -> None:
    """Deny addresses and prefixes, or let them in always; or show what is listed, and how many packets each has decided on.

    \b
    deny    drops what comes from there to a virtual server, and ends the connections
    allow   lets it in: it is no unknown client to syn_proof, and an exception from a shorter prefix that is denied
    forget  lists it no longer

    In a terminal it asks first if a denial means everybody, or has bits behind its length, as 192.0.2.7/24 has. Without one it
    does as it is told, and says so on standard error.

    It stays so over restarts of the daemon, until relevo stop or the next start of the machine. Lists that are to stay are in the
    files of deny_file and allow_file, which relevo reload reads again.
    """
    if bool(action) is not bool(prefix):
        raise click.UsageError("write deny, allow or forget, and then the addresses or prefixes")
    if limit is None:
        limit = 0 if action else SHOWN
    networks = _networks(prefix)
    slips = _slips(networks)
    versions = _locked_out(networks.values()) if action == "deny" else []
    for slip in slips:
        echo(f"relevo: {slip}", err=True)
    if action == "deny" and (slips or versions) and not yes and _has_terminal():
        _ask_first(run_dir, networks.values(), versions)
    deny, allow, forget = (list(prefix) if name == action else [] for name in ACTIONS)
    request = schema.Access(deny=deny, allow=allow, forget=forget, limit=limit)
    listings = ask_daemon(run_dir, request)
    locked_out = list(listings.everybody_denied)
    if not locked_out and listings.ended is None and not listings.allowed:
        locked_out = versions  # a daemon of a former release says neither what it has ended, nor whether somebody is left
    if locked_out:
        echo(f"relevo: nobody is let in: every {' and '.join(locked_out)} client is denied", err=True)
    if as_json:
        echo(json_of(listings))
    else:
        _show(listings)


def _networks(prefixes: tuple[str, ...]) -> dict[str, Network]:
    """Return the network that each prefix means. If one is invalid, return none: the daemon's answer has the error."""
    try:
        return {prefix: ip_network(prefix, strict=False) for prefix in prefixes}
    except ValueError:
        return {}


def _slips(networks: dict[str, Network]) -> list[str]:
    """Say which prefixes have bits behind their length, and what they mean."""
    return [
        f"{prefix} means {network}: {network.num_addresses} addresses"
        for prefix, network in networks.items()
        if ip_interface(prefix).ip != network.network_address
    ]


def _locked_out(networks: Collection[Network]) -> list[str]:
    """Return the IP versions of which these networks have every address."""
    ipv4 = list(collapse_addresses(network for network in networks if isinstance(network, IPv4Network)))
    ipv6 = list(collapse_addresses(network for network in networks if isinstance(network, IPv6Network)))
    whole = {
        "IPv4": any(not network.prefixlen for network in ipv4) or any(network.supernet_of(ALL_OF_IPV4) for network in ipv6),
        "IPv6": any(not network.prefixlen for network in ipv6),
    }
    return [version for version, is_whole in whole.items() if is_whole]


def _has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()


def _ask_first(run_dir: str | None, networks: Collection[Network], versions: list[str]) -> None:
    """End the command unless the user means a denial that looks like a slip."""
    clients = ["0.0.0.0/0" if version == "IPv4" else "::/0" for version in versions] or list(map(str, networks))
    connections = "not counted"
    if len(clients) <= MAX_COUNTED:
        # The answer says how many match, however few it lists.
        requests = (schema.Connections(ConnectionFilter(client=client, templates=False), limit=1) for client in clients)
        connections = str(sum(ask_daemon(run_dir, request).total for request in requests))
    who = f"every {' and '.join(versions)} client that is not always allowed" if versions else "all of them"
    if not click.confirm(f"Deny {who}? Connections from there, open or just closed: {connections}", err=True):
        raise ControlError("nothing is changed")


def _show(listings: Listings) -> None:
    echo(f"{listings.denied} denied, {listings.allowed} always allowed")
    if listings.ended is not None:
        echo(f"clients with open connections: {listings.ended.clients}; connections ended: {listings.ended.connections}")
    for listed in listings.first:
        source = "from a file" if listed.from_file else ""
        echo(f"  {listed.access:<5}  {listed.prefix:<39}  {listed.packets:>12}  {source}".rstrip())
