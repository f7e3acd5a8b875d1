"""The maps of services and servers grow while traffic flows, and the connections and their counters survive."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
from typing import Any

import pytest

from relevo.errors import PlaneError
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from relevo.planes.ebpf import netfilter, syscall
from relevo.planes.ebpf.loader import load_or_adopt, resize_maps
from relevo.planes.ebpf.loader.map_sizes import Sizes
from tests.ebpf.rig import PORT, VIRTUAL, DirectorNetwork, Plane, running

TINY = Sizes(connections=1024, services=2, servers=3, server_lists=300, snat_addresses=1)
LARGER = {"services": 600, "servers": 1200, "server_lists": 1 << 17, "snat_addresses": 300}


def key(port: int) -> ServiceKey:
    return ServiceKey(Protocol.TCP, Endpoint(VIRTUAL, port))


def service(port: int, scheduler: str, forwarding: Forwarding = Forwarding.NAT, *local: str) -> tuple[AddService, AddServer]:
    server = ServerEntry(endpoint=Endpoint("10.2.0.11", PORT), forwarding=forwarding, local_addresses=local)
    return AddService(ServiceEntry(key=key(port), scheduler=scheduler)), AddServer(key(port), server)


def echoes(sock: socket.socket) -> bool:
    sock.sendall(b"x")
    return sock.recv(1) == b"x"


def refuse_tcx(*_: object) -> int:
    raise OSError(errno.EINVAL, "this kernel has no TCX")


@pytest.mark.usefixtures("servers")
@pytest.mark.parametrize("hook", ["tcx", pytest.param("tc", marks=pytest.mark.full)])
def test_maps_grow_and_keep_connections_and_counters(
    network: DirectorNetwork, monkeypatch: pytest.MonkeyPatch, hook: str
) -> None:
    if hook == "tc":
        monkeypatch.setattr(syscall, "link_create", refuse_tcx)
    with running(network, "resize", TINY) as plane, contextlib.ExitStack() as stack:
        clients: list[socket.socket] = []

        def connect(port: int, sock: socket.socket | None = None) -> None:
            clients.append(stack.enter_context(sock or network.socket("client")))
            clients[-1].connect((VIRTUAL, port))
            assert clients[-1].recv(100).startswith(b"A ")

        assert plane.apply(*service(80, "sh"), *service(81, "rr", Forwarding.FULLNAT)) == []
        assert plane.apply(*service(82, "mh")) != []
        connect(80)
        connect(81)

        commit, late = resize_maps._commit, network.socket("client")  # the resize's thread must stay in its namespace

        def connect_after_the_copy(*arguments: Any) -> None:
            connect(80, late)
            commit(*arguments)

        monkeypatch.setattr(resize_maps, "_commit", connect_after_the_copy)
        plane.plane.prepare_resize(LARGER, (os.geteuid(), os.getegid()))
        plane._run(plane.plane.resize)

        added = [operation for port in range(1000, 1590) for operation in service(port, "rr")]
        assert plane.apply(*added, *service(82, "mh", Forwarding.FULLNAT, "10.2.0.1", "10.2.0.1")) == []
        for port in (80, 82, 1589):
            connect(port)
        assert all(map(echoes, clients))
        states = {state.service.key.endpoint.port: state for state in plane.observe()}
        assert [states[port].servers[0].active for port in (80, 81, 82, 1589)] == [3, 1, 1, 1]
        assert states[81].traffic.connections == 1

        # The next daemon adopts the larger maps, and programs that use them.
        plane._run(plane.plane.close)
        plane.plane = Plane(network, "resize", TINY).plane
        assert len(plane.observe()) == len(states)
        connect(1589)
        assert all(map(echoes, clients))
        assert [state.servers[0].active for state in plane.observe() if state.service.key == key(1589)] == [2]
        assert sorted(file.name.partition("-")[0] for file in plane.path.iterdir()) == ["links", "maps", "programs", "segments"]


@pytest.mark.full
def test_maps_grow_on_a_kernel_that_rejects_the_netfilter_program(
    network: DirectorNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    objects = load_or_adopt.read_objects()
    load_object = load_or_adopt._load_object

    def reject_netfilter(name: str, *arguments: Any) -> None:
        if name == "netfilter":
            raise PlaneError("this kernel has no netfilter programs")
        load_object(name, *arguments)

    monkeypatch.setattr(load_or_adopt, "_load_object", reject_netfilter)
    with running(network, "resize", TINY) as plane:
        assert not (plane.path / load_or_adopt.build_directory(objects) / netfilter.PROGRAM).exists()
        plane.plane.prepare_resize(LARGER, (os.geteuid(), os.getegid()))
        plane._run(plane.plane.resize)
        assert plane.apply(*service(80, "rr"), *service(81, "rr"), *service(82, "mh")) == []
