"""Stands in for three RabbitMQ nodes behind one address, and for the network to them.

The queues are those of the farm's topology. From rabbitmq.com/docs:

- quorum-queues: the messages of a closed connection come again, with a count of deliveries.
- consumers: consumers are served in turn, or only the first if the queue has a single active one.
- heartbeats: each side closes a connection after two or three silent intervals.
- connection-blocked: during an alarm, nothing more is read from a connection that publishes.
- nettick: the majority takes up to a minute to give up a node, and with it that node's consumers.

As seen with RabbitMQ 4.2.5, a node without the majority keeps its clients and lets new ones in, but
confirms and delivers nothing.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from tests.unit.scheduler.simulation.schedule import NODES, POOLS, Kind
from tests.unit.scheduler.simulation.threads import Call, Process
from tinymlaas.broker.publisher import Message
from tinymlaas.broker.topology import Names, topology

if TYPE_CHECKING:
    from tests.unit.scheduler.simulation.faulty_world import FaultyWorld

NAMES = Names()
_SILENCE_SECONDS = 25
_MAX_NET_TICK_SECONDS = 60


class Pipe:
    """One direction of a TCP connection: it keeps the order, and while it is cut, data waits."""

    def __init__(self, world: FaultyWorld, receive: Callable[[Call], object]) -> None:
        self.is_cut = False  # by the network, so that AMQP's heartbeats are missed too
        self.is_unread = False
        self.delay = 0.0
        self.silent_seconds = 0
        self._world = world
        self._receive = receive
        self._waiting: deque[tuple[float, Call]] = deque()

    def send(self, what: Call) -> None:
        due = self._world.now + self.delay + 0.001 + 0.01 * self._world.rng.random()
        self._waiting.append((due, what))
        self._world.at(due, self.flush)

    def flush(self) -> None:
        while self._waiting and self._waiting[0][0] <= self._world.now:
            if self.is_cut or self.is_unread:
                return
            self._receive(self._waiting.popleft()[1])


class Connection:
    """The connection `link` of a process to a node. Each side has its own view of it."""

    def __init__(self, process: Process, link: str, node: str) -> None:
        self.process = process
        self.link = link
        self.node = node
        self.is_served = True
        self.is_open = True
        self.is_blocked = False
        self.on_closed: Call = lambda: None
        self.on_unblocked: Call = lambda: None
        self.up = Pipe(process.world, lambda what: self.is_served and what())
        self.down = Pipe(process.world, self._receive)
        self.notices = Pipe(process.world, self._receive)  # of alarms, which need no majority

    def _receive(self, what: Call) -> None:
        self.process.call(lambda: self.is_open and what())

    def ask(self, answered: Call) -> None:
        """Send a request that needs the majority."""
        self.up.send(partial(self.down.send, answered))

    def close(self) -> None:
        """Close the client's side."""
        if self.is_open:
            self.is_open = False
            self.up.send(partial(self.process.world.broker.drop, self))
            self.on_closed()


@dataclass
class Queued:
    message: Message
    at: float
    deliveries: int = 0


@dataclass(eq=False)
class Subscriber:
    connection: Connection
    prefetch: int
    deliver: Callable[[int, Message, int], None]  # with the tag, and the earlier deliveries
    unacked: dict[int, Queued] = field(default_factory=dict)


@dataclass
class BrokerQueue:
    arguments: dict[str, Any]
    ready: deque[Queued] = field(default_factory=deque)
    subscribers: list[Subscriber] = field(default_factory=list)

    def count(self) -> int:
        return len(self.ready) + sum(len(each.unacked) for each in self.subscribers)


