"""``relevo connections`` on a running cluster: the list, its filters, and ``--drop``."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from relevo.api import schema
from relevo.api.client import send_request
from relevo.cli import connections as cli
from relevo.daemon.connection_log.records import decode
from relevo.lab.cluster import Cluster
from tests.netns.conftest import on_backends
from tests.netns.example_cluster import client_of, web
from tests.support.waiting import wait_for_value

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("master_only")]


def connections(cluster: Cluster, *arguments: str, status: int = 0) -> str:
    directory = cluster.run_dir(cluster.topology.directors[0])
    done = CliRunner().invoke(cli.connections, ["--run-dir", str(directory), *arguments], catch_exceptions=False)
    assert done.exit_code == status, done.stderr
    return done.stdout if not status else done.stderr


def count(cluster: Cluster, *filters: str) -> int:
    return int(connections(cluster, "--count", *filters))


@on_backends("namespaces")
def test_connections_are_listed_filtered_and_dropped(cluster: Cluster) -> None:
    service = web(cluster)
    (held,) = client_of(cluster).open_connections(service, 1)
    with held:
        port = held.getsockname()[1]
        rows = connections(cluster, "--no-templates").splitlines()
        assert rows[0].split() == ["Pro", "Expires", "State", "Client", "Virtual", "Server"]
        (row,) = [line for line in rows if f":{port} " in line]
        protocol, _, state, _, virtual, server = row.split()
        assert (protocol, state, virtual) == ("TCP", "ESTABLISHED", str(service))
        client = held.getsockname()[0]
        address = server.rpartition(":")[0]
        own_port, own_address = f"--client=:{port}", f"--client={client}:{port}"
        assert count(cluster, "--no-templates", own_address) == 1
        for matching in ("--tcp", f"--virtual={service}", f"--server={address}", "--state=established"):
            assert count(cluster, "--no-templates", own_port, matching) == 1
        assert count(cluster, "--client=203.0.113.0/24") == 0
        for other in ("--udp", f"--virtual=:{service.port + 1}", "--state=close", "--templates"):
            assert count(cluster, own_port, other) == 0
        (found,) = json.loads(connections(cluster, "-j", own_port))["connections"]
        assert found["client"] == {"address": client, "port": port}
        assert count(cluster, "--templates") >= 1
        assert connections(cluster, "--drop", own_address) == "1 dropped\n"
        assert count(cluster, own_port) == 0
        held.settimeout(5)
        with pytest.raises(ConnectionResetError):
            held.sendall(b"GET / HTTP/1.0\r\n\r\n")
            while held.recv(4096):
                pass
            raise ConnectionResetError  # the proxy's reset may arrive as EOF
    assert "add --all" in connections(cluster, "--end", status=2)
    assert "is not ADDRESS" in connections(cluster, "--client", "no-address", status=2)


@on_backends("namespaces")
def test_sandboxed_balancer_starts_to_record_ended_connections_on_request(cluster: Cluster) -> None:
    directory = cluster.run_dir(cluster.topology.directors[0])
    watch = schema.Watch(send_request(directory, schema.Watch()).position)
    (held,) = client_of(cluster).open_connections(web(cluster), 1)
    with held:
        port = held.getsockname()[1]
    (record,) = wait_for_value(
        lambda: [each for each in decode(send_request(directory, watch).records) if each.client.port == port], 30
    )
    assert (record.service, record.duration_s > 0) == (web(cluster), True)
