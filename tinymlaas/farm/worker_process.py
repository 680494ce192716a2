"""The parts that every worker of a farm has: its connections, metrics, main loop and draining.

A *turn* is one pass of the main loop. To *drain* is to take no more tasks, finish the current one,
and end. Requests to stop a task (*kills*) arrive on a connection of their own.
"""

from __future__ import annotations

import os
import re
import secrets
import socket
import threading
import time
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from tinymlaas.broker.consumer import Consumer
from tinymlaas.broker.dramatiq_broker import (
    QuorumBroker,
    make_actor,
    make_worker,
    stop_consuming,
    stop_gracefully,
)
from tinymlaas.broker.farm_publisher import FarmPublisher
from tinymlaas.broker.publisher import Publisher
from tinymlaas.broker.subscriptions import for_kills
from tinymlaas.broker.topology import Names, worker_topology
from tinymlaas.contract.errors import RetryableFailure
from tinymlaas.contract.job.delivery import Delivery
from tinymlaas.contract.job.pool_messages import TaskEnd
from tinymlaas.contract.wire import MalformedMessage
from tinymlaas.farm import spans
from tinymlaas.farm.connections import Services, TopologyDeclarer, open_services, with_queue_probes
from tinymlaas.farm.environment import Environment
from tinymlaas.farm.health_monitor import monitor_health
from tinymlaas.farm.http_server import serve
from tinymlaas.farm.outbox import BrokerOutbox
from tinymlaas.farm.self_checks import SelfChecks
from tinymlaas.farm.signals import Stop, kill_own_process
from tinymlaas.farm.spans import open_tracing
from tinymlaas.farm.stall_detector import StallDetector
from tinymlaas.farm.task_logging import TaskTracer
from tinymlaas.farm.web.status.application import Health, Pages
from tinymlaas.module.source_digest import service_digest
from tinymlaas.storage.damage import count_unusable
from tinymlaas.storage.observed import ObservedStore
from tinymlaas.storage.rights import Rights
from tinymlaas.system.observability.logs import WORKER_SERVICE, add_process_fields, get_logger
from tinymlaas.system.observability.metrics import WorkerMetrics
from tinymlaas.workers.tasks.pool_worker import BaseWorker, HeartbeatTiming, Outbox

if TYPE_CHECKING:
    from dramatiq.worker import Worker

_HEARTBEAT_SECONDS = 5.0
_TURN_SECONDS = 1.0
# How long the start waits for the publisher, and how long without a turn fails the liveness probe.
_READY_SECONDS = 15.0
_STALE_SECONDS = 30.0
LIMITS = HeartbeatTiming(heartbeat_seconds=_HEARTBEAT_SECONDS)
_log = get_logger(__name__)


def worker_name(pool: str) -> str:
    """Return a unique name: pool, host, process id and a random part."""
    host = re.sub(r"[^A-Za-z0-9_.-]", "-", socket.gethostname())[:40]
    return f"{pool}@{host}-{os.getpid()}-{secrets.token_hex(4)}"