class Broker:
    """The cluster. `on_event` gets what is published for clients."""

    def __init__(self, world: FaultyWorld, on_event: Callable[[Message], None]) -> None:
        self.connections: list[Connection] = []
        self.running_nodes = list(NODES)
        self.majority = list(NODES)
        self.has_alarm = False
        self._world = world
        self._on_event = on_event
        self._given_up_at: dict[str, float] = {}
        declared = topology(POOLS)
        self.queues = {each.name: BrokerQueue(each.arguments) for each in declared.queues}
        self._routes = {(each.exchange, each.key): [each.queue] for each in declared.bindings}
        self.publish(Message("", NAMES.scheduler_lock.token, b"token"))

    def connect(self, process: Process, link: str) -> Connection:
        """Connect to a random node, as a Service of Kubernetes does."""
        connection = Connection(process, link, self._world.rng.choice(self.running_nodes))
        self.connections.append(connection)
        self._apply_faults_to(connection)
        return connection

    def apply_faults(self) -> None:
        world = self._world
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
        for connection in self.connections:
            self._apply_faults_to(connection)

    def _apply_faults_to(self, connection: Connection) -> None:
        faults = self._world.find_link_faults(connection.process.slot, connection.link)
        if connection.is_blocked and not self.has_alarm:
            connection.is_blocked = False
            connection.notices.send(connection.on_unblocked)
        is_running = connection.node in self.running_nodes
        is_isolated = is_running and connection.node not in self.majority
        connection.up.is_cut = Kind.SILENT in faults or Kind.NO_REQUESTS in faults
        connection.up.is_unread = is_isolated or connection.is_blocked
        connection.down.is_cut = Kind.SILENT in faults or Kind.NO_ANSWERS in faults
        connection.notices.is_cut = connection.down.is_cut
        connection.down.is_unread = is_isolated
        connection.down.delay = faults.get(Kind.SLOW, 0.0)
        if Kind.RESET in faults or Kind.REFUSE in faults or not is_running:
            self.drop(connection)
        for pipe in (connection.up, connection.down, connection.notices):
            self._world.at(self._world.now, pipe.flush)

    def tick(self) -> None:
        """Close the connections that have been silent for too long. Call this every second."""
        self.connections = [each for each in self.connections if each.is_open or each.is_served]
        for each in self.connections:
            is_silent = each.up.is_cut or each.process.is_frozen
            each.up.silent_seconds = each.up.silent_seconds + 1 if is_silent else 0
            each.down.silent_seconds = each.down.silent_seconds + 1 if each.down.is_cut else 0
            is_given_up = self._given_up_at.get(each.node, math.inf) < self._world.now
            if each.up.silent_seconds > _SILENCE_SECONDS or (is_given_up and self.majority):
                self.drop(each)
            if each.down.silent_seconds == _SILENCE_SECONDS:
                each.process.call(each.close)

    def drop(self, connection: Connection) -> None:
        """Close the server's side of a connection."""
        if not connection.is_served:
            return
        connection.is_served = False
        connection.down.send(connection.close)
        for name, queue in list(self.queues.items()):
            for lost in [each for each in queue.subscribers if each.connection is connection]:
                queue.subscribers.remove(lost)
                queue.ready.extendleft(reversed(lost.unacked.values()))
                self._deliver(queue)
                if name.startswith("private"):
                    del self.queues[name]

    def declare_private_queue(self, exchange: str, key: str) -> str:
        name = f"private-{self._world.next_number()}"
        self.queues[name] = BrokerQueue({})
        self._routes.setdefault((exchange, key), []).append(name)
        return name

    def subscribe(self, name: str, subscriber: Subscriber) -> None:
        self.queues[name].subscribers.append(subscriber)
        self._deliver(self.queues[name])

    def settle(self, name: str, tag: int, *, requeue: bool = False) -> None:
        queue = self.queues[name]
        holders = [each for each in queue.subscribers if tag in each.unacked]
        assert holders, f"a message of {name} was acknowledged twice"
        queued = holders[0].unacked.pop(tag)
        if requeue:
            queue.ready.appendleft(queued)
        self._deliver(queue)

    def purge(self, name: str) -> None:
        self.queues[name].ready.clear()

    def publish(self, message: Message) -> None:
        assert message.exchange != NAMES.dead_exchange, f"a dead letter: {message.headers}"
        if message.exchange == NAMES.results:
            self._on_event(message)
        pattern = message.key.partition(".")[0] + ".*"
        names = [message.key] if not message.exchange else []
        for key in (message.key, pattern):
            names += self._routes.get((message.exchange, key), ())
        for queue in filter(None, map(self.queues.get, names)):
            queue.ready.append(Queued(message, self._world.now))
            self._deliver(queue)

    def _deliver(self, queue: BrokerQueue) -> None:
        is_single = "x-single-active-consumer" in queue.arguments
        while queue.ready:
            served = queue.subscribers[:1] if is_single else queue.subscribers
            free = next((each for each in served if len(each.unacked) < each.prefetch), None)
            if free is None:
                return
            queued = queue.ready.popleft()
            age_milliseconds = 1000 * (self._world.now - queued.at)
            if age_milliseconds > queue.arguments.get("x-message-ttl", math.inf):
                continue
            if queued.deliveries > queue.arguments.get("x-delivery-limit", math.inf):
                continue
            tag = self._world.next_number()
            free.unacked[tag] = queued
            free.connection.down.send(partial(free.deliver, tag, queued.message, queued.deliveries))
            queued.deliveries += 1
            if not is_single:
                queue.subscribers.remove(free)
                queue.subscribers.append(free)
