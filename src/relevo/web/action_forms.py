"""Turns a form of the dashboard into a request to the daemon and the question that confirms it; says what would remain."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from relevo.api import schema
from relevo.model import ServerMode
from relevo.observe.explain import Sentence
from relevo.observe.service_names import is_same, title
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot

QUESTIONS: Final = {
    "drain": "Give {server} no new connections?",
    "maint": "Take {server} out of service, and drop its connections?",
    "ready": "Put {server} back into service, as its checks say?",
}
"""The question before an order for servers, by its mode."""

Form = Mapping[str, Sequence[str]]
"""What a form sends: each name with its values."""


class Change(NamedTuple):
    """What a form asks for, and the question whether that is meant."""

    request: schema.Request
    question: Sentence


def order(asked: Form) -> Change | None:
    """Return what a form asks for; ``None`` if that is nothing that a page offers."""
    match {name: values[0] for name, values in asked.items()}:
        case {"do": "server", "service": service, "server": _, "mode": "drain" | "maint" | "ready" as mode, **rest}:
            servers = asked["server"]
            reason = str(rest.get("reason", ""))
            request = schema.Server(service, ",".join(servers), ServerMode(mode), reason=reason)
            return Change(request, Sentence(QUESTIONS[mode], server=", ".join(servers)))
        case {"do": "failover", "instance": instance}:
            return Change(schema.Failover(instance), Sentence("Hand {instance} over to another node?", instance=instance))
        case {"do": "back", "instance": instance}:
            question = Sentence("Let this node take {instance} back?", instance=instance)
            return Change(schema.Failover(instance, back=True), question)
        case {"do": "reload"}:
            return Change(schema.Reload(), Sentence("Read the configuration again?"))
        case {"do": "alert"}:
            return Change(schema.TestAlert(), Sentence("Send an alert that says only that alerts arrive?"))
    return None


class Remains(NamedTuple):
    """What a change would leave. ``decisive`` is what somebody has agreed to: if it is another by then, he is asked again."""

    sentences: list[Sentence]
    decisive: str


def what_remains(asked: Form, snapshot: Snapshot) -> Remains:
    """Say what a virtual server has left without the servers that are to be drained or taken out."""
    name, mode = asked.get("service", [""])[0], asked.get("mode", [""])[0]
    services = snapshot.balancer.services
    # The buttons send the name that logs have, which is the same for all members of a group.
    members = [virtual for virtual in services if virtual.name == name]
    members = members or [virtual for virtual in services if is_same(name, title(virtual))]
    if not members or mode not in ("drain", "maint"):
        return Remains([], "")
    return remains_without(members[0], asked["server"], members)


def remains_without(virtual: ServiceSnapshot, names: Sequence[str], members: Sequence[ServiceSnapshot] = ()) -> Remains:
    """Say what a virtual server has left without these real servers. The open connections are those of all ``members``."""

    def is_meant(real: ServerSnapshot) -> bool:
        return any(is_same(name, real.endpoint) for name in names)

    active = sum(real.active for member in members or [virtual] for real in member.servers if is_meant(real))
    others = [real for real in virtual.real_servers if real.gets_connections and not is_meant(real)]
    weight = sum(real.weight for real in others)
    sentences = [
        Sentence("Open connections there: {active}.", active=active),
        Sentence("{count} servers remain, with weight {weight}.", count=len(others), weight=weight),
    ]
    goes_down = virtual.up and weight < virtual.quorum
    if goes_down:
        sentences.append(Sentence("That is less than the quorum: {service} goes down.", service=title(virtual)))
    return Remains(sentences, f"{len(others)} {goes_down}")  # connections come and go: nobody is asked again for these
