"""Parses keepalived's dump into labelled values for each object that the file declares."""

from __future__ import annotations

import ipaddress
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from relevo.model.vrrp import PRIORITY_OWNER
from tests.interop.config_differential.keepalived import HOST, MISSING_SCRIPTS

Values = dict[str, Any]
Objects = dict[tuple[str, ...], Values]
"""Keyed by object path: ``("virtual_server", "[192.0.2.1]:tcp:80", "real_server", "[10.0.0.1]:tcp:80")``."""

FLAGS: Final = {"flag-1": 1, "flag-2": 2, "flag-3": 3, "sh-fallback": 1, "mh-fallback": 1, "sh-port": 2, "mh-port": 2}
"""A scheduler has three flags, each with several names."""

TRACK_LISTS: Final = {
    "track_script": "Tracked scripts",
    "track_process": "Tracked processes",
    "track_file": "Tracked files",
    "track_interface": "Tracked interfaces",
}

_RECORD_STARTS: Final = re.compile(
    r"^(?=------<| (?:VRRP (?:Instance|Sync Group|Script|Track process)|Track file|Name|Virtual Server Group|VS \w+) = "
    r"|   RIP = | \S.* -> \[)",
    re.M,
)
_LISTS: Final = re.compile(
    r" +(Email notification to|Virtual IP(?: Excluded)?|Unicast Peer|Virtual R\w+|Tracked \w+|VRRP member instances"
    r"|HTTP Status Code|Tracking (?:VRRP )?instances)(?: ?\(\w+\))? ?:?"
)
_NUMBER: Final = re.compile(r"(-?[\d.]+) ?(sec|secs|s|milli-sec|us)?")
_PER_SECOND: Final = {"milli-sec": 1e3, "us": 1e6}
_TEXTS: Final = re.compile(
    r"Password|Router ID|.*HELO name|helo|Name|(?i:virtual ?host)|digest|Process|Parameters|Checked url|File|.* from"
)
"""Labels whose values are always text, even if they look like a number or a boolean."""
_BOOLEANS: Final = dict.fromkeys(("yes", "YES", "true", "ON", "enabled"), True) | dict.fromkeys(
    ("no", "NO", "false", "OFF", "disabled"), False
)


def objects(dump: str) -> Objects:
    """Return the objects of a dump."""
    reader = _Reader()
    for record in _RECORD_STARTS.split(dump):
        reader.add_record(record)
    reader.join_trackers()
    return reader.objects


def _value(label: str, text: str) -> object:
    if _TEXTS.fullmatch(label):
        return text
    if (number := _NUMBER.fullmatch(text)) and number[1].count(".") < 2:
        return float(number[1]) / _PER_SECOND.get(number[2], 1)
    if command := re.fullmatch(r"'(.*)'(?:, uid:gid (\d+:\d+))?", text):
        program, *arguments = command[1].split("' '")
        return (program.removeprefix(str(MISSING_SCRIPTS)), *arguments), command[2]
    return _BOOLEANS.get(text, text)


def _values(record: str) -> Values:
    """Return the values of a record by label. A line without a value is true, and a list holds the lines below its title."""
    values: Values = {}
    entries: list[str] = []
    depth = None
    for indent, line, title, label, value in map(_parse_line, record.split("\n")):
        if depth is not None and indent > depth:
            entries.append(line)
        elif title:
            depth, entries = indent, []
            values[title] = entries
        else:
            depth = None
            values.setdefault(label, value)
    return values


@lru_cache(maxsize=10_000)  # most lines are the same in every dump
def _parse_line(line: str) -> tuple[int, str, str | None, str, object]:
    """Return the indentation of a line, its text, the title of the list that it begins, its label and its value."""
    title = _LISTS.fullmatch(line)
    label, *text = re.split(" = | is ", line.lstrip(" "), maxsplit=1)
    value = _value(label, text[0]) if text else True
    return len(line) - len(line.lstrip(" ")), line.strip(), title and title[1], label, value


