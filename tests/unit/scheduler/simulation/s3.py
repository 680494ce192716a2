"""Stands in for boto3 and the way to S3. The product's `StoreAttempts` sets timeouts and retries.

S3 carries out a request that has reached it, whether or not its client still waits.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from functools import partial
from typing import Any

from tests.unit.scheduler.simulation.schedule import Kind
from tests.unit.scheduler.simulation.threads import Call, Process, Queue, capture, sleep, start_call
from tinymlaas.contract.job.faults import Cause, Fault, StoreFault
from tinymlaas.storage import s3_probe
from tinymlaas.storage.attempts import StoreAttempts
from tinymlaas.storage.port import StoreUnavailable

_READS = ("get", "head", "list")
_WRITES = ("put", "put_if_absent", "overwrite", "replace", "delete")
_PACKET_BYTES = 1400
_SKEWED = Fault(cause=Cause.STORE_CREDENTIALS, summary="the store refuses this machine's clock")


class StoreClient:
    """The `ObjectStore` of one process."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world
        self.attempts = StoreAttempts(self._world.seconds)
        self.unanswered_since: float | None = None
        for name in (*_READS, *_WRITES):
            setattr(self, name, partial(self._call, name))

    def probe(self, folders: Sequence[str]) -> None:
        """Make the requests of `health_monitor`'s probe."""
        started = [start_call(partial(self._write_and_read, each, 0)) for each in folders]
        self._write_and_read(".probe/", s3_probe._RECORD_BYTES)
        for each in started:
            each.get().result()

    def _write_and_read(self, folder: str, size: int) -> None:
        self._request(lambda: None, size, written=folder)
        self._request(lambda: None, 0, written=None)

    def _call(self, name: str, *arguments: Any) -> Any:
        size = len(arguments[-1]) if isinstance(arguments[-1], bytes) else 0
        operation = partial(getattr(self._world.store, name), *arguments)
        return self._request(
            operation, size, written=arguments[0].path if name in _WRITES else None
        )

    def _request(self, operation: Call, size: int, *, written: str | None) -> Any:
        world = self._world
        is_only_slow = True
        for attempt in itertools.count(1):
            began = world.now
            is_only_slow &= world.has_only_slow_store(self._process.slot)
            answers = self._send(operation, size, written=written)
            if answers.wait(self.attempts.answer_seconds(attempt)) and (answer := answers.get()):
                self.unanswered_since = None
                self.attempts.on_answer(world.now - began)
                return answer.result()
            self.unanswered_since = self.unanswered_since or world.now
            self.attempts.on_no_answer(attempt, world.now - began + 1e-6)
            if (pause := self.attempts.pause_after(attempt, world.rng.random())) is None:
                break
            sleep(pause)
        if is_only_slow:
            world.fail(f"{self._process.name} gives up a store that answers")
        raise StoreUnavailable("the store does not answer")

    def _send(self, operation: Call, size: int, *, written: str | None) -> Queue:
        """Return a queue that gets the answer, None for a reset connection, or nothing."""
        world = self._world
        faults = world.find_link_faults(self._process.slot, "store")
        answers = Queue()
        is_too_large = Kind.SMALL_ONLY in faults and size > _PACKET_BYTES
        if Kind.SILENT in faults or Kind.NO_REQUESTS in faults or is_too_large:
            return answers

        is_refused = any(
            each.kind is Kind.REFUSE
            and each.link == "store"
            and (written or "").startswith(each.folder)
            for each in world.find_faults(self._process.slot)
        )

        def carry_out() -> None:
            answer = capture(_refuse if is_refused else operation)
            if Kind.RESET in faults:
                answers.put(None)
            elif Kind.NO_ANSWERS not in faults:
                world.at(world.now + faults.get(Kind.SLOW, 0.0), partial(answers.put, answer))

        delay = world.rng.uniform(0.005, 0.08)
        if written and world.rng.random() < 0.5:
            delay += faults.get(Kind.LATE_WRITE, 0.0)
        world.at(world.now + delay, carry_out)
        return answers


def _refuse() -> None:
    raise StoreFault("403 RequestTimeTooSkewed", fault=_SKEWED)
