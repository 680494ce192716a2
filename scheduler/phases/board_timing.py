"""Measures a job's best candidates on a real board once all are built, if the job asks for it.

This is repeated until the winner has been measured, since a measurement can disqualify a candidate.
If the winner cannot be measured, the modelled cycles decide and a note says why.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from tinymlaas.contract.codes import Code
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.job.pool_messages import TaskEnd
from tinymlaas.contract.job.task_kinds import MEASURE
from tinymlaas.contract.module.board_times import (
    MAX_REASON_CHARS,
    MAX_TIMED_MODULES,
    PROTOCOL,
    BoardTime,
    BoardTimes,
    MeasureTask,
    TimingOutcome,
)
from tinymlaas.contract.requests.race import Race
from tinymlaas.contract.results.report import CandidateStatus, Objective, name_of
from tinymlaas.scheduler.dispatch.board_pools import BoardPools
from tinymlaas.scheduler.effects import JobKey, ReadBoardTimes
from tinymlaas.scheduler.jobs.job import BoardTimingProgress, FarmJob, Phase, Plan, plan_of
from tinymlaas.scheduler.phases.finishing import signing_work_items
from tinymlaas.scheduler.phases.state import SharedState
from tinymlaas.scheduler.rules.race_rules import rank
from tinymlaas.scheduler.work_items import WorkItem
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.speed import with_measured_cycles

# Assumed: how far slow fetches from RAM can shift the ratio of two modules' cycles.
_MIN_GAIN_FROM_RAM = 1.25


class BoardTiming:
    """Schedules the timing on boards, and limits how long a job waits for one."""

    def __init__(
        self,
        shared: SharedState,
        pools: BoardPools,
        seconds: float,
        resume: Callable[[FarmJob], None],
    ) -> None:
        """Let a job wait up to `seconds` in total for a working board.

        `resume` is called with the job when its timing has ended, with or without measurements.
        """
        self._shared = shared
        self._pools = pools
        self._seconds = seconds
        self._resume = resume
        self._waiting: dict[JobKey, float] = {}  # when each job's waiting time was last updated

    def start_if_needed(self, job: FarmJob) -> bool:
        """Start timing the best candidates on a real board if needed.

        Return True if `job` must wait.
        """
        plan, shared = plan_of(job), self._shared
        board = _board_of_plan(plan)
        if not plan.order.measure or board is None:
            return False
        wait = plan.board_wait = plan.board_wait or BoardTimingProgress()
        modules = [] if wait.outcome else _shortlist_modules(plan)
        if not modules:
            return False
        pool = self._pools.choose_pool(board.name, job.tenant, self._pool_has_workers)
        if pool is None:
            _give_up(plan, TimingOutcome.NO_POOL, self._pools.why_no_pool(board.name, job.tenant))
            return False
        shared.actions.detach(job, sorted(plan.wants))  # the builds of a race that has ended early
        plan.wants.clear()
        task = MeasureTask(tenant=job.tenant, board=board.name, modules=tuple(modules))
        action = MEASURE.key(task, pool)  # times depend on the pool's boards, not on its version
        wait.pool, wait.need = pool, WorkItem(action, pool, task, PROTOCOL)
        offers = self._pools.boards_for_tenant(pool, job.tenant)
        conditions = tuple(dict.fromkeys(filter(None, (each.conditions for each in offers))))
        if not conditions:
            self._send_timing_task(job, wait.need)
        else:
            shared.move_to_phase(job, Phase.BUILDING)
            shared.effects.append(ReadBoardTimes(job.key, action, pool, task.modules, conditions))
        return True

    def _pool_has_workers(self, pool: str) -> bool:
        return self._shared.actions.pool(pool).workers.count() > 0

    def on_stored_times_read(
        self, job: FarmJob, action: str, stored: Mapping[str, BoardTime]
    ) -> None:
        """Use stored board timings if they cover all modules, or else send the task that measures
        them.
        """
        plan = plan_of(job)
        wait = plan.board_wait or BoardTimingProgress()
        if (need := wait.need) is None or need.action != action or plan.wants:
            return  # the answer to a question from before the job was planned again
        assert isinstance(need.work, MeasureTask)  # noqa: S101 - for the type checker
        if stored.keys() >= set(need.work.modules):
            _apply_timings(plan, need.work, BoardTimes(timed=dict(stored), stored=tuple(stored)))
            self._finish(job)
        else:
            wait.stored = stored
            self._send_timing_task(job, need)

    def _send_timing_task(self, job: FarmJob, need: WorkItem) -> None:
        """Have the modules signed if their builds have not done so, and then timed."""
        assert isinstance(need.work, MeasureTask)  # noqa: S101 - for the type checker
        unsigned = need.work.modules if self._shared.policy.signs_winners_only else ()
        if not (signing := signing_work_items(plan_of(job), unsigned)):
            self.on_module_signed(job)
            return
        self._shared.wait_for_tasks(job, Phase.BUILDING, signing)
        if plan_of(job).core:  # it has waited its turn for builds, and must not wait again
            for each in signing:
                self._shared.actions.send_next(job, each.action)

    def on_module_signed(self, job: FarmJob) -> None:
        """Send the timing task after the last signature. The board skips a module that has none."""
        plan = plan_of(job)
        if not plan.wants and plan.board_wait is not None and plan.board_wait.need is not None:
            self._waiting[job.key] = self._shared.clock.seconds()
            self._shared.wait_for_tasks(job, Phase.BUILDING, [plan.board_wait.need])

    def on_task_end(self, job: FarmJob, task: MeasureTask, end: TaskEnd) -> None:
        """Apply the result of a job's task that timed modules on a real board, and resume
        the job.
        """
        if end.board_times is None:
            why = "; ".join(end.reasons) or "its worker returned no measurements"
            _skip_board_timing(plan_of(job), task, TimingOutcome.FAILED, why)
        else:
            _apply_timings(plan_of(job), task, end.board_times)
        self._finish(job)

    def tick(self) -> None:
        """Give up on the board for jobs that have waited too long without a working one.

        Time spent in the queue of a board that works does not count.
        """
        shared, now = self._shared, self._shared.clock.seconds()
        for key in shared.current.iterate_marking_current([*self._waiting]):
            job = shared.jobs.get(key)
            wait = job.plan.board_wait if job and job.plan else None
            if job is None or wait is None or wait.need is None:
                del self._waiting[key]
                continue
            since, self._waiting[key] = self._waiting[key], now
            pool, awaited = wait.need.pool, shared.actions.blocker(wait.need.action)
            if self._pool_has_workers(pool) and awaited is None:
                continue
            wait.seconds += now - since
            if wait.seconds >= self._seconds:
                why = f"it waits for {awaited}" if awaited else self._pools.why_unusable(pool, now)
                lacking = f"pool {pool} had no working board for {self._seconds:g} s"
                task = wait.need.work
                assert isinstance(task, MeasureTask)  # noqa: S101 - for the type checker
                _skip_board_timing(plan_of(job), task, TimingOutcome.NO_BOARD, f"{lacking}: {why}")
                shared.actions.detach(job, [wait.need.action])
                plan_of(job).wants.clear()
                self._finish(job)

    def _finish(self, job: FarmJob) -> None:
        self._waiting.pop(job.key, None)
        if (wait := plan_of(job).board_wait) is not None:
            wait.need, wait.stored = None, {}
        self._resume(job)

    def record_outcome(self, plan: Plan) -> None:
        """Record the outcome in the metrics, and add notes on the limits of the measurement."""
        wait = plan.board_wait
        if wait is None or (chosen := rank(plan.reports(), *_ranking_rules(plan)).chosen) is None:
            return
        found, board = plan.reports()[chosen].on_board, _board_of_plan(plan)
        missed = wait.outcome or TimingOutcome.CANNOT_RUN
        self._shared.meter.board_timing(wait.pool, TimingOutcome.MEASURED if found else missed)
        if found is None or board is None:
            return
        if _was_fetched_slowly(found, board):
            plan.notes += (Code.SLOW_FETCH_FROM_RAM(core=board.core.value),)
        elif found.place == "RAM" and board.timing and board.timing.wait_states:
            plan.notes += (
                "the cycles were measured from RAM, so they lack the wait states of flash; "
                "--flash measures from flash",
            )
        if board.clock_hz and found.clock_hz != board.clock_hz:
            actual, usual = found.clock_hz / 1e6, board.clock_hz / 1e6
            plan.notes += (Code.OTHER_CLOCK(actual_mhz=actual, profile_mhz=usual),)


def _was_fetched_slowly(found: BoardTime, board: DeviceProfile | None) -> bool:
    return found.place == "RAM" and board is not None and record_of(board.core).system_bus


def _is_doubtful_gain(rival: BoardTime, leader: BoardTime | None, plan: Plan) -> bool:
    """Return whether `rival` beats the model's `leader` by no more than running in RAM explains."""
    if leader is None or not _was_fetched_slowly(rival, _board_of_plan(plan)):
        return False
    return rival.cycles < leader.cycles < rival.cycles * _MIN_GAIN_FROM_RAM


