"""Defines all exchanges, queues and bindings of the farm.

Every queue that holds work is a quorum queue: it survives the loss of a broker node, counts the
deliveries of each message, and delivers dead letters at least once. `broker.declaration` creates
them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from tinymlaas.broker.queue_reader import MAX_MESSAGES

Argument = str | int | bool

# After so many deliveries a message is dead; this only ends endless loops. Each restart of a
# scheduler is one more delivery of each waiting request. A task that is delivered a third time goes
# back to the scheduler, which finds out why (see its worker_deaths.py). Further deliveries mean
# that workers died before they could return it, which is not the task's fault.
REQUEST_DELIVERIES = 1000
TASK_DELIVERIES = 12
_ENDLESS_DELIVERIES = 1_000_000_000  # for messages that are read and put back on purpose
_WAITING = 100_000  # the longest queue; further messages are refused, and publishers are told
_MAX_DEAD_LETTERS = 100_000
_MAX_HEARTBEATS = 10_000
_HEARTBEAT_TTL_MILLISECONDS = 60_000
_CANCELLATION_TTL_MILLISECONDS = 7 * 24 * 3600 * 1000
FINISHER_SECONDS = 60  # then the active scheduler does the work itself
_FINISHER_DELIVERIES = 3
_UNUSED_MILLISECONDS = 600_000

COMPILE_KEY = "compile"
CANCEL_KEY = "cancel"
STATUS_KEY = "status"
OUTCOME_KEY = "outcome"
SEEN_KEY = "seen"  # workers' heartbeats and progress


def sender_routing_key(sender: str, kind: str) -> str:
    """Return the routing key for messages of one `kind` from `sender`, a tenant or pool.

    The broker lets users publish only under their own keys (`broker.rights`), so the scheduler can
    tell by the routing key who has sent a message.
    """
    return f"{kind}.{sender}"


@dataclass(frozen=True)
class Exchange:
    """A durable exchange; `kind` is ``direct``, ``topic`` or ``fanout``."""

    name: str
    kind: str
    about: str


@dataclass(frozen=True)
class Queue:
    """A durable queue; `first` is a message that each declaration publishes to it."""

    name: str
    about: str
    arguments: dict[str, Argument] = field(default_factory=dict)
    first: bytes | None = None


@dataclass(frozen=True)
class Binding:
    """Routes messages published to `exchange` under `key` to `queue`."""

    exchange: str
    queue: str
    key: str


@dataclass(frozen=True)
class Names:
    """Names of exchanges and queues. A `prefix` separates farms, or tests, on one broker."""

    prefix: str = ""

    @property
    def requests(self) -> str:
        """Exchange that clients publish to: ``compile``, ``cancel`` or ``status.<tenant>``."""
        return f"{self.prefix}tinymlaas.requests"

    @property
    def results(self) -> str:
        """Topic exchange of events for clients: ``<tenant>.<job id>.<state>``."""
        return f"{self.prefix}tinymlaas.results"

    @property
    def rollout_events(self) -> str:
        """Topic exchange of events of rollouts: ``<tenant>.<rollout id>.<state>``."""
        return f"{self.prefix}tinymlaas.fleets"

    @property
    def wakes(self) -> str:
        """Topic exchange through which clients wake a device server: ``<tenant>``."""
        return f"{self.prefix}tinymlaas.wakes"

    @property
    def workers_exchange(self) -> str:
        """Exchange that workers publish to: ``outcome`` or ``seen.<pool>``."""
        return f"{self.prefix}tinymlaas.pools"

    @property
    def kill_exchange(self) -> str:
        """Exchange that broadcasts stop requests to all workers of a pool.

        The routing key is the pool.
        """
        return f"{self.prefix}tinymlaas.kills"

    @property
    def dead_exchange(self) -> str:
        """Exchange of dead letters."""
        return f"{self.prefix}tinymlaas.dead"

    @property
    def compile_queue(self) -> str:
        """Queue of compile requests."""
        return f"{self.prefix}compile.requests"

    @property
    def expired_queue(self) -> str:
        """Queue of copies of the dead compile requests, so that expired ones are answered."""
        return f"{self.prefix}compile.expired"

    @property
    def control_queue(self) -> str:
        """Queue of job cancellations and status queries."""
        return f"{self.prefix}compile.control"

    @property
    def cancellation_queue(self) -> str:
        """Queue of the acknowledged cancellations that the next active scheduler must know."""
        return f"{self.prefix}compile.cancellations"

    @property
    def outcome_queue(self) -> str:
        """Queue of the tasks' results."""
        return f"{self.prefix}scheduler.outcomes"

    @property
    def heartbeat_queue(self) -> str:
        """Queue of heartbeats and progress of workers."""
        return f"{self.prefix}scheduler.heartbeats"

    @property
    def dead_letters(self) -> str:
        """Queue of messages that could not be processed, except the pools' tasks."""
        return f"{self.prefix}dead.letters"

    @property
    def scheduler_lock(self) -> str:
        """Queue of the one message that the active scheduler holds."""
        return f"{self.prefix}scheduler.token"

    def pool_queue(self, name: str) -> str:
        """Queue of a pool's tasks."""
        return f"{self.prefix}pool.{name}"

    def pool_retry_queue(self, name: str) -> str:
        """Queue of a pool's tasks that wait for a retry (dramatiq's name)."""
        return f"{self.pool_queue(name)}.DQ"

    def pool_dead_queue(self, name: str) -> str:
        """Queue of a pool's tasks that failed for good (dramatiq's name)."""
        return f"{self.pool_queue(name)}.XQ"