class _Reader:
    """Reads the records in order: a real server belongs to the preceding virtual server."""

    def __init__(self) -> None:
        self.objects: Objects = {}
        self._groups: dict[str, list[str]] = {}
        self._service: tuple[str, ...] = ()
        self._protocol = self._host = self._logged_as = ""
        self._servers: dict[tuple[str, str], tuple[str, ...]] = {}
        self._weights: dict[tuple[str, str, str], str] = {}
        self._checks: Counter[tuple[str, ...]] = Counter()

    def add_record(self, record: str) -> None:
        head = record.partition("\n")[0].strip()
        label, _, name = head.partition(" = ")
        if head.startswith("------< Global"):
            self.objects["global_defs",] = _global_defs(record)
        elif static := re.match(r"------< Static (Addresses|Routes|Rules)", head):
            lines = [line.strip() for line in record.splitlines()[1:] if line.strip()]
            self.objects.setdefault(("static",), {})[static[1]] = sorted(set(map(_ENTRIES[static[1]], lines)))
        elif label == "VRRP Instance":
            self.objects["vrrp_instance", name] = _instance(record)
        elif label == "VRRP Sync Group":
            self.objects["vrrp_sync_group", name.rpartition(",")[0]] = _values(record)
        elif label in _TRACKERS:
            self._add_tracker(label, name, record)
        elif label == "Virtual Server Group":
            self._groups.setdefault(name.partition(", IPv4 = ")[0], sorted(set(_members(record))))
        elif label.startswith("VS "):
            self._add_service(label, name, record)
        elif label == "RIP":
            self._add_server(name, record)
        elif " -> [" in head:
            self._add_check(head, record)

    def join_trackers(self) -> None:
        """Add each sync group's trackers to its instances, with the effective weights that the tracker records list."""
        for (kind, *name), values in self.objects.items():
            if kind == "vrrp_instance":
                group = self.objects.get(("vrrp_sync_group", values.get("Sync group")), {})
                group["Tracked processes"] = group.get("Tracked process", [])
                routed = {route[3] for route in values.get("Virtual Routes", ())} - {values.get("Interface")}
                tracked = [device for device in routed if ("Tracked interfaces", device, *name) in self._weights]
                values["Tracked interfaces"] = values.get("Tracked interfaces", []) + tracked
                for _, title in _TRACKERS.values():
                    values[f"{title} as listed"] = values.get(title, []), group.get(title, [])
                    sources = {re.split("[,:]? weight ", line)[0] for line in values.get(title, []) + group.get(title, [])}
                    values[title] = sorted(f"{source} weight {self._weights.get((title, source, *name))}" for source in sources)
                if values["Priority"] == PRIORITY_OWNER:  # weights do not apply to the owner, and only process trackers list them
                    values["Tracked processes"] = [line for line in values["Tracked processes"] if " weight 0" in line]

    def _add_tracker(self, label: str, name: str, record: str) -> None:
        keyword, title = _TRACKERS[label]
        values = _values(record)
        for line in values.get("Tracking instances") or values.get("Tracking VRRP instances") or ():
            instance, _, weight = line.removesuffix(" (dynamic)").rpartition(", weight ")
            self._weights[title, name, instance] = weight
        if "Command" in values:
            values["Command"] = values["Command"][0], values["Script uid:gid"]
            values["Timeout"] = values["Timeout"] or values["Interval"]
        if keyword:
            self.objects[keyword, name] = values

    def _add_service(self, label: str, name: str, record: str) -> None:
        usual, _, sorry = record.partition("   sorry server ")
        values = _values(usual)
        self._protocol = str(values["protocol"]).lower()
        if label == "VS VIP":
            address, port = name.split(", VPORT = ")
            identity = self._logged_as = f"[{address}]:{self._protocol}:{port}"
        elif label == "VS FWMARK":
            self._logged_as = f"FWM {name}"
            identity = f"FWM {name} {values['Address family']}"
        else:
            self._logged_as, group = name, name[1:].rpartition("]")[0]
            identity = f"group {group} {self._protocol}"
            values["members"] = self._groups.get(group)
        if sorry:
            values |= {
                f"sorry {label}": value for label, value in _values(f"server {sorry.removeprefix('(duplicates rs) ')}").items()
            }
        # For a fwmark service the dump adds a remark, but the option works.
        values["One packet scheduling"] = bool(values["One packet scheduling"])
        if values.get("persistence granularity") == 128:
            del values["persistence granularity"]
        values["flags"] = {FLAGS[label] for label in FLAGS if values.get(label)}
        self._service, self._host = ("virtual_server", identity), values.get("VirtualHost", "")
        self.objects.setdefault(self._service, values)  # duplicates: IPVS keeps the first and gives it the servers of both

    def _add_server(self, name: str, record: str) -> None:
        address, port = re.findall(r"(\S+), RPORT = (\d+)", name)[0]
        endpoint = f"[{address}]:{self._protocol}:{port}"
        server = self._servers[self._logged_as, endpoint] = (*self._service, "real_server", endpoint)
        values = self.objects.setdefault(server, _values(record))
        values["VirtualHost"] = values.get("VirtualHost", self._host).strip("'")

    def _add_check(self, head: str, record: str) -> None:
        service, _, endpoint = head.rpartition(" -> ")
        if (server := self._servers.get((service, endpoint))) is None:
            return  # keepalived freed an ignored server but kept its check
        check, *urls = re.split(r"^(?=   Checked url = )", record, flags=re.M)
        self._checks[server] += 1
        path = (*server, "check", str(self._checks[server]))
        values = self.objects[path] = _values(check)
        if "script" in values:
            values["script"] = values["script"][0], values["uid:gid"]
            values["timeout"] = values["timeout"] or int(self.objects[server[:2]]["delay_loop"])
        if values["Keepalive method"] == "PING_CHECK":
            values["Dest"] = values["Dest"].rpartition(":")[0]
        values["Log all failures"] |= self.objects["global_defs",]["Checkers log all failures"]
        values["Name"] = values.get("Name", "").rstrip(".")
        host = values.get("Virtualhost") or self.objects[server]["VirtualHost"]
        for number, url in enumerate(urls, 1):
            page = self.objects[*path, "url", str(number)] = {"Virtual host": host} | _values(url)
            ranges = [codes.split("-") for codes in page["HTTP Status Code"]]
            page["HTTP Status Code"] = {code for ends in ranges for code in range(int(ends[0]), int(ends[-1]) + 1)}


