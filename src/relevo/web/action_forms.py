"""Converts a dashboard form into a daemon request and its confirmation prompt, and describes the consequences."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import Final, NamedTuple

from relevo.api import schema
from relevo.fsm.server_health import MAX_WEIGHT
from relevo.model import ServerMode
from relevo.model.plane_state import SyncState
from relevo.model.service_names import server_label, service_label
from relevo.model.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.backup_readiness import failover_objection
from relevo.observe.explain import Sentence
from relevo.observe.remaining_capacity import has_peers, local_overrides
from relevo.observe.resolve_names import ServerIndex, resolve_services

PROMPTS: Final = {
    "drain": "Drain {server}, so that it receives no new connections?",
    "maint": "Take {server} out of service and drop its connections?",
    "ready": "Return {server} to service, subject to its health checks?",
    "weight": "Set the weight of {server} to {weight}?",
}
"""The confirmation prompt for a server override, by mode."""
BUTTONS: Final = {
    "drain": "Drain",
    "maint": "Take out of service",
    "ready": "Return to service",
    "weight": "Set weight",
    "failover": "Fail over",
    "back": "Fail back",
    "reload": "Reload",
    "alert": "Send",
}
"""The label of the button that confirms a change, by mode or action."""

Form = Mapping[str, Sequence[str]]
"""A submitted form: the values of each field."""


class Change(NamedTuple):
    """The request that a form describes, and the label of its confirmation button."""

    request: schema.Server | schema.Failover | schema.VerifiedReload | schema.TestAlert
    button: str


def parse_form(form: Form) -> Change | None:
    """Return the change that a form describes, or ``None`` if the dashboard offers no such action."""
    match {name: values[0] for name, values in form.items()}:
        case {"do": "server", "service": service, "server": _, "mode": mode, **rest} if mode in PROMPTS:
            weight = str(rest.get("weight", "")) if mode == ServerMode.WEIGHT else "0"
            if not (re.fullmatch("[0-9]{1,5}", weight) and int(weight) <= MAX_WEIGHT):
                return None
            kind = schema.ClusterServer if rest.get("all_nodes") == "yes" else schema.Server
            servers, reason = ",".join(form["server"]), str(rest.get("reason", ""))
            return Change(kind(service, servers, ServerMode(mode), int(weight), keep=True, reason=reason), BUTTONS[mode])
        case {"do": "failover" | "back" as action, "instance": instance}:
            return Change(schema.Failover(instance, back=action == "back"), BUTTONS[action])
        case {"do": "reload"}:
            return Change(schema.VerifiedReload(wait=True), BUTTONS["reload"])
        case {"do": "alert"}:
            return Change(schema.TestAlert(), BUTTONS["alert"])
    return None


def prompt_for(change: Change, snapshot: Snapshot) -> Sentence:
    """Return the question of the confirmation page, which names the target of the change."""
    node = snapshot.router_id
    match change.request:
        case schema.Server(mode=mode, weight=weight) as request:
            _, servers = _targets(request, snapshot)
            names = list(dict.fromkeys(server_label(real) for real in servers)) or [request.server]
            return Sentence(PROMPTS[mode], server=", ".join(names), weight=weight)
        case schema.Failover(instance=instance, back=False):
            return Sentence("Fail over {instance} from {node} to another node?", instance=instance, node=node)
        case schema.Failover(instance=instance):
            return Sentence("Allow {node} to become master of {instance} again?", instance=instance, node=node)
        case schema.VerifiedReload():
            return Sentence("Reload the configuration of {node}?", node=node)
    return Sentence("Send a test alert from {node}?", node=node)


class ImpactPreview(NamedTuple):
    """The impact of a change. If ``fingerprint`` differs from the value that the user confirmed, the prompt is shown again."""

    sentences: list[Sentence]
    fingerprint: str
    is_possible: bool = True


def impact_of(change: Change, snapshot: Snapshot) -> ImpactPreview:
    """Return the consequences of a server override or a planned failover. Those of a reload are in its plan."""
    match change.request:
        case schema.Server() as request:
            return _impact_of_override(request, snapshot)
        case schema.Failover(instance=instance, back=False):
            return _impact_of_failover(instance, snapshot)
        case schema.Failover():
            return ImpactPreview([Sentence("The VIPs move back if this node has the highest priority and may preempt.")], "")
    return ImpactPreview([], "")


def _targets(request: schema.Server, snapshot: Snapshot) -> tuple[list[ServiceSnapshot], list[ServerSnapshot]]:
    """Return the service of an override, or the members of its group, and the named servers in each."""
    services = resolve_services(snapshot.balancer.services, request.service)
    index = ServerIndex(services)
    return services, [found.server for name in request.server.split(",") for found in index.resolve(name)]


def _impact_of_override(request: schema.Server, snapshot: Snapshot) -> ImpactPreview:
    services, servers = _targets(request, snapshot)
    sentences = [Sentence("Virtual server: {service}.", service=service_label(services[0]))] if services else []
    capacity = ImpactPreview([], "")
    if servers and request.mode is not ServerMode.READY:
        capacity = impact_of_removal(services[0], servers, request.weight)
    sentences += capacity.sentences
    if request.mode is not ServerMode.READY:
        sentences.append(Sentence("The change lasts until you select Ready."))
    if snapshot.cluster_commands:
        for peer in snapshot.balancer.unreachable_directors:
            sentences.append(Sentence("{node} is unreachable and obtains the change later.", node=peer.name or peer.address))
    elif has_peers(snapshot):
        node = snapshot.router_id
        sentences.append(
            Sentence("The change applies only to {node}, and not after a failover. Repeat it on the peers.", node=node)
        )
    return ImpactPreview(sentences, capacity.fingerprint)


def _impact_of_failover(name: str, snapshot: Snapshot) -> ImpactPreview:
    """Return what moves and where to, and the effect on connections and overrides. Any change repeats the prompt."""
    names = next((group.members for group in snapshot.vrrp.groups if name in group.members), (name,))
    members = [instance for instance in snapshot.vrrp.instances if instance.name in names]
    if not members:
        return ImpactPreview([], "")
    if all(member.state != VrrpState.MASTER for member in members):
        sentence = Sentence("The failover would be rejected: {node} is not master of {name}.", node=snapshot.router_id, name=name)
        return ImpactPreview([sentence], "rejected", is_possible=False)
    no_successor = next((member.no_successor for member in members if member.no_successor), None)
    if refusal := no_successor or failover_objection(snapshot, members):
        sentence = Sentence("The failover would be rejected: {reason}", reason=refusal)
        return ImpactPreview([sentence], "rejected", is_possible=False)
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
    return ImpactPreview(sentences, blake2b(" ".join(map(str, sentences)).encode(errors="replace"), digest_size=8).hexdigest())


def _effect_on_connections(sync: SyncState | None) -> Sentence:
    if sync is None or not sync.roles:
        return Sentence("Connections are not synchronised, so established connections may be lost.")
    if sync.problem:
        return Sentence("Connection sync is failing, so established connections may be lost: {reason}", reason=sync.problem)
    return Sentence("Established connections are synchronised first.")


def impact_of_removal(virtual: ServiceSnapshot, servers: Sequence[ServerSnapshot], new_weight: int = 0) -> ImpactPreview:
    """Return a virtual server's capacity if these servers get ``new_weight``. They may belong to other members of its group."""
    selected = {id(real) for real in servers}
    weights = [
        (new_weight if real.up else 0) if id(real) in selected else real.weight * real.in_plane for real in virtual.real_servers
    ]
    count, weight = sum(map(bool, weights)), sum(weights)
    sentences = [
        Sentence("Active connections: {active}.", active=sum(real.active for real in servers)),
        Sentence("Remaining servers: {count} (total weight {weight}).", count=count, weight=weight),
    ]
    backups = (real for real in virtual.backup_servers if id(real) not in selected)
    goes_down = virtual.up and weight < virtual.quorum
    if goes_down and any(real.up and real.declared_weight and not real.is_disabled for real in backups):
        sentences.append(Sentence("The backup servers receive the traffic if no primary server is left."))
    elif goes_down:
        sentences.append(Sentence("That is below the quorum, so {service} will go down.", service=service_label(virtual)))
    return ImpactPreview(sentences, f"{count} {goes_down}")  # a changed connection count does not repeat the prompt
