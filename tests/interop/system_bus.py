"""A host with its own system bus: network and mount namespaces in which /run, the accounts and the bus policy are private."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.conftest import PATH, program
from tests.support.waiting import wait_until

NAME = "org.keepalived.Vrrp1"
ROOT = "/org/keepalived/Vrrp1"
POLICY = Path(__file__).parents[2] / "packaging/dbus/relevo.conf"
RELEVO_KEEPALIVED = (sys.executable, "-c", "from relevo.compat.keepalived.program import main; main()")
ACCOUNTS = {"relevo-dbus": 64990, "relevo": 64991, "messagebus": 64992, "visitor": 64993}

_SETUP = """
mount -t tmpfs run /run
mkdir /run/dbus
mount --bind passwd /etc/passwd
mount --bind policies /usr/share/dbus-1/system.d
[ ! -d /etc/dbus-1 ] || mount -t tmpfs etc /etc/dbus-1
ip link add v-0 type veth peer name v1
ip address add 10.9.0.1/24 dev v-0
ip address add fe80::1/64 dev v-0 nodad
for link in lo v-0 v1; do ip link set $link up; done
echo ready
read -r _
"""
_SIGNAL = re.compile(r"^signal .* path=(\S+); interface=org\.keepalived\.\S+; member=(\w+)\n(?: +uint32 (\d+)\n)?", re.MULTILINE)


def instance(name: str, vrid: int, address: str, more: str = "") -> str:
    settings = f"interface v-0\nvirtual_router_id {vrid}\nversion 3\nadvert_int 0.1\n{more}"
    return f"vrrp_instance {name} {{\n{settings}\nvirtual_ipaddress {{\n{address}\n}}\n}}\n"


class BusHost:
    """Runs programs in the namespaces. The bus has the distribution's configuration, and only Relevo's policy."""

    def __init__(self, directory: Path, *, has_accounts: bool) -> None:
        for name in ("dbus-daemon", "dbus-send", "dbus-monitor", "ip"):
            program(name)
        if not Path("/usr/share/dbus-1/system.conf").exists():
            pytest.skip("the configuration of the system bus is not installed")
        if Path("/proc/self/uid_map").read_text().split()[2] != str(2**32 - 1):
            pytest.skip("this user namespace cannot run the bus and its clients as different users")
        self.directory = directory
        (directory / "policies").mkdir(parents=True)
        (directory / "policies/relevo.conf").write_text(POLICY.read_text())
        accounts = {"root": 0} | {name: uid for name, uid in ACCOUNTS.items() if has_accounts or "relevo" not in name}
        (directory / "passwd").write_text("".join(f"{name}:x:{uid}:{uid}::/:/bin/sh\n" for name, uid in accounts.items()))
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("DBUS_")},
            "PATH": PATH,
            "TMPDIR": str(directory),
            "RELEVO_RUN_DIR": "/run/relevo",
            "RELEVO_STATE_DIR": "/run/relevo-state",
        }
        self._holder = subprocess.Popen(
            ["unshare", "--net", "--mount", "sh", "-ec", _SETUP],
            cwd=directory,
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._holder.stdout.readline() == b"ready\n"
        self._processes: list[subprocess.Popen[bytes]] = []

    def _inside(self, user: str = "") -> list[str]:
        identity = [f"--setuid={ACCOUNTS[user]}", f"--setgid={ACCOUNTS[user]}"] if user else []
        return ["nsenter", f"--target={self._holder.pid}", "--net", "--mount", *identity]

    def run(self, *argv: str, user: str = "") -> subprocess.CompletedProcess[str]:
        argv = (*self._inside(user), *argv)
        return subprocess.run(argv, env=self._environment, capture_output=True, text=True, check=False, timeout=60)

    def start(self, log: str, *argv: str) -> subprocess.Popen[bytes]:
        with (self.directory / log).open("a") as output:
            self._processes.append(
                subprocess.Popen([*self._inside(), *argv], env=self._environment, stdout=output, stderr=output)
            )
        return self._processes[-1]

    def read(self, file: str) -> str:
        return (self.directory / file).read_text()

    def start_bus(self) -> subprocess.Popen[bytes]:
        """Start the bus, and a monitor that records its signals."""
        (self.directory / "bus").write_text("")
        bus = self.start("bus", "dbus-daemon", "--system", "--nofork", "--nopidfile", "--nosyslog", "--print-address")
        wait_until(lambda: "unix:path=" in self.read("bus"), 10.0, "the bus is listening")
        (self.directory / "signals").write_text("")
        self.start("signals", "dbus-monitor", "--system", f"type=signal,path_namespace={ROOT}")
        wait_until(lambda: "NameLost" in self.read("signals"), 10.0, "the monitor is running")
        return bus

    def configure(self, text: str) -> None:
        (self.directory / "file.conf").write_text(text)
        (self.directory / "file.conf").chmod(0o644)

    def start_daemon(self, command: tuple[str, ...], text: str) -> subprocess.Popen[bytes]:
        self.configure(text)
        return self.start("log", *command, "-n", "-l", "-G", "-f", str(self.directory / "file.conf"))

    def call(self, path: str, method: str, *arguments: str, user: str = "", name: str = NAME) -> str:
        """Call a method with dbus-send. Return the reply on one line, or ``Error`` and the last part of the error's name."""
        result = self.run("dbus-send", "--system", "--print-reply", f"--dest={name}", path, method, *arguments, user=user)
        if result.returncode:
            return "Error " + result.stderr.partition(":")[0].rpartition(".")[2]
        return " ".join(result.stdout.partition("\n")[2].split())

    def state(self, instance: str, **options: str) -> str:
        """Return the property State of the object at ``Instance/instance``."""
        arguments = (f"string:{NAME}.Instance", "string:State")
        return self.call(f"{ROOT}/Instance/{instance}", "org.freedesktop.DBus.Properties.Get", *arguments, **options)

    def signals(self, path: str) -> list[str]:
        """Return the signals of the object at ``path`` below the root: the state number if there is one, otherwise the name."""
        return [state or member for sender, member, state in _SIGNAL.findall(self.read("signals")) if sender == f"{ROOT}/{path}"]

    def wait_for_signal(self, path: str, expected: str) -> None:
        wait_until(lambda: self.signals(path)[-1:] == [expected], 20.0, f"the last signal of {path} is {expected}")

    def close(self) -> None:
        for process in reversed(self._processes):
            process.terminate()
            try:
                process.wait(20)
            finally:
                process.kill()
        self._holder.communicate()


@contextmanager
def bus_host(directory: Path, *, has_accounts: bool = True) -> Iterator[BusHost]:
    host = BusHost(directory, has_accounts=has_accounts)
    try:
        yield host
    finally:
        host.close()
        print(*(file.read_text() for name in ("bus", "log", "signals") if (file := directory / name).exists()), sep="\n")  # noqa: T201
