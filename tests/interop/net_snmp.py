"""Net-SNMP's snmpd, snmptrapd and clients around one keepalived or Relevo daemon, all in the caller's network namespace."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tests.conftest import program
from tests.interop.either_daemon import keepalived_command_of
from tests.support.waiting import wait_until

KEEPALIVED_MIB = ".1.3.6.1.4.1.9586.100.5"
VRRP = f"{KEEPALIVED_MIB}.2"
CHECK = f"{KEEPALIVED_MIB}.3"
RFC2787 = ".1.3.6.1.2.1.68"
RFC6527 = ".1.3.6.1.2.1.207"
LIMIT_S = 60.0
"""Timeout of every wait. It allows for a user-mode kernel on a busy host."""
_CLIENT = ("-v2c", "-c", "secret", "-On", "-Oe", "-Ot", "-t", "5", "127.0.0.1")
_SNMPD_SETTINGS = "master agentx\nagentaddress udp:127.0.0.1:161\nrwcommunity secret 127.0.0.1\ntrap2sink 127.0.0.1 secret"
_TRAP_OID = ".1.3.6.1.6.3.1.1.4.1.0 = OID: "

Trap = tuple[str, ...]
"""The OID of a trap, followed by its variables as ``OID = TYPE: VALUE``."""


def too_many_servers(services: int, servers: int) -> str:
    """Return virtual servers that each have this many real servers, up to 250, without checks."""
    blocks = []
    for service in range(services):
        real = "".join(f"real_server 10.8.{service}.{server + 1} 80 {{\n}}\n" for server in range(servers))
        blocks.append(f"virtual_server 192.0.2.{service + 1} 80 {{\nprotocol TCP\nlb_algo wrr\nlb_kind NAT\n{real}}}\n")
    return "".join(blocks)


class SnmpHost:
    """``agentx`` is the address of snmpd. The default is a socket in a directory that only root can enter, as on Debian."""

    def __init__(self, directory: Path, agentx: str = "") -> None:
        self.directory = directory
        (directory / "agentx").mkdir(mode=0o700, parents=True)
        self.agentx = agentx or f"unix:{directory}/agentx/master"
        self.file = directory / "keepalived.conf"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._environment = {
            **os.environ,
            "MIBS": "",
            "MIBDIRS": str(directory / "absent"),
            "SNMPCONFPATH": str(directory / "absent"),
            "SNMP_PERSISTENT_DIR": str(directory / "persistent"),
            "RELEVO_RUN_DIR": str(directory / "run"),
            "RELEVO_STATE_DIR": str(directory / "state"),
        }

    def start(self, name: str, *argv: str) -> None:
        with (self.directory / f"{name}.log").open("w") as log:
            self.processes[name] = subprocess.Popen(argv, env=self._environment, stdout=log, stderr=log)

    def stop(self, name: str) -> None:
        process = self.processes.pop(name)
        process.send_signal(signal.SIGCONT)
        process.terminate()
        process.wait(LIMIT_S)

    def close(self) -> None:
        for name in reversed(list(self.processes)):
            self.stop(name)

    def log(self, name: str = "daemon") -> str:
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def wait(self, condition: Callable[[], object], description: str) -> None:
        wait_until(condition, LIMIT_S, lambda: f"{description}\n{self.log()[-4000:] if 'daemon' in self.processes else ''}")

    # -- the daemons -------------------------------------------------------------------------------------------

    def start_snmpd(self, settings: str = _SNMPD_SETTINGS) -> None:
        lines = (settings, f"agentXSocket {self.agentx}", "dontLogTCPWrappersConnects yes")
        self._start_net_snmp("snmpd", *lines, options=("-I", "-smux"))

    def start_snmptrapd(self) -> None:
        options = ("-X", "-n", "-On", "-Oe", "-F", "TRAP\t%v\n", "udp:127.0.0.1:162")
        self._start_net_snmp("snmptrapd", "disableAuthorization yes", options=options)

    def _start_net_snmp(self, name: str, *lines: str, options: tuple[str, ...]) -> None:
        settings = self.directory / f"{name}.settings"
        settings.write_text("\n".join(lines) + "\n")
        self.start(name, program(name), "-f", "-Lo", "-C", "-c", str(settings), *options)
        self.wait(lambda: "NET-SNMP version" in self.log(name), f"{name} starts")

    def write(self, configuration: str) -> None:
        """Write the configuration file, in which ``SOCKET`` stands for the address of snmpd."""
        self.file.write_text(configuration.replace("SOCKET", self.agentx))
        self.file.chmod(0o644)

    def start_daemon(self, daemon: str, configuration: str, *options: str) -> None:
        """Start ``keepalived`` or ``relevo`` with keepalived's command line."""
        self.write(configuration)
        pids = [word for letter in "prcb" for word in (f"-{letter}", str(self.directory / f"{letter}.pid"))]
        self.start("daemon", keepalived_command_of(daemon), "-n", "-l", "-G", "-f", str(self.file), *pids, *options)

    def relevo(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        run_directory = next(self.directory.glob("run*"), self.directory / "run")
        return self.run(sys.executable, "-m", "relevo", *arguments, "--run-dir", str(run_directory))

    # -- queries and traps -------------------------------------------------------------------------------------

    def run(self, *argv: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(argv, env=self._environment, capture_output=True, text=True, errors="replace", check=False)

    def client(self, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.run(program(name), *_CLIENT, *arguments)

    def get(self, oid: str) -> str:
        """Return a variable as ``TYPE: VALUE``."""
        return self.client("snmpget", oid).stdout.partition(" = ")[2].strip()

    def wait_for(self, oid: str, value: str) -> None:
        self.wait(lambda: self.get(oid) == value, f"{oid} becomes {value}")

    def walk(self, oid: str, client: str = "snmpwalk") -> dict[str, str]:
        """Return the variables of a subtree by OID."""
        walked = self.client(client, oid)
        assert walked.returncode == 0, walked.stderr
        entries = (entry.partition(" = ") for entry in re.split(r"\n(?=\.1\.3\.)", walked.stdout.strip()))
        return {name: value.strip() for name, _, value in entries if not value.startswith(("No Such", "No more"))}

    def traps(self) -> list[Trap]:
        """Return the traps that snmptrapd has received from a subagent."""
        records = (record.partition(_TRAP_OID)[2].split("\t") for record in self.log("snmptrapd").split("TRAP\t")[1:])
        traps = [tuple(" ".join(field.split()) for field in fields) for fields in records]
        return [trap for trap in traps if trap[0].startswith((KEEPALIVED_MIB, RFC2787, RFC6527))]