@dataclass(frozen=True)
class Topology:
    """Everything that must exist on the broker before the farm can use it."""

    exchanges: tuple[Exchange, ...]
    queues: tuple[Queue, ...]
    bindings: tuple[Binding, ...]

    def describe_as_lines(self) -> Iterator[str]:
        """Yield a line of text for each RabbitMQ exchange, queue, queue argument and binding."""
        for exchange in self.exchanges:
            yield f"exchange {exchange.name} ({exchange.kind}): {exchange.about}"
        for queue in self.queues:
            yield f"queue {queue.name}: {queue.about}"
            for name, value in queue.arguments.items():
                yield f"    {name} = {value}"
        for binding in self.bindings:
            yield f"binding {binding.exchange} -> {binding.queue}: {binding.key}"


def topology(pools: Iterable[str], names: Names | None = None) -> Topology:
    """Return the farm's topology for `pools`, by their names."""
    names = names or Names()
    exchanges = (
        Exchange(names.requests, "topic", "requests of clients"),
        Exchange(names.results, "topic", "events: <tenant>.<job id>.<state>"),
        Exchange(names.rollout_events, "topic", "events: <tenant>.<rollout id>.<state>"),
        Exchange(names.wakes, "topic", "wakes a device server: <tenant>"),
        Exchange(names.workers_exchange, "topic", "results and heartbeats of workers"),
        Exchange(names.kill_exchange, "direct", "tells all workers of a pool to stop a task"),
        Exchange(names.dead_exchange, "topic", "dead letters, under the name of their queue"),
    )
    queues = (
        Queue(
            names.compile_queue,
            "compile requests, until their result is published",
            _work_args(names.compile_queue, names, REQUEST_DELIVERIES, single=True),
        ),
        Queue(
            names.expired_queue,
            "dead compile requests, until the senders of expired ones are told",
            # If it refused a letter, RabbitMQ would hold up the later ones.
            dead_queue_args() | {"x-overflow": "drop-head"},
        ),
        Queue(
            names.control_queue,
            "cancellations and status questions",
            _work_args(names.control_queue, names, REQUEST_DELIVERIES, single=True),
        ),
        Queue(
            names.cancellation_queue,
            "cancellations that wait for their job, for a week; a new active scheduler reads all",
            _quorum_queue_arguments(_ENDLESS_DELIVERIES, MAX_MESSAGES)
            | {"x-overflow": "drop-head", "x-message-ttl": _CANCELLATION_TTL_MILLISECONDS},
        ),
        Queue(
            names.outcome_queue,
            "results of tasks",
            _work_args(names.outcome_queue, names, REQUEST_DELIVERIES, single=True),
        ),
        Queue(
            names.heartbeat_queue,
            "heartbeats and progress of workers; the oldest are dropped",
            # Not a classic queue: while its node is away, no scheduler could be active.
            _quorum_queue_arguments(REQUEST_DELIVERIES, _MAX_HEARTBEATS)
            | {"x-overflow": "drop-head", "x-message-ttl": _HEARTBEAT_TTL_MILLISECONDS},
        ),
        Queue(
            names.scheduler_lock,
            "holds the lock of the active scheduler",
            _quorum_queue_arguments(_ENDLESS_DELIVERIES, 1)
            | {"x-overflow": "drop-head", "x-single-active-consumer": True},
            first=b"the scheduler who has this is the active one",
        ),
        Queue(
            names.dead_letters,
            "messages that could not be processed, for a person to look at",
            dead_queue_args(),
        ),
        *(queue for pool in sorted(set(pools)) for queue in pool_queues(pool, names)),
    )
    bindings = (
        Binding(names.requests, names.compile_queue, sender_routing_key("*", COMPILE_KEY)),
        Binding(names.requests, names.control_queue, sender_routing_key("*", CANCEL_KEY)),
        Binding(names.requests, names.control_queue, sender_routing_key("*", STATUS_KEY)),
        Binding(names.requests, names.control_queue, STATUS_KEY),  # an operator's, of all tenants
        Binding(names.workers_exchange, names.outcome_queue, sender_routing_key("*", OUTCOME_KEY)),
        Binding(names.workers_exchange, names.heartbeat_queue, sender_routing_key("*", SEEN_KEY)),
        Binding(names.dead_exchange, names.dead_letters, "#"),
        Binding(names.dead_exchange, names.expired_queue, names.compile_queue),
    )
    return Topology(exchanges, queues, bindings)


