"""Tells the scheduler why a worker cannot start, since nobody can ask a process that has ended."""

from __future__ import annotations

import contextlib

from tinymlaas.broker.errors import BrokerError
from tinymlaas.broker.farm_publisher import FarmPublisher
from tinymlaas.broker.publisher import Publisher
from tinymlaas.broker.topology import Names
from tinymlaas.contract.errors import StoreError, TinymlaasError
from tinymlaas.contract.job.faults import MAX_SUMMARY_CHARS, Cause, Fault, StoreFault
from tinymlaas.contract.job.pool_messages import WorkerSeen, WorkerStanding
from tinymlaas.module.source_digest import service_sources_digest
from tinymlaas.system.settings import FarmSettings

_CONNECT_SECONDS = 3.0


def report_failed_start(farm: FarmSettings, pool: str, worker: str, error: TinymlaasError) -> None:
    """Send one last heartbeat with the fault behind `error`, if RabbitMQ can be reached soon."""
    if error.retryable or isinstance(error, BrokerError):
        return
    service = service_sources_digest()  # without the tools: their choice may be what is wrong
    # This is the content of a heartbeat. `service` is the digest of this version's source code.
    standing = WorkerStanding(
        pool=pool, worker=worker, service=service, leaving=True, fault=_to_fault(error)
    )
    event = WorkerSeen(id=worker, source=f"tinymlaas/workers/{worker}", data=standing)
    with (
        contextlib.suppress(BrokerError),
        contextlib.closing(Publisher(farm.amqp_url, worker)) as link,
    ):
        link.open()
        if link.await_ready(_CONNECT_SECONDS):
            FarmPublisher(link, Names(farm.prefix), pool).send_heartbeat(event.to_json())


def _to_fault(error: TinymlaasError) -> Fault:
    """Describe `error` as a fault, whose summary the farm's clients may see."""
    cause = Cause.WORKER_START
    reason = str(error)
    if isinstance(error, StoreFault):
        cause = error.fault.cause
        reason = error.fault.summary
    elif isinstance(error, StoreError):  # its reasons may name hosts and buckets
        reason = "the store or the signing key cannot be used; the worker's log says why"
    return Fault(cause=cause, summary=f"a worker cannot start: {reason}"[:MAX_SUMMARY_CHARS])
