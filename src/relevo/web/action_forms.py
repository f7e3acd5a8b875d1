"""Converts a dashboard form into a daemon request and its confirmation prompt, and computes the remaining capacity."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from relevo.api import schema
from relevo.model import ServerMode
from relevo.observe.explain import Sentence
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
            request = schema.Server(service, ",".join(servers), ServerMode(mode), reason=reason)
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
