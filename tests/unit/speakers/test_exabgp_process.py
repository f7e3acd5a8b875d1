"""``relevo exabgp`` forwards lines between pipes and a socket, and withdraws the routes of a daemon that has exited."""

import os
import select
import socket
import subprocess
import sys

import pytest

from relevo.speakers.exabgp_process import relay

RELAY = "import sys; from relevo.speakers.exabgp_process import relay; relay(sys.argv[1])"
LIMIT_S = 20


def line_of(descriptor):
    text = b""
    while not text.endswith(b"\n"):
        assert select.select([descriptor], [], [], LIMIT_S)[0], "timed out waiting for a line"
        text += os.read(descriptor, 1)
    return text.decode().strip()


class Rig:
    """Runs ``relevo exabgp``. The test plays both ExaBGP and the daemon."""

    def __init__(self, folder):
        path = str(folder / "s")
        self.listener = socket.create_server(path, family=socket.AF_UNIX)
        self.listener.settimeout(LIMIT_S)
        argv = [sys.executable, "-c", RELAY, path]
        self.process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.daemon, _ = self.listener.accept()

    def hears(self, command):
        assert line_of(self.process.stdout.fileno()) == command

    def answers(self, text="done"):
        self.process.stdin.write(f"{text}\n".encode())

    def end(self):
        self.process.stdin.close()  # ExaBGP exits
        assert self.process.wait(LIMIT_S) == 0
        self.process.stdout.close()


@pytest.fixture
def rig(tmp_path):
    made = Rig(tmp_path)
    with made.listener, made.daemon:
        yield made
        made.end()


def test_lines_are_forwarded_and_routes_are_withdrawn_when_the_daemon_exits(rig):
    for prefix in ("192.0.2.1/32", "192.0.2.2/32"):
        rig.daemon.sendall(f"announce route {prefix} next-hop self\n".encode())
        rig.hears(f"announce route {prefix} next-hop self")
        rig.answers()
        assert rig.daemon.recv(100) == b"done\n"
    rig.daemon.sendall(b"withdraw route 192.0.2.2/32 next-hop self\n")
    rig.hears("withdraw route 192.0.2.2/32 next-hop self")
    rig.answers()

    rig.daemon.close()
    rig.hears("withdraw route 192.0.2.1/32 next-hop self")
    rig.answers()
    again, _ = rig.listener.accept()  # the relay reconnects to a restarted daemon
    again.close()


def test_late_reply_is_not_delivered_to_a_new_connection(rig):
    rig.daemon.sendall(b"show adj-rib out extensive\n")
    rig.hears("show adj-rib out extensive")
    rig.daemon.close()  # the daemon gives up waiting, and the relay has to reconnect
    assert not select.select([rig.listener], [], [], 1.5)[0], "the relay waits for ExaBGP's reply"
    rig.answers("neighbor 10.0.0.1 something late")
    rig.answers()
    again, _ = rig.listener.accept()
    with again:
        again.sendall(b"show neighbor summary\n")
        rig.hears("show neighbor summary")
        rig.answers("Peer")
        assert again.recv(100) == b"Peer\n"
        rig.answers()


def test_connection_attempts_are_delayed_if_the_daemon_never_ran(tmp_path, monkeypatch):
    pauses_s = []

    def wait(_readers, _writers, _others, limit_s):
        pauses_s.append(limit_s)
        if len(pauses_s) == 3:
            raise KeyboardInterrupt
        return [], [], []

    monkeypatch.setattr(select, "select", wait)
    with pytest.raises(KeyboardInterrupt):
        relay(str(tmp_path / "absent"))
    assert all(pauses_s[1:])