def _ranking_rules(plan: Plan) -> tuple[Objective, Race]:
    return plan.order.objective, plan.order.race


def _board_of_plan(plan: Plan) -> DeviceProfile | None:
    return next((row.board for row in plan.table if row.board), None)


def _shortlist_modules(plan: Plan) -> list[str]:
    """Return the digests of the modules to time on a board, best first; none if the best
    is timed.
    """
    reports = plan.reports()
    contenders = rank(reports, *_ranking_rules(plan)).contenders or _too_slow_by_estimate(plan)
    best = [reports[index] for index in contenders]
    if not best or best[0].on_board is not None or best[0].module_digest is None:
        return []
    modules = list(dict.fromkeys(each.module_digest for each in best if each.module_digest))
    speed_counts = Objective.LATENCY in plan.order.race.of(plan.order.objective)
    return modules[: MAX_TIMED_MODULES if speed_counts else 1]


def _too_slow_by_estimate(plan: Plan) -> Sequence[int]:
    """Return the fastest candidates that miss a time limit only by estimate, to try on a board."""
    reports, race = plan.reports(), plan.order.race
    if any(each.on_board for each in reports):
        return ()
    unhurried = [each.model_copy(update={"real_time": None}) for each in reports]
    limits = race.limits.model_copy(update={"seconds": None})
    return rank(unhurried, Objective.LATENCY, Race(limits=limits)).contenders