def finisher_queue(names: Names) -> Queue:
    """Return the queue of `broker.finisher_queue`.

    It is not part of `topology`, since a scheduler must start even if it may not declare it.
    RabbitMQ removes it when no scheduler uses it, as after a rollback.
    """
    return Queue(
        f"{names.prefix}scheduler.finishers",
        "copies, records and history, for the standby schedulers",
        _quorum_queue_arguments(_FINISHER_DELIVERIES, _WAITING)
        | {"x-message-ttl": 1000 * FINISHER_SECONDS, "x-expires": _UNUSED_MILLISECONDS},
    )


def worker_topology(pool: str, names: Names | None = None) -> Topology:
    """Return the part of the topology that a worker of `pool` needs."""
    names, full_topology = names or Names(), topology([pool], names)
    needed = (names.workers_exchange, names.kill_exchange)
    return Topology(
        tuple(exchange for exchange in full_topology.exchanges if exchange.name in needed),
        pool_queues(pool, names),
        (),
    )


def pool_queues(pool: str, names: Names) -> tuple[Queue, Queue, Queue]:
    """Return the queues of a pool: for its tasks, for retries, and for tasks that failed."""
    return (
        Queue(
            names.pool_queue(pool),
            f"tasks of the pool {pool}",
            task_arguments(names.pool_dead_queue(pool)),
        ),
        Queue(
            names.pool_retry_queue(pool),
            f"tasks of the pool {pool} that wait for a retry",
            # A worker holds them while they wait; its death is not their fault.
            task_arguments(names.pool_dead_queue(pool), deliveries=REQUEST_DELIVERIES),
        ),
        Queue(
            names.pool_dead_queue(pool),
            f"tasks of the pool {pool} that failed for good",
            dead_queue_args(),
        ),
    )


def task_arguments(dead_queue: str, deliveries: int = TASK_DELIVERIES) -> dict[str, Argument]:
    """Return the arguments of a queue of tasks whose dead letters go to `dead_queue`."""
    return _quorum_queue_arguments(deliveries, _WAITING) | {
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": dead_queue,
        "x-dead-letter-strategy": "at-least-once",
    }


def dead_queue_args() -> dict[str, Argument]:
    """Return the arguments of a queue that keeps dead letters until they are removed."""
    # Each look at a letter is a delivery, so the limit is high.
    return _quorum_queue_arguments(REQUEST_DELIVERIES, _MAX_DEAD_LETTERS)


def _work_args(queue: str, names: Names, deliveries: int, *, single: bool) -> dict[str, Argument]:
    """Return the arguments of a scheduler's queue; with `single`, only one consumer is active."""
    arguments = _quorum_queue_arguments(deliveries, _WAITING) | {
        "x-dead-letter-exchange": names.dead_exchange,
        "x-dead-letter-routing-key": queue,
        "x-dead-letter-strategy": "at-least-once",
    }
    return arguments | {"x-single-active-consumer": True} if single else arguments


def _quorum_queue_arguments(deliveries: int, length: int) -> dict[str, Argument]:
    """Return the arguments of a quorum queue. `x-delivery-limit` does not count the first delivery.

    Dead-lettering at least once needs `reject-publish`.
    """
    return {
        "x-queue-type": "quorum",
        "x-delivery-limit": deliveries - 1,
        "x-max-length": length,
        "x-overflow": "reject-publish",
    }
