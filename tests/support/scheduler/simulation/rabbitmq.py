"""Stands in for a cluster of three RabbitMQ nodes, and for the network to them.

The majority takes up to a minute to give up a node, and with it that node's consumers
(rabbitmq.com/docs/nettick). It keeps the exclusive queues of such a node until the node is back.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from tests.support.scheduler.simulation.amqp import Session
from tests.support.scheduler.simulation.network import SimulatedSocket
from tests.support.scheduler.simulation.queues import AmqpMessage, BrokerQueue, VirtualHost
from tests.support.scheduler.simulation.schedule import NODES, POOLS, Kind
from tinymlaas.broker.topology import Names, topology

if TYPE_CHECKING:
    from tests.support.scheduler.simulation.faulty_world import FaultyWorld

NAMES = Names()
BALANCER = "balancer"  # a host that leads to a random node, as a Service of Kubernetes does
_MAX_NET_TICK_SECONDS = 60
_NO_PROPERTIES = bytes(2)


class Broker:
    """The cluster, after `tinymlaas farm declare`."""

    def __init__(self, world: FaultyWorld) -> None:
        self.world = world
        self.host = VirtualHost(world, world.on_routed)
        self.sessions: dict[Session, None] = {}
        self.running_nodes = list(NODES)
        self.majority = list(NODES)
        self.has_alarm = False
        self._given_up_at: dict[str, float] = {}
        declared = topology(POOLS)
        self.host.exchanges.update(exchange.name for exchange in declared.exchanges)
        for queue in declared.queues:
            self.host.queues[queue.name] = BrokerQueue(queue.name, queue.arguments)
            if queue.first is not None:
                self.host.publish(AmqpMessage("", queue.name, queue.first, _NO_PROPERTIES))
        for binding in declared.bindings:
            self.host.bind(binding.exchange, binding.key, binding.queue)

    def accept(self, client: SimulatedSocket, host: str) -> bool:
        """Return whether `host` takes the connection."""
        nodes = [node for node in self.running_nodes if host in (node, BALANCER)]
        faults = self.world.find_link_faults(client.process.slot, client.link)
        if not nodes or Kind.REFUSE in faults:
            return False
        session = Session(self, client, self.world.rng.choice(nodes))
        self.sessions[session] = None
        client.process.sessions[client.link] = session
        self._apply_faults_to(session)
        return True

    def forget(self, session: Session) -> None:
        """Remove a closed connection with its consumers and its exclusive queues."""
        self.sessions.pop(session, None)
        session.close_channels()
        for queue in list(self.host.queues.values()):
            if queue.owner is session:
                self.host.delete_queue(queue.name)

    def apply_faults(self) -> None:
        world = self.world
        kinds = {node: {f.kind for f in world.faults if f.target == node} for node in NODES}
        self.running_nodes = [node for node in NODES if Kind.NODE_DOWN not in kinds[node]]
        joined = [node for node in NODES if not kinds[node]]
        self.majority = joined if len(joined) > 1 else []
        self.has_alarm = any(fault.kind is Kind.ALARM for fault in world.faults)
        for node in NODES:
            if node in joined:
                self._given_up_at.pop(node, None)
            elif node not in self._given_up_at:
                self._given_up_at[node] = world.now + world.rng.uniform(1, _MAX_NET_TICK_SECONDS)
        for session in list(self.sessions):
            self._apply_faults_to(session)

    def _apply_faults_to(self, session: Session) -> None:
        faults = session.faults = self.world.find_link_faults(session.process.slot, session.link)
        session.is_isolated = session.node not in self.majority
        session.up.is_cut = Kind.SILENT in faults or Kind.NO_REQUESTS in faults
        session.down.is_cut = Kind.SILENT in faults or Kind.NO_ANSWERS in faults
        session.down.delay = faults.get(Kind.SLOW, 0.0)
        if Kind.RESET in faults or Kind.REFUSE in faults:
            session.close()
        if session.node not in self.running_nodes:
            session.close()
            self._abandon(session)
        for step in (session.resume, session.up.flush, session.down.flush):
            self.world.after(0.0, step)

    def tick(self) -> None:
        """Call this every second."""
        for session in list(self.sessions):
            if session.is_open:
                session.tick()
            if session.is_isolated and self.majority and self._is_given_up(session.node):
                self._abandon(session)

    def _is_given_up(self, node: str) -> bool:
        return self._given_up_at.get(node, math.inf) < self.world.now

    def _abandon(self, session: Session) -> None:
        session.is_abandoned = True
        session.close_channels()
        owners = (queue.owner for queue in self.host.queues.values())
        if not session.is_open and session not in owners:
            self.sessions.pop(session, None)
