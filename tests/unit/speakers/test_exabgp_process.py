"""``relevo exabgp`` forwards lines between pipes and a socket, and withdraws the routes of a daemon that has exited."""

import os
import select
import socket
import subprocess
import sys

import pytest

from relevo.speakers.exabgp_process import relay

RELAY = "import sys; from relevo.speakers.exabgp_process import relay; relay(sys.argv[1])"
TIMEOUT_S = 20


def read_line(descriptor):
    text = b""
    while not text.endswith(b"\n"):
        assert select.select([descriptor], [], [], TIMEOUT_S)[0], "timed out waiting for a line"
        text += os.read(descriptor, 1)
    return text.decode().strip()


class Harness:
    """Runs ``relevo exabgp``. The test plays both ExaBGP and the daemon."""

    def __init__(self, directory):
        path = str(directory / "s")
        self.listener = socket.create_server(path, family=socket.AF_UNIX)
        self.listener.settimeout(TIMEOUT_S)
        argv = [sys.executable, "-c", RELAY, path]
        self.process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.daemon, _ = self.listener.accept()

    def expect_command(self, command):
        assert read_line(self.process.stdout.fileno()) == command

    def reply(self, text="done"):
        self.process.stdin.write(f"{text}\n".encode())

    def end(self):
        self.process.stdin.close()  # ExaBGP exits
        assert self.process.wait(TIMEOUT_S) == 0
        self.process.stdout.close()


@pytest.fixture
def harness(tmp_path):
    made = Harness(tmp_path)
    with made.listener, made.daemon:
        yield made
        made.end()


def test_lines_are_forwarded_and_routes_are_withdrawn_when_the_daemon_exits(harness):
    for prefix in ("192.0.2.1/32", "192.0.2.2/32"):
        harness.daemon.sendall(f"announce route {prefix} next-hop self\n".encode())
        harness.expect_command(f"announce route {prefix} next-hop self")
        harness.reply()
        assert harness.daemon.recv(100) == b"done\n"
    harness.daemon.sendall(b"withdraw route 192.0.2.2/32 next-hop self\n")
    harness.expect_command("withdraw route 192.0.2.2/32 next-hop self")
    harness.reply()

    harness.daemon.close()
    harness.expect_command("withdraw route 192.0.2.1/32 next-hop self")
    harness.reply()
    again, _ = harness.listener.accept()  # the relay reconnects to a restarted daemon
    again.close()


def test_late_reply_is_not_delivered_to_a_new_connection(harness):
    harness.daemon.sendall(b"show adj-rib out extensive\n")
    harness.expect_command("show adj-rib out extensive")
    harness.daemon.close()  # the daemon gives up waiting, and the relay has to reconnect
    assert not select.select([harness.listener], [], [], 1.5)[0], "the relay waits for ExaBGP's reply"
    harness.reply("neighbor 10.0.0.1 something late")
    harness.reply()
    again, _ = harness.listener.accept()
    with again:
        again.sendall(b"show neighbor summary\n")
        harness.expect_command("show neighbor summary")
        harness.reply("Peer")
        assert again.recv(100) == b"Peer\n"
        harness.reply()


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