class WorkerProcess(ABC):
    """The base of a worker's process. A subclass sets up its tools, and then calls `_connect`."""

    def __init__(self, environment: Environment, pool: str, stop: Stop) -> None:
        """Start serving the worker's metrics and health checks, without connecting to the farm."""
        self._environment = environment
        self._pool_name = pool
        self._stop = stop
        self._last_turn = time.monotonic()
        # Notices if RabbitMQ is connected but the consumer of tasks hangs.
        self._stall_detector = StallDetector()
        self._worker: BaseWorker | None = None
        # dramatiq's broker and worker, while tasks are taken from the pool's queue.
        self._consuming: tuple[QuorumBroker, Worker] | None = None
        # Whether a task's thread has told the consumer to stop, which the main loop then closes.
        self._paused = False
        self._idle = True
        self._checks = SelfChecks()
        self._limitations: list[str] = []  # what the worker cannot do although it is ready
        self._version = service_digest()
        self._metrics = WorkerMetrics(self._version, pool)
        # Reports a stored object that is damaged or cannot be used.
        self._report_unusable = count_unusable(self._metrics.count_unusable_object)
        self._metrics.export_loop_age(self._seconds_since_last_loop)
        url = serve(
            Pages(self._metrics.render_page, self._check_liveness, self._check_readiness),
            environment.http_host,
            environment.http_port,
        )
        _log.info("serving metrics", url=f"{url}/metrics")

    def _connect(self, rights: Rights) -> None:
        """Open the broker and the store, in which the worker needs `rights`."""
        environment = self._environment
        pool = self._pool_name
        stop = self._stop
        farm = environment.farm
        services = open_services(farm, worker_topology(pool, Names(farm.prefix)), stop)
        farm = with_queue_probes(farm, pool)
        self._amqp_url = farm.amqp_url
        self._last_turn = time.monotonic()  # opening the services may have taken long
        name = self._name = worker_name(pool)
        add_process_fields(worker=name)
        self._store = ObservedStore(services.store, self._metrics.record_store_request)
        self._publisher = Publisher(farm.amqp_url, name)
        facts = {spans.POOL: pool, "service.instance.id": name}
        self._tracing = open_tracing(environment.traces, WORKER_SERVICE, facts, follow_links=True)
        names = services.names
        self._tracer = TaskTracer(self._tracing, names.pool_queue(pool), names.workers_exchange)
        publisher = FarmPublisher(self._publisher, names, pool, self._metrics.count_publish)
        self._kills = Consumer(farm.amqp_url, f"{name} kills", [for_kills(pool, services.names)])
        self._process_health = monitor_health(
            "worker",
            services.store,
            rights,
            list_links=lambda: (self._publisher, self._kills),
            report=self._report_store,
            checks=self._checks,
        )
        self._store_health = self._process_health.store
        self._metrics.export_cut_off(lambda: self._store_health.is_cut_off)
        self._worker = self._make_pool_worker(
            services, BrokerOutbox(publisher, lambda: stop.stop_requested)
        )
        self._metrics.export_broker_link("publisher", self._publisher)
        self._metrics.export_broker_link("kills", self._kills)
        self._metrics.set_outages(lambda: self._publisher.alarm, self._worker.describe_store_outage)
        self._queue = names.pool_queue(pool)
        self._redeclaring = TopologyDeclarer(
            farm.amqp_url, services.wanted, self._publisher, self._kills
        )

    @abstractmethod
    def _make_pool_worker(self, services: Services, outbox: Outbox) -> BaseWorker:
        """Create the object that runs this worker's tasks and reports them through `outbox`."""

    @abstractmethod
    def _do_maintenance(self, *, heartbeat: bool) -> None:
        """Do the subclass's periodic maintenance, such as restarting a signer that has died.

        The main loop calls this about once a second, and less often while it waits for a last task.
        `heartbeat` is true if the periodic heartbeat to the scheduler is due right after this call,
        which is the time for checks that are too costly to make every second.
        """

    @abstractmethod
    def _close(self) -> None:
        """Release the subclass's resources, such as its signer or board, after the last task."""

    def _reason_to_pause(self) -> str | None:
        """Return what keeps the worker from taking tasks for now, if anything does."""
        return None

    def _find_hindrance(self) -> str | None:
        """Return why the worker cannot take tasks now, or None."""
        if not self._process_health.may_take_work:
            return (
                "the store does not answer"
                if self._store_health.describe_outage()
                else "the store refuses this worker"
            )
        return self._reason_to_pause()

    def _report_store(self, has_store: bool) -> None:
        if self._worker is not None:
            self._worker.send_heartbeat(has_probed_store=has_store)

    def run(self) -> None:
        """Run tasks until told to stop, then drain."""
        assert self._worker is not None  # noqa: S101 - made by __init__
        self._publisher.open()
        self._kills.start(self._handle_kill_message)
        self._publisher.await_ready(_READY_SECONDS)
        self._worker.send_heartbeat()
        self._take_tasks_if_able()
        heartbeat_at = time.monotonic()
        epoch = self._kills.epoch
        while not self._stop.wait(_TURN_SECONDS):
            self._last_turn = time.monotonic()
            self._redeclaring.redeclare_if_needed()
            self._worker.on_broker_checked(
                self._last_turn, is_connected=self._process_health.reaches_broker
            )
            # The connection was made anew. The old epoch is read before the new one is assigned.
            if epoch != (epoch := self._kills.epoch):
                self._worker.forget_roll_call()
            heartbeat = self._last_turn - heartbeat_at >= _HEARTBEAT_SECONDS
            self._do_maintenance(heartbeat=heartbeat)
            self._metrics.export_faults((self._pool_name, fault) for fault in self._checks.faults())
            if self._take_tasks_if_able() or heartbeat:
                heartbeat_at = self._last_turn
                self._worker.send_heartbeat()
            if self._idle and (reason := self._restart_reason(self._worker)):
                self._worker.announce_leaving()
                self._publisher.close()
                raise RetryableFailure(
                    f"{reason}; restart needed. Start this worker again, unless 'farm up' or your "
                    "service manager does so"
                )
        self._drain(self._worker)

    def _take_tasks_if_able(self) -> bool:
        """Start or stop consuming the pool's queue, depending on `_find_hindrance`.

        Return True if consuming was started or stopped.
        """
        hindrance = self._find_hindrance()
        if self._consuming is not None and self._idle and (hindrance or self._paused):
            _log.warning("taking no tasks", reason=hindrance)
            self._stop_consuming()
            return True
        if self._consuming is None and hindrance is None:
            broker = QuorumBroker(self._amqp_url, self._name, limited=True)
            make_actor(broker, self._queue, self._run_task)
            self._consuming = (broker, make_worker(broker, self._queue))
            self._paused = False
            self._consuming[1].start()
            _log.info("ready for tasks")
            return True
        return False

    def _stop_consuming(self) -> None:
        """Stop consuming the queue, and wait until the running task has ended.

        A task that was fetched but not started goes to another worker.
        """
        if self._consuming is not None:
            broker, consumer = self._consuming
            stop_gracefully(consumer, self._heartbeat_while_draining, _HEARTBEAT_SECONDS)
            broker.close()
            self._consuming = None

    def _restart_reason(self, worker: BaseWorker) -> str | None:
        """Return why this worker has to be restarted, or None."""
        if worker.outdated:
            return "the compiler has changed since this worker started"
        now = time.monotonic()
        last_consumer_turn = (
            self._consuming[0].last_consumer_loop_time() if self._consuming else now
        )
        if self._stall_detector.is_stalled(now, self._publisher.is_ready, last_consumer_turn):
            return "RabbitMQ does not answer the request for tasks"
        return None

    def _drain(self, worker: BaseWorker) -> None:
        """Finish the running task and close everything; die if `drain_seconds` pass first."""
        busy = not self._idle
        _log.info("draining", busy=busy)
        if self._environment.drain_seconds is not None:
            timer = threading.Timer(self._environment.drain_seconds, self.announce_stop_and_die)
            timer.daemon = True
            timer.start()
        worker.announce_leaving()
        self._stop_consuming()
        worker.announce_leaving()
        self._kills.close()
        self._publisher.close()
        self._tracing.close()
        self._close()
        _log.info("drained")

    def _heartbeat_while_draining(self) -> None:
        """Send a heartbeat and do maintenance while the worker waits for its last task to end."""
        assert self._worker is not None  # noqa: S101 - made by __init__
        self._worker.on_broker_checked(
            time.monotonic(), is_connected=self._process_health.reaches_broker
        )
        self._worker.send_heartbeat()
        self._do_maintenance(heartbeat=False)

    def announce_stop_and_die(self) -> None:
        """Tell the scheduler that this worker is stopping, then kill the process at once.

        The broker gives its task to another worker. Without the message, the task would be
        suspected of crashing this one.
        """
        if self._worker is not None:
            _log.warning("stopping now; another worker gets the task")
            self._worker.abandon_task()
            self._publisher.close()
        kill_own_process()

    def _run_task(self, body: str, earlier: int) -> None:
        """Run one task on dramatiq's thread; the message is acknowledged when this returns.

        `earlier` counts the message's earlier deliveries.
        """
        assert self._worker is not None  # noqa: S101 - made by __init__
        self._idle = False
        try:
            with self._metrics.track_busy_time():
                end = self._worker.handle(body.encode(), earlier + 1)
            while not (self._stop.stop_requested or self._publisher.await_ready(_TURN_SECONDS)):
                pass  # take no task whose result could not be sent
        finally:
            if self._find_hindrance() is not None and self._consuming is not None:
                # The main loop would be too late for the next task.
                stop_consuming(self._consuming[1])
                self._paused = True
            self._idle = True
        self._record_task_metrics(end)

    def _record_task_metrics(self, end: TaskEnd) -> None:
        self._metrics.task_ended(end)
        digest = end.build_outcome.archive_digest if end.build_outcome and not end.cached else None
        if digest is not None and self._worker is not None:
            self._metrics.record_module_size(self._worker.module_bytes)

    def _handle_kill_message(self, delivery: Delivery) -> None:
        assert self._worker is not None  # noqa: S101 - made by __init__
        try:
            self._worker.handle_control_message(delivery.body)
        except MalformedMessage as error:
            _log.warning("ignored a malformed kill message", reasons=error.reasons)
        self._kills.ack(delivery.token)

    def _check_liveness(self) -> Health:
        """Answer the liveness probe. It fails only if the worker is stuck, not for an outage."""
        if self._worker is None or self._stop.stop_requested:
            return Health(True, "starting or draining")
        age = self._seconds_since_last_loop()
        if self._stall_detector.is_stuck:
            return Health(False, "RabbitMQ does not answer the request for tasks")
        return Health(age < _STALE_SECONDS, f"the main loop last ran {age:.1f} s ago")

    def _seconds_since_last_loop(self) -> float:
        """Return the seconds since the loop's last turn; 0 while it does not run."""
        is_looping = self._worker is not None and not self._stop.stop_requested
        return time.monotonic() - self._last_turn if is_looping else 0.0

    def _check_readiness(self) -> Health:
        if self._worker is None:
            return Health(False, "waiting for RabbitMQ and the store")
        if self._stop.stop_requested:
            return Health(False, "draining")
        if (reason := self._process_health.why_unready()) is not None:
            return Health(False, reason)
        if (taking := self._consuming) is not None and taking[0].nodes.failure is not None:
            return Health(False, "no connection to RabbitMQ for tasks")
        awaited = self._worker.describe_store_outage()
        waits = [cause for cause in (awaited, self._reason_to_pause()) if cause]
        waits += [fault.waiting_status_text(self._pool_name) for fault in self._checks.faults()]
        waiting = "".join(f"; waiting for {cause}" for cause in waits)
        state = "idle" if self._idle else "busy"
        return Health(True, "\n".join([state + waiting, *self._limitations]))
