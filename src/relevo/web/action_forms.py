"""Converts a dashboard form into a daemon request and its confirmation prompt, and describes the consequences."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from hashlib import blake2b
from typing import Final, NamedTuple

from relevo.api import schema
from relevo.model import ServerMode
from relevo.model.service_table import SyncState
from relevo.observe.explain import Sentence
from relevo.observe.remaining_capacity import has_peers, local_overrides
from relevo.observe.service_names import is_same, split_port, title, titled
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot

PROMPTS: Final = {
    "drain": "Drain {server} (no new connections)?",
    "maint": "Take {server} out of service and drop its connections?",
    "ready": "Return {server} to service, subject to its health checks?",
}
"""The confirmation prompt for a server override, by mode."""

Form = Mapping[str, Sequence[str]]
"""A submitted form: the values of each field."""


class Change(NamedTuple):
    """The request that a form describes, and its confirmation prompt."""

    request: schema.Request
    prompt: Sentence


def parse_form(form: Form) -> Change | None:
    """Return the change that a form describes, or ``None`` if the dashboard offers no such action."""
    match {name: values[0] for name, values in form.items()}:
        case {"do": "server", "service": service, "server": _, "mode": "drain" | "maint" | "ready" as mode, **rest}:
            servers = form["server"]
            reason = str(rest.get("reason", ""))
            kind = schema.ClusterServer if rest.get("all_nodes") == "yes" else schema.Server
            request = kind(service, ",".join(servers), ServerMode(mode), reason=reason)
            return Change(request, Sentence(PROMPTS[mode], server=", ".join(servers)))
        case {"do": "failover", "instance": instance}:
            return Change(schema.Failover(instance), Sentence("Fail over {instance} to another node?", instance=instance))
        case {"do": "back", "instance": instance}:
            prompt = Sentence("Allow this node to become master of {instance} again?", instance=instance)
            return Change(schema.Failover(instance, back=True), prompt)
        case {"do": "reload"}:
            return Change(schema.Reload(), Sentence("Reload the configuration?"))
        case {"do": "alert"}:
            return Change(schema.TestAlert(), Sentence("Send a test alert?"))
    return None


class Impact(NamedTuple):
    """The impact of a change. If ``fingerprint`` differs from the value that the user confirmed, the prompt is shown again."""

    sentences: list[Sentence]
    fingerprint: str


def impact_of_form(form: Form, snapshot: Snapshot) -> Impact:
    """Return the consequences of a server override or a planned failover."""
    if form["do"][0] == "failover":
        return _impact_of_failover(form["instance"][0], snapshot)
    capacity = _remaining_capacity(form, snapshot)
    return Impact([*capacity.sentences, *_scope_of_override(snapshot)], capacity.fingerprint)


def _scope_of_override(snapshot: Snapshot) -> Iterator[Sentence]:
    node, balancer = snapshot.router_id, snapshot.balancer
    if balancer.directors:
        yield Sentence("Unless you select all nodes, the change applies only to {node}, and not after a failover.", node=node)
    elif has_peers(snapshot):
        yield Sentence("The change applies only to {node}, and not after a failover. Repeat it on the peers.", node=node)
    for peer in balancer.silent_directors:
        yield Sentence("{node} is unreachable and will not receive the change.", node=peer.name or peer.address)


def _impact_of_failover(name: str, snapshot: Snapshot) -> Impact:
    """Return what moves and where to, and the effect on connections and overrides. Any change repeats the prompt."""
    names = next((group.members for group in snapshot.director.groups if name in group.members), (name,))
    members = [instance for instance in snapshot.director.instances if instance.name in names]
    if not members:
        return Impact([], "")
    if refusal := next((member.no_successor for member in members if member.no_successor), None):
        return Impact([Sentence("The failover would be rejected: {reason}", reason=refusal)], "rejected")
    balancer, node, moved = snapshot.balancer, snapshot.router_id, ", ".join(names)
    if len(balancer.directors) == 2:
        sentences = [
            Sentence("{instances} will move from {node} to {peer}.", instances=moved, node=node, peer=balancer.directors[1].name)
        ]
    else:
        sentences = [
            Sentence("{instances} will move from {node} to the backup with the highest priority.", instances=moved, node=node)
        ]
    if balancer.services:
        sentences.append(_effect_on_connections(balancer.sync))
    if servers := local_overrides(snapshot):
        sentences.append(Sentence("These overrides may not be set on the new master: {servers}.", servers=servers))
    sentences.append(Sentence("{node} will not preempt until the planned failover is cleared.", node=node))
    return Impact(sentences, blake2b(" ".join(map(str, sentences)).encode(errors="replace"), digest_size=8).hexdigest())


def _effect_on_connections(sync: SyncState | None) -> Sentence:
    if sync is None or not sync.roles:
        return Sentence("Connections are not synchronised, so established connections may be lost.")
    if sync.problem:
        return Sentence("Connection sync is failing, so established connections may be lost: {reason}", reason=sync.problem)
    return Sentence("Established connections are synchronised first.")


def _remaining_capacity(form: Form, snapshot: Snapshot) -> Impact:
    """Return the capacity of a virtual server after the selected servers are drained or taken out of service."""
    name, mode = form.get("service", [""])[0], form.get("mode", [""])[0]
    services = snapshot.balancer.services
    # The buttons send the name used in logs, which all members of a group share.
    members = [virtual for virtual in services if virtual.name == name]
    members = members or titled(name, services)
    if not members or mode not in ("drain", "maint"):
        return Impact([], "")
    return impact_of_removal(members[0], form["server"], members)


def impact_of_removal(virtual: ServiceSnapshot, names: Sequence[str], members: Sequence[ServiceSnapshot] = ()) -> Impact:
    """Return a virtual server's capacity without these real servers. Active connections are summed over ``members``."""

    def is_selected(real: ServerSnapshot) -> bool:
        return any(is_same(name, real.endpoint) or (not real.port and split_port(name)[0] == real.address) for name in names)

    active = sum(real.active for member in members or [virtual] for real in member.servers if is_selected(real))
    others = [real for real in virtual.real_servers if real.gets_connections and not is_selected(real)]
    weight = sum(real.weight for real in others)
    sentences = [
        Sentence("Active connections: {active}.", active=active),
        Sentence("Remaining servers: {count} (total weight {weight}).", count=len(others), weight=weight),
    ]
    goes_down = virtual.up and weight < virtual.quorum
    if goes_down:
        sentences.append(Sentence("That is below the quorum, so {service} will go down.", service=title(virtual)))
    return Impact(sentences, f"{len(others)} {goes_down}")  # a changed connection count does not repeat the prompt
