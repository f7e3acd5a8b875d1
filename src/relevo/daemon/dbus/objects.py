"""The objects of org.keepalived.Vrrp1 and their interfaces, including the standard ones of the D-Bus specification.

``ObjectTree.dispatch`` returns the reply to a method call, or the ``Action`` that the supervisor must execute first.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from jeepney import DBusAddress, HeaderFields, Message, new_error, new_method_return, new_signal

from relevo.daemon.dbus.ipc_messages import InstanceObject, Method, State

MAX_ERROR_LENGTH: Final = 500
"""Error texts quote the caller's arguments, which may be as large as the largest message that the bus accepts."""


class Member(NamedTuple):
    """A method or a signal. ``inputs`` and ``outputs`` map the names of its arguments to their types."""

    inputs: Mapping[str, str] = {}
    outputs: Mapping[str, str] = {}


class Interface(NamedTuple):
    name: str
    methods: Mapping[str, Member]
    signals: Mapping[str, Member] = {}
    properties: Mapping[str, str] = {}
    """The types of its properties, which are all read-only."""


PEER: Final = Interface("org.freedesktop.DBus.Peer", {"Ping": Member(), "GetMachineId": Member(outputs={"machine_uuid": "s"})})
INTROSPECTABLE: Final = Interface("org.freedesktop.DBus.Introspectable", {"Introspect": Member(outputs={"xml_data": "s"})})
PROPERTIES: Final = Interface(
    "org.freedesktop.DBus.Properties",
    {
        "Get": Member({"interface_name": "s", "property_name": "s"}, {"value": "v"}),
        "GetAll": Member({"interface_name": "s"}, {"properties": "a{sv}"}),
        "Set": Member({"interface_name": "s", "property_name": "s", "value": "v"}),
    },
    {"PropertiesChanged": Member(outputs={"interface_name": "s", "changed_properties": "a{sv}", "invalidated_properties": "as"})},
)
VRRP: Final = Interface(
    "org.keepalived.Vrrp1.Vrrp",
    dict.fromkeys((Method.PRINT_DATA, Method.PRINT_STATS, Method.PRINT_STATS_CLEAR, Method.RELOAD_CONFIG), Member()),
    dict.fromkeys(("VrrpStarted", "VrrpReloaded", "VrrpStopped"), Member()),
)
INSTANCE: Final = Interface(
    "org.keepalived.Vrrp1.Instance",
    {Method.SEND_GARP: Member()},
    {"VrrpStatusChange": Member(outputs={"status": "u"})},
    {"Name": "(s)", "State": "(us)"},
)
STANDARD: Final = (PROPERTIES, INTROSPECTABLE, PEER)


class Action(NamedTuple):
    method: Method
    instance: str = ""


def error_reply(call: Message, error: str, text: str) -> Message:
    """Return a standard error, such as ``InvalidArgs``."""
    return new_error(call, f"org.freedesktop.DBus.Error.{error}", "s", (text[:MAX_ERROR_LENGTH],))


def state_signals(instances: Iterable[InstanceObject]) -> list[Message]:
    """Return VrrpStatusChange for each instance that has started."""
    return [
        new_signal(DBusAddress(instance.path, interface=INSTANCE.name), "VrrpStatusChange", "u", (int(instance.state),))
        for instance in instances
        if instance.state is not State.INIT
    ]


class ObjectTree:
    """The daemon's object below ``root``, and ``instances`` by path."""

    def __init__(self, root: str, instances: Iterable[InstanceObject], machine_id: str) -> None:
        self._vrrp_path = f"{root}/Vrrp"
        self.instances = {instance.path: instance for instance in instances}
        self._machine_id = machine_id

    def daemon_signal(self, name: str) -> Message:
        return new_signal(DBusAddress(self._vrrp_path, interface=VRRP.name), name)

    def dispatch(self, call: Message) -> Message | Action:
        """Handle a method call. A call must name its interface, because the bus policy grants access by interface."""
        fields = call.header.fields
        path, name, member = fields[HeaderFields.path], fields.get(HeaderFields.interface, ""), fields[HeaderFields.member]
        interfaces = self._interfaces(path) or (INTROSPECTABLE, PEER)  # these two are valid for any path
        interface = next((candidate for candidate in interfaces if candidate.name == name), None)
        if interface is None or member not in interface.methods:
            return error_reply(call, "UnknownMethod", f"no method '{member}' of interface '{name}' at {path}")
        signature = "".join(interface.methods[member].inputs.values())
        if fields.get(HeaderFields.signature, "") != signature:
            return error_reply(call, "InvalidArgs", f"the arguments of {member} must have the type '({signature})'")
        match member:
            case "Ping":
                return new_method_return(call)
            case "GetMachineId" if self._machine_id:
                return new_method_return(call, "s", (self._machine_id,))
            case "GetMachineId":
                return error_reply(call, "Failed", "cannot read /etc/machine-id")
            case "Introspect":
                return new_method_return(call, "s", ("\n".join(self._describe(path)),))
            case "Get" | "GetAll":
                return self._read_properties(call, path, *call.body)
            case "Set":
                return error_reply(call, "InvalidArgs", "all properties are read-only")
        return Action(Method(member), self.instances[path].name if interface is INSTANCE else "")

    def _interfaces(self, path: str) -> tuple[Interface, ...]:
        if path == self._vrrp_path:
            return (*STANDARD, VRRP)
        return (*STANDARD, INSTANCE) if path in self.instances else ()

    def _read_properties(self, call: Message, path: str, interface: str, name: str | None = None) -> Message:
        """Return the reply to Get, or to GetAll if there is no ``name``."""
        if interface not in {candidate.name for candidate in self._interfaces(path)}:
            return error_reply(call, "InvalidArgs", f"no interface '{interface}' at {path}")
        variants = {}
        if interface == INSTANCE.name:
            instance = self.instances[path]
            values = {"Name": (instance.name,), "State": (int(instance.state), instance.state.name.capitalize())}
            variants = {key: (signature, values[key]) for key, signature in INSTANCE.properties.items()}
        if name is None:
            return new_method_return(call, "a{sv}", (variants,))
        if name not in variants:
            return error_reply(call, "InvalidArgs", f"no property '{name}' in interface '{interface}'")
        return new_method_return(call, "v", (variants[name],))

    def _describe(self, path: str) -> Iterator[str]:
        """Yield the lines of the introspection data. No name in it contains a character that XML would escape."""
        yield "<node>"
        for interface in self._interfaces(path):
            yield from _describe_interface(interface)
        prefix = path.removesuffix("/") + "/"
        below = (other.removeprefix(prefix) for other in (self._vrrp_path, *self.instances) if other.startswith(prefix))
        yield from (f'  <node name="{child}"/>' for child in sorted({rest.partition("/")[0] for rest in below}))
        yield "</node>\n"


def _describe_interface(interface: Interface) -> Iterator[str]:
    yield f'  <interface name="{interface.name}">'
    for name, method in interface.methods.items():
        yield f'    <method name="{name}">'
        for direction, arguments in (("in", method.inputs), ("out", method.outputs)):
            yield from (f'      <arg type="{kind}" name="{key}" direction="{direction}"/>' for key, kind in arguments.items())
        yield "    </method>"
    for name, signal in interface.signals.items():
        yield f'    <signal name="{name}">'
        yield from (f'      <arg type="{kind}" name="{key}"/>' for key, kind in signal.outputs.items())
        yield "    </signal>"
    yield from (f'    <property type="{kind}" name="{name}" access="read"/>' for name, kind in interface.properties.items())
    yield "  </interface>"
