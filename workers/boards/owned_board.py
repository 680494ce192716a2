"""Times modules on the one board that this process owns, and knows whether that board works.

Unlike other tasks this runs in the worker's own process and is never killed: it is stopped between
two runs, so that the board's firmware gets its registers and memory back.

A module's *image* is the program that runs it on the board, and its *golden inputs* are test inputs
with known outputs. A module is *skipped* if it cannot be timed here, and *broken* if it fails or
gives wrong outputs.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import StoreError, TinymlaasError, VerificationError
from tinymlaas.contract.job.pool_messages import PoolTask, TaskEnd, TaskStatus
from tinymlaas.contract.module.board_times import (
    MAX_REASON_CHARS,
    BoardOffer,
    BoardTime,
    BoardTimes,
    MeasureTask,
    TimingConditions,
)
from tinymlaas.contract.progress import Silent
from tinymlaas.module.verify.probe.connection import RESTORED, ProbeSetup, check_target, connect
from tinymlaas.module.verify.probe.errors import ModuleFailed, WrongBoard
from tinymlaas.module.verify.replay.probe_run import verify_image
from tinymlaas.storage.board_times import read_board_times, store_board_time
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore
from tinymlaas.workers.boards.images import Images, Runnable
from tinymlaas.workers.tasks.task_end import make_end, retry_fields

if TYPE_CHECKING:
    from tinymlaas.module.verify.probe.board import ProbedBoard

_CLOCK_PERCENT = 4  # a clock is measured to about 2%, so two readings differ by twice that
_NO_COUNTER = "the core has no counter for its cycles"


class _TaskStopped(Exception):
    """The board timing task was cancelled, or the worker is shutting down."""


class _BoardUnusable(Exception):
    """The board does not work; `OwnedBoard.problem` says why."""


class _UnstableTiming(Exception):
    """The board's cycle counts vary between runs, so none of this task's times is reliable."""


class _Checkpoints(Silent):
    """Calls `check` whenever a run reports progress, which is where the run may be stopped."""

    def __init__(self, check: Callable[[], None]) -> None:
        self._check = check

    def stage(self, who: str, what: str) -> None:
        self._check()


@dataclass(frozen=True)
class TimingContext:
    """The object store and callbacks that a board timing task needs.

    `images` fetches a module with its image, and times are kept in `store` under the name `pool`.
    `stage` is called with a description of each step. `wanted` is polled, and the task stops when
    it returns False. `count` is called with each module's outcome: timed, known, skipped or broken.
    """

    store: ObjectStore
    pool: str
    images: Images
    stage: Callable[[str], None] = lambda _: None
    wanted: Callable[[], bool] = lambda: True
    count: Callable[[str], None] = lambda _: None


@dataclass
class _Results:
    """The fields of `BoardTimes`, collected while a task runs. Modules are named by digest.

    `skipped` and `broken` give the reason for each module. `stored` lists the modules whose times
    were already in the store.
    """

    timed: dict[str, BoardTime] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)
    broken: dict[str, str] = field(default_factory=dict)
    stored: tuple[str, ...] = ()


class OwnedBoard:
    """A board, and the tenants that may use it. A lock lets one thread at a time use the board.

    `problem` says why the board did not work when it was last used, and is None if it worked.
    """

    def __init__(
        self, profile: DeviceProfile, connection: ProbeSetup, tenants: Collection[str]
    ) -> None:
        """Check that a probe can serve the board, without connecting to it.

        Raises:
            WrongBoard: no probe can run modules on such a board.
        """
        check_target(profile.capability_class(), profile)
        self._profile = profile
        self._connection = connection
        self._tenants = tuple(sorted(set(tenants)))
        self._lock = threading.Lock()
        self._closed = False
        self._clock_hz: int | None = None
        self.problem: str | None = None
        self.used_at = -math.inf  # when the last task or check ended, by `time.monotonic`

    @property
    def offer(self) -> BoardOffer:
        """The board's name, permitted tenants, clock and health, as reported to the scheduler."""
        return BoardOffer(
            board=self._profile.name,
            tenants=self._tenants,
            place="flash" if self._connection.flash else "RAM",
            clock_hz=self._clock_hz,
            problem=self.problem,
        )

    @property
    def state(self) -> str:
        """A message on the board's condition, for a user who has interrupted a measurement.

        It is valid once `close` has returned.
        """
        if self.used_at == -math.inf:
            return "the board was not touched"
        return self.problem or RESTORED

    def run_self_test(self) -> None:
        """Run a self-test on the physical board, and record any failure in `problem`."""
        with suppress(_BoardUnusable, _TaskStopped), self._lock, self._connect_and_self_test():
            pass

    def close(self) -> None:
        """Stop the measurement on the board, and wait until the board's own firmware resumes."""
        self._closed = True
        with self._lock:
            pass

    def run_timing_task(self, task: PoolTask, worker: str, context: TimingContext) -> TaskEnd:
        """Time a task's modules on the board; if the board is faulty, ask for a retry."""
        work = task.work
        if not isinstance(work, MeasureTask):
            reason = "its worker owns a board and builds nothing"
            return make_end(task, worker, status=TaskStatus.FAILED, reasons=(reason,))
        if not self.offer.is_usable_by(work.board, work.tenant):
            reason = f"the board's owner has not given access to the tenant {work.tenant}"
            if work.board != self._profile.name:
                reason = f"the worker has a {self._profile.name}, not a {work.board}"
            # `STALE` lets the scheduler offer the task to another worker of the pool.
            return make_end(task, worker, status=TaskStatus.STALE, reasons=(reason,))
        try:
            results = self._measure(work, context)
        except _TaskStopped:
            return make_end(task, worker, status=TaskStatus.KILLED)
        except (_BoardUnusable, _UnstableTiming) as error:
            status = TaskStatus.RETRY if isinstance(error, _BoardUnusable) else TaskStatus.FAILED
            return make_end(task, worker, status=status, reasons=(str(error),))
        except StoreError as error:
            return make_end(task, worker, **retry_fields(error, task.pool))
        return make_end(task, worker, board_times=BoardTimes(**vars(results)))

    def _measure(self, work: MeasureTask, context: TimingContext) -> _Results:
        """Fetch the modules of `work`, and time those that can run here in one connection."""
        results = _Results()
        context.stage("fetching the images")
        runnable = dict(self._fetch_runnable_modules(work, context, results))
        if runnable:
            context.stage("connecting to the board")
            with self._lock, self._connect_and_self_test() as board:
                self._time_all_modules(board, runnable, context, results)
        for outcome, modules in (("skipped", results.skipped), ("broken", results.broken)):
            for _ in modules:
                context.count(outcome)
        return results

    def _fetch_runnable_modules(
        self, work: MeasureTask, context: TimingContext, results: _Results
    ) -> Iterator[tuple[str, Runnable]]:
        """Fetch and yield the modules that can run on this board, before its firmware is halted."""
        for module in work.modules:
            self._raise_if_cancelled(context)
            try:
                runnable = context.images(module)
            except (ObjectNotFound, ObjectDamaged):
                results.skipped[module] = "the module or its image is missing from the store"
            except StoreError:
                raise
            except TinymlaasError as error:
                results.skipped[module] = _format_error_reason(error)
            else:
                if self._profile.capability_class().describes(runnable.archive.manifest.target):
                    yield module, runnable
                else:
                    results.skipped[module] = (
                        "the module was built for another profile than the board's"
                    )

    @contextmanager
    def _connect_and_self_test(self) -> Iterator[ProbedBoard]:
        """Halt the board and run known code on it. Any failure of the board becomes `problem`."""
        if self._closed:
            raise _TaskStopped
        try:
            with connect(
                self._connection, self._profile.capability_class(), self._profile
            ) as board:
                self._clock_hz = self._nominal_clock_hz(board.self_test())
                self.problem = None
                yield board
        except StoreError:
            raise
        except (TinymlaasError, OSError) as error:
            self.problem = _format_error_reason(error)
            raise _BoardUnusable(self.problem) from error
        finally:
            self.used_at = time.monotonic()

    def _nominal_clock_hz(self, measured: float | None) -> int | None:
        """Return the frequency in hertz to report for a clock that was `measured`.

        Readings vary, but stored times are looked up by frequency. So the profile's frequency, or
        else the one reported last, is used if it is close. Any other is rounded to two digits.
        """
        if not measured:
            return None
        for nominal_hz in (self._profile.clock_hz, self._clock_hz):
            if nominal_hz and abs(measured / nominal_hz - 1) <= _CLOCK_PERCENT / 100:
                return nominal_hz
        return _round_two_digits(measured)

    def _time_all_modules(
        self,
        board: ProbedBoard,
        runnable: Mapping[str, Runnable],
        context: TimingContext,
        results: _Results,
    ) -> None:
        """Add each module's stored or newly measured time to `results`, or why it has none."""
        conditions = self.offer.conditions
        if conditions is None:
            results.skipped |= dict.fromkeys(runnable, _NO_COUNTER)
            return
        conditions, stored_times = self._load_stored_times(conditions, runnable, context)
        self._clock_hz = conditions.clock_hz
        results.stored = tuple(stored_times)
        cycles_by_module: dict[str, int] = {}
        for number, (module, runnable_module) in enumerate(runnable.items(), 1):
            if module in stored_times:
                results.timed[module] = stored_times[module]
                context.count("known")
                continue
            self._raise_if_cancelled(context)
            context.stage(f"timing candidate {number} of {len(runnable)}")
            try:
                cycles_by_module[module] = self._verify_and_count_cycles(
                    board, runnable_module, context
                )
            except WrongBoard as error:
                results.skipped[module] = _format_error_reason(error)
            except (ModuleFailed, VerificationError) as error:
                board.self_test()  # if this fails too, the module is not to blame
                results.broken[module] = _format_error_reason(error)
        # Times are stored only now, when the counts of all modules have proved to be steady.
        for module, cycles in cycles_by_module.items():
            board_time = BoardTime(**dict(conditions), cycles=cycles)
            results.timed[module] = store_board_time(
                context.store, context.pool, module, board_time
            )
            context.count("timed")

    def _load_stored_times(
        self, conditions: TimingConditions, modules: Collection[str], context: TimingContext
    ) -> tuple[TimingConditions, dict[str, BoardTime]]:
        """Return the stored times of `modules`, and the conditions under which they were stored.

        An earlier reading of the same clock may have been rounded to another value. So nearby
        frequencies are tried too, unless the clock is the profile's.
        """
        clocks = [conditions.clock_hz]
        if conditions.clock_hz != self._profile.clock_hz:
            # Deviations in whole percent, the smallest first.
            steps = sorted(range(-_CLOCK_PERCENT, _CLOCK_PERCENT + 1), key=abs)
            clocks += [_round_two_digits(conditions.clock_hz * (1 + step / 100)) for step in steps]
        for clock in dict.fromkeys(clocks):
            nearby_conditions = conditions.model_copy(update={"clock_hz": clock})
            if stored_times := read_board_times(
                context.store, context.pool, modules, nearby_conditions
            ):
                return nearby_conditions, stored_times
        return conditions, {}

    def _verify_and_count_cycles(
        self, board: ProbedBoard, module: Runnable, context: TimingContext
    ) -> int:
        """Run the golden inputs, check the outputs, and return the cycles of the first input."""
        progress = _Checkpoints(lambda: self._raise_if_cancelled(context))
        board_run = verify_image(
            board, module.archive, module.image, device=self._profile, progress=progress
        )
        if board_run.measurement and board_run.measurement.unsteady:
            raise _UnstableTiming(board_run.measurement.remarks[0])
        if board_run.cycles is None:
            raise WrongBoard(_NO_COUNTER)
        return board_run.cycles

    def _raise_if_cancelled(self, context: TimingContext) -> None:
        if self._closed or not context.wanted():
            raise _TaskStopped


def _round_two_digits(hertz: float) -> int:
    return max(1, round(float(f"{hertz:.2g}")))


def _format_error_reason(error: TinymlaasError | OSError) -> str:
    reasons = error.reasons if isinstance(error, TinymlaasError) else [error.strerror or str(error)]
    return "; ".join(reasons)[:MAX_REASON_CHARS]