def _apply_timings(plan: Plan, task: MeasureTask, found: BoardTimes) -> None:
    """Update the candidates' reports with the board's results, and add notes for the user.

    If the leading candidate cannot run on the board, its rivals' cycles are ignored: they could be
    compared only with a modelled figure. A module counts as broken only if another one has worked,
    as otherwise the fault may be the board's.
    """
    if not found.timed:
        found = BoardTimes(skipped=found.skipped | found.broken)
    winner = task.modules[0]
    comparable = winner in found.timed or winner in found.broken
    stored = []
    for row in plan.table:
        report = row.report
        if report is None or (module := report.module_digest) not in task.modules:
            continue
        why = found.skipped.get(module, "the worker did not answer for it")
        if module in found.broken:
            reasons = (f"on the {task.board}, {found.broken[module]}",)
            failed = {"status": CandidateStatus.FAILED, "reasons": reasons}
            row.report = report.model_copy(update=failed)
        elif module in found.timed:
            time = found.timed[module]
            if _is_doubtful_gain(time, found.timed.get(winner), plan):
                ignored = Code.GAIN_IN_RAM_IGNORED(candidate=name_of(report), cycles=time.cycles)
                plan.notes += (ignored,)
            elif comparable:
                row.report = with_measured_cycles(report, _board_of_plan(plan), time)
                if module in found.stored:
                    stored.append(name_of(report))
        elif module == winner:
            _give_up(plan, TimingOutcome.CANNOT_RUN, f"{name_of(report)} cannot run there: {why}")
        elif comparable:
            plan.notes += (Code.CANDIDATE_NOT_TIMED(candidate=name_of(report), why=why),)
    if stored:
        plan.notes += (
            f"the cycles of {', '.join(stored)} are stored ones, from an earlier job; if the "
            "board's wait states or caches have changed, ask its owner to delete the stored times",
        )


def _skip_board_timing(plan: Plan, task: MeasureTask, outcome: TimingOutcome, why: str) -> None:
    """Continue a job without a real board, using stored timings if they include the winner's."""
    stored = dict(plan.board_wait.stored) if plan.board_wait else {}
    if task.modules[0] not in stored:
        _give_up(plan, outcome, why)
        return
    skipped = dict.fromkeys(task.modules, why[:MAX_REASON_CHARS])
    _apply_timings(plan, task, BoardTimes(timed=stored, skipped=skipped, stored=tuple(stored)))


def _give_up(plan: Plan, outcome: TimingOutcome, why: str) -> None:
    wait = plan.board_wait = plan.board_wait or BoardTimingProgress()
    if wait.outcome is None:
        wait.outcome = outcome
        plan.notes += (Code.NOT_TIMED_ON_BOARD(why=why),)
