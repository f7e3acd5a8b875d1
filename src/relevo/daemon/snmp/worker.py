"""The unprivileged SNMP process: runs the subagent with connections, snapshots and events from the supervisor.

It has no channel to other workers and runs at a low priority, so neither a long walk nor a crash affects VRRP or the checks.
"""

from __future__ import annotations

import asyncio
import gc
import os
import socket
from typing import Final

from relevo.daemon import sandbox
from relevo.daemon.ipc_channel import AsyncChannel, PendingRequests
from relevo.daemon.ipc_messages import Ready, Stop
from relevo.daemon.snmp import ROLE
from relevo.daemon.snmp.ipc_messages import Reply, Request, Resource, ToWorker, TrackerChanged
from relevo.errors import HostError, NoResponse
from relevo.fsm.reporting import process_limits_report
from relevo.host.network.interfaces import Interfaces
from relevo.model import Configuration
from relevo.model.snapshot import BalancerSnapshot, VrrpSnapshot
from relevo.node.balancer.inputs import UseConfiguration
from relevo.snmp.node_state import CachedSnapshot, NodeState
from relevo.snmp.subagent import Subagent

NICENESS: Final = 10


def serve(configuration: Configuration, connections: socket.socket, sock: socket.socket) -> None:
    """Run the worker. The supervisor passes each connection to snmpd through ``connections``."""
    os.nice(NICENESS)
    channel: AsyncChannel[ToWorker] = AsyncChannel(sock, ToWorker, worker=True)
    channel.send(process_limits_report("snmp", sandbox.confine(ROLE)))
    gc.set_threshold(50_000)  # a snapshot of ten thousand servers is that many objects, and none of them is garbage yet
    asyncio.run(_Worker(channel, connections).run(configuration))


class _Worker:
    def __init__(self, channel: AsyncChannel[ToWorker], connections: socket.socket) -> None:
        self._channel = channel
        self._connections = connections
        self._requests: PendingRequests[Reply] = PendingRequests()

    async def run(self, configuration: Configuration) -> None:
        """Serve until ``Stop`` arrives or the supervisor exits."""
        await self._channel.open()
        node = NodeState(
            configuration,
            CachedSnapshot(self._vrrp_snapshot, VrrpSnapshot()),
            CachedSnapshot(self._balancer_snapshot, BalancerSnapshot()),
            Interfaces(socket.AF_UNIX).find,
        )
        subagent = Subagent(node, self._connect, self._channel.send, self._channel.send)
        self._channel.send(Ready())
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(subagent.run(), name="subagent")
            stop_requested = asyncio.Event()
            listening = tasks.create_task(self._listen(node, subagent, stop_requested), name="messages")
            await stop_requested.wait()
            await subagent.flush()  # the last traps may need replies from the supervisor
            serving.cancel()
            listening.cancel()
        await self._channel.drain()

    async def _listen(self, node: NodeState, subagent: Subagent, stop_requested: asyncio.Event) -> None:
        async for message in self._channel.messages():
            match message:
                case Reply(number=number):
                    node.program_files |= message.program_files
                    node.default_sender = message.default_sender
                    self._requests.resolve(number, message)
                case UseConfiguration(configuration=configuration):
                    subagent.configure(configuration)
                case TrackerChanged():
                    node.vrrp.invalidate()
                case Stop():
                    stop_requested.set()
                case _:
                    subagent.receive(message)
        stop_requested.set()

    async def _request(self, resource: Resource) -> Reply:
        number, reply = self._requests.create()
        self._channel.send(Request(number, resource))
        if (received := await reply).error:
            raise (HostError if resource is Resource.CONNECTION else NoResponse)(received.error)
        return received

    async def _vrrp_snapshot(self) -> VrrpSnapshot:
        return (await self._request(Resource.VRRP)).vrrp

    async def _balancer_snapshot(self) -> BalancerSnapshot:
        return (await self._request(Resource.BALANCER)).balancer

    async def _connect(self) -> socket.socket:
        await self._request(Resource.CONNECTION)
        _, (descriptor,), _, _ = socket.recv_fds(self._connections, 1, 1)
        connection = socket.socket(fileno=descriptor)
        connection.setblocking(False)
        return connection