def _global_defs(record: str) -> Values:
    values = _values(record)
    for label, default in (("Router ID", HOST), ("Smtp HELO name", HOST), ("Email notification from", f"root@{HOST}")):
        if values.get(label) == default:
            del values[label]  # Relevo's model does not contain host-specific defaults
    values["LVS timeouts"] = [float(seconds) for seconds in re.findall(r"LVS TCP (?:FIN )?timeout = (\d+)", record)]
    values["LVS flush on stop"] = values.get("LVS flush on stop") == "full"  # Relevo always removes its own services
    for kind, path in re.findall(r" (\w+) notify fifo = (.*), uid", record):
        values[f"{kind} notify fifo"] = path
    return values


def _instance(record: str) -> Values:
    values = _values(record)
    for label, entry in _ENTRIES.items():
        if isinstance(lines := values.get(label), list):
            values[label] = sorted(set(map(entry, lines)))
    values["Accept"] |= values["Priority"] == PRIORITY_OWNER  # regardless of the dump; see vrrp_handle_accept_mode
    if vmac := re.search(r"Use VMAC, i/f name (.*), is_up", record):
        values["VMAC"] = vmac[1]
    values["Interface"] = values.get("Configured interface") or str(values["Interface"]).rpartition(" on ")[2].split(",")[0]
    source, given, _ = str(values["Using src_ip"]).partition(" (from configuration)")
    values["Using src_ip"] = source if given else None
    if group := re.search(r"Multicast address ([^,\n]+)", record):
        values["Multicast address"] = group[1]
    return values


def _members(record: str) -> Iterator[str]:
    yield from (f"FWM {mark}" for mark in re.findall(r"FWMARK = (\d+)", record))
    for first, last, port in re.findall(r"VIP(?: Range)? = ([^-,]+)-?([^,]*), VPORT = (\d+)", record):
        start, end = ipaddress.ip_address(first), ipaddress.ip_address(last or first)
        yield from (f"[{start + step}]:{port}" for step in range(int(end) - int(start) + 1))


def _options(line: str) -> defaultdict[str, str]:
    """Map each word of a line to the word that follows it."""
    words = line.split()
    return defaultdict(str, zip(words, [*words[1:], ""], strict=True))


def _network(text: str) -> str:
    return "" if text in ("", "all") else str(ipaddress.ip_network(text, strict=False))


def _address(line: str) -> tuple[object, ...]:
    options = defaultdict(str, re.findall(r" (dev|brd|scope|label) (\S+)", line))
    address = ipaddress.ip_interface(line.split(maxsplit=1)[0]).with_prefixlen
    return address, options["dev"].partition("@")[0], options["brd"], options["scope"], options["label"], " no_track" not in line


def _route(line: str) -> tuple[object, ...]:
    first_hop = " nexthop ".join(line.split(" nexthop ")[:2])
    options = _options(re.sub(r"via inet6?", "via", first_hop))
    kind, destination = re.findall(r"^\w+ (?:([a-z]+) )?(\S+)", line)[0]
    table, metric = int(options["table"] or 254), int(options["metric"] or 0)
    return kind or "unicast", _network(destination), options["via"], options["dev"], options["src"], table, metric


def _rule(line: str) -> tuple[object, ...]:
    options = _options(line)
    return int(options["priority"]), _network(options["from"]), _network(options["to"]), int(options["lookup"] or 254)


_TRACKERS: Final = {
    "VRRP Script": ("vrrp_script", "Tracked scripts"),
    "VRRP Track process": ("vrrp_track_process", "Tracked processes"),
    "Track file": ("track_file", "Tracked files"),
    "Name": ("", "Tracked interfaces"),
}
"""For each record label: the keyword that declares the tracker, and the title of its list in an instance."""
_ENTRIES: Final = {
    **dict.fromkeys(("Virtual IP", "Virtual IP Excluded", "Addresses"), _address),
    **dict.fromkeys(("Virtual Routes", "Routes"), _route),
    **dict.fromkeys(("Virtual Rules", "Rules"), _rule),
    "Unicast Peer": str,
}
