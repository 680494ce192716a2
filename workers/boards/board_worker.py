"""A farm worker that times compiled modules on a physical board attached to its machine."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

from tinymlaas.contract.job.pool_messages import PoolTask, TaskEnd, WorkerStanding
from tinymlaas.storage.health import StoreHealth
from tinymlaas.storage.port import ObjectStore
from tinymlaas.workers.boards.images import Images
from tinymlaas.workers.boards.owned_board import OwnedBoard, TimingContext
from tinymlaas.workers.tasks.pool_worker import BaseWorker, HeartbeatTiming, Outbox, WorkerIdentity
from tinymlaas.workers.tasks.task_process import Monitor
from tinymlaas.workers.tasks.task_trace import Tracer, no_op_trace


class BoardWorker(BaseWorker):
    """A farm worker that runs timing tasks, one at a time, on its attached physical board."""

    def __init__(
        self,
        identity: WorkerIdentity,
        board: OwnedBoard,
        images: Callable[[ObjectStore], Images],
        store: ObjectStore,
        outbox: Outbox,
        limits: HeartbeatTiming,
        count: Callable[[str], None],
        authenticate: Callable[[ObjectStore], ObjectStore],
        trace: Tracer = no_op_trace,
        store_health: StoreHealth | None = None,
    ) -> None:
        """Create a farm worker that runs timing tasks on the physical `board`.

        `images` is given the store, and returns the function that fetches a module with its image.
        `count` is called with each module's outcome; see `TimingContext`.
        `authenticate` wraps the store so that it signs times, and returns only authentic ones.
        """
        super().__init__(identity, store, outbox, limits, trace=trace, store_health=store_health)
        self._board = board
        times = authenticate(self._store)
        self._context = TimingContext(times, identity.pool, images(self._store), count=count)

    def _status(self, task: PoolTask | None) -> WorkerStanding:
        """Return the worker's heartbeat, including the description and health of its board.

        An idle worker whose board does not work says that it is leaving, so that schedulers do not
        count on it.
        """
        heartbeat = super()._status(task)
        offer = self._board.offer
        leaving = heartbeat.leaving or (offer.problem is not None and task is None)
        return heartbeat.model_copy(update={"board": offer, "leaving": leaving})

    def _run(self, task: PoolTask, watch: Monitor) -> tuple[TaskEnd, bytes]:
        began = time.monotonic()
        context = replace(
            self._context,
            stage=lambda stage_name: watch.on_stage(stage_name, None),
            wanted=watch.wanted,
        )
        end = self._board.run_timing_task(task, self._who.worker, context)
        return end.model_copy(update={"seconds": time.monotonic() - began}), b""
