"""The page of limits, from the constants that the program uses: a new limit is a constant with its reason, and a row here."""

from typing import Final

from relevo.alerts import notify
from relevo.config.services import groups
from relevo.config.text import diagnostics
from relevo.config.text import macros
from relevo.config.text import preprocess
from relevo.config.text import tokenizer
from relevo.config.text import tree
from relevo.config.text.includes import MAX_INCLUDE_DEPTH, MAX_INCLUDED
from relevo.daemon.control import event_files
from relevo.daemon.config import compiler
from relevo.daemon.config import load_protocol
from relevo.discovery import file as files
from relevo.discovery import streams
from relevo.host.files import configuration_file, includes, prefix_lists
from relevo.host.processes import run_command
from relevo.fsm import mail_queue
from relevo.node import problem_registry
from relevo.node.discovery import found_servers
from relevo.observe import event_history
from relevo.planes import persistence
from relevo.planes.ebpf import layout
from relevo.web import server

Row = tuple[str, float, str, str]
"""What is limited, how much there may be, the unit, and what happens beyond it."""

REFUSED: Final = "the file is refused"
LEFT_OUT: Final = "the include is left out, with a finding"

SECTIONS: Final[dict[str, tuple[Row, ...]]] = {
    "Configuration files": (
        ("a file", configuration_file.MAX_CONFIGURATION, "bytes", REFUSED),
        ("a line", tokenizer.MAX_LINE_LENGTH, "characters", "the line is left out, with a finding"),
        ("lines in all files", preprocess.MAX_LINES, "", REFUSED),
        ("statements in all files", tree.MAX_STATEMENTS, "", REFUSED),
        ("blocks in one another", tree.MAX_BLOCK_DEPTH, "", "an error"),
        ("members of a `virtual_server_group` or `local_address_group`", groups.MAX_MEMBERS, "", "the group is left out, with a finding"),
        ("findings of one severity that are listed", diagnostics.MAX_FINDINGS, "", "the others are counted"),
        ("memory of the process that reads them", compiler.MAX_MEMORY, "bytes", "a daemon goes on with what it has"),
        ("time of a reading", load_protocol.READ_S, "s", "the same"),
    ),
    "Includes": (
        ("included files", MAX_INCLUDED, "", "further includes are left out, with a finding"),
        ("files within one another", MAX_INCLUDE_DEPTH, "", LEFT_OUT),
        ("files that one include names", includes.MAX_ALTERNATIVES, "", LEFT_OUT),
        ("names in the folders that its pattern leads to", includes.MAX_LOOKED_AT, "", LEFT_OUT),
        ("characters in its files", configuration_file.MAX_CONFIGURATION, "", LEFT_OUT),
    ),
    "Definitions and repetitions": (
        ("lines that they make", macros.MAX_LINES, "", REFUSED),
        ("definitions replaced in a line", macros.MAX_REPLACED, "", REFUSED),
        ("definitions and repetitions in one another", macros.MAX_DEPTH, "", REFUSED),
    ),
    "Services": (
        ("servers that `discover` finds for a service", found_servers.MAX_FOUND, "", "the answer of the source is not used"),
        ("a file of `discover`", files.MAX_SIZE, "bytes", "the same"),
        ("a line of a stream of `discover`", streams.MAX_LINE, "bytes", "the same"),
        ("servers of a service on the `ebpf` plane", layout.MAX_SERVERS, "", "the others are refused, with a line in the log"),
        ("addresses and prefixes that are denied or always allowed", layout.MAX_LISTINGS, "", "the others are left out, with a line in the log"),
        ("a `deny_file` or `allow_file`", prefix_lists.MAX_FILE, "bytes", "the former one counts"),
        ("clients of a service that keep their server on the `proxy` plane", persistence.MAX_TEMPLATES, "", "others get any server"),
    ),
    "Alerts, events and clients": (
        ("mails that wait, and as many webhooks", mail_queue.MAX_QUEUED, "", "further ones are dropped, counted and logged"),
        ("problems of one kind that a process holds", problem_registry.MAX_HELD, "", "one more stands for the others"),
        ("notify scripts that wait", notify.MAX_WAITING, "", "further ones are dropped, counted and logged"),
        ("notify scripts at the same time", notify.MAX_RUNNING, "", "the others wait"),
        ("output of a command", run_command.MAX_OUTPUT, "bytes", "it counts as failed"),
        ("events of servers that are kept", event_history.MAX_SERVER_EVENTS, "", "the oldest is forgotten"),
        ("other events that are kept", event_history.MAX_OTHER_EVENTS, "", "the oldest is forgotten"),
        ("each file of events in the state folder", event_files.MAX_FILE, "bytes", "it takes the place of the one before"),
        ("clients of the dashboard, API and metrics", server.MAX_CLIENTS, "", "others get status 503"),
    ),
}

UNITS: Final = ((1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"))


def _amount(number: float, unit: str) -> str:
    if unit == "bytes":
        size, name = next((size, name) for size, name in UNITS if number >= size)
        return f"{number / size:g} {name}"
    return f"{number:,.0f}".replace(",", " ") + (f" {unit}" if unit else "")


def page() -> str:
    """Return the tables."""
    out = [
        "# Limits\n\nEach is far above what the files and hosts of users need, and keeps a mistake from taking the machine's time "
        "or memory. Below them, reading and checking a file takes time in proportion to its length.\n"
    ]
    for title, rows in SECTIONS.items():
        out.append(f"\n## {title}\n\n| | at most | beyond it |\n|---|---|---|\n")
        out.extend(f"| {what} | {_amount(number, unit)} | {beyond} |\n" for what, number, unit, beyond in rows)
    return "".join(out)
