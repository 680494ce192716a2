"""Measures a job's best candidates on a real board once all are built, if the job asks for it.

This is repeated until the winner has been measured, since a measurement can disqualify a candidate.
If the winner cannot be measured, the modelled cycles decide and a note says why.

A candidate with more than twice the lowest cost is not timed.

An M3 or M4 fetches code from RAM slowly. So without `--flash`, the modelled winner loses there only
if it takes at least 1.25 times a rival's cycles; this margin is assumed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from tinymlaas.contract.codes import Code
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.job.client_messages import JobState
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
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.race import Race
from tinymlaas.contract.results.report import CandidateStatus, name_of
from tinymlaas.scheduler.effects import ReadBoardTimes
from tinymlaas.scheduler.phases.base import JobPhase
from tinymlaas.scheduler.phases.finishing import may_record_time, signing_work_items
from tinymlaas.scheduler.rules.plan import Plan
from tinymlaas.scheduler.rules.race_rules import rank
from tinymlaas.scheduler.work_items import WorkItem
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.speed import with_measured_cycles

# Assumed: how far slow fetches from RAM can shift the ratio of two modules' cycles.
_MIN_GAIN_FROM_RAM = 1.25


@dataclass(eq=False)
class _Attempt:
    """One attempt to time the best modules."""

    task: MeasureTask
    item: WorkItem
    stored: Mapping[str, BoardTime] = field(default_factory=dict)  # for some of its modules
    counted_until: float | None = None  # for the waiting time; None until the task is requested


@dataclass(eq=False)
class TimeOnBoard(JobPhase):
    """Has the best modules timed on a real board, and limits how long the job waits for one."""

    state = JobState.COMPILING

    attempt: _Attempt | None = None  # None if nothing was left to time
    pool: str = ""
    seconds_without_board: float = 0.0  # in all attempts
    given_up: TimingOutcome | None = None  # why the job no longer tries to time its modules

    def start(self) -> None:
        """Have the best modules timed on a real board, unless that is done or was given up.

        If nothing is left to time, the outcome goes into the metrics and the job's notes.
        """
        self.attempt = None
        if (board := _board_of_plan(self.plan)) is None:
            return
        if not self.given_up and (modules := _shortlist_modules(self.plan)):
            self._start_attempt(
                MeasureTask(tenant=self.job.tenant, board=board.name, modules=tuple(modules))
            )
        if self.attempt is None:
            self._record_outcome(board)

    def _start_attempt(self, task: MeasureTask) -> None:
        """Choose a pool for `task`; then look for stored times, or have the modules timed."""
        pools = self.shared.board_pools
        if (pool := pools.choose_pool(task.board, task.tenant, self._has_workers)) is None:
            self._give_up(TimingOutcome.NO_POOL, pools.why_no_pool(task.board, task.tenant))
            return
        action = MEASURE.key(task, pool)  # times depend on the pool's boards, not on its version
        self.pool = pool
        self.attempt = _Attempt(task, WorkItem(action, pool, task, PROTOCOL))
        offers = pools.boards_for_tenant(pool, task.tenant)
        conditions = tuple(dict.fromkeys(filter(None, (offer.conditions for offer in offers))))
        # Only the worker that has stored a time can authenticate it.
        if conditions and not may_record_time(self.plan):
            self.update_public_state()
            self.read_store(ReadBoardTimes(self.job.key, pool, task.modules, conditions))
        else:
            self._sign_and_time(self.attempt)

    def _has_workers(self, pool: str) -> bool:
        return self.shared.actions.pool(pool).workers.count() > 0

    def on_stored_times_read(self, stored: Mapping[str, BoardTime]) -> None:
        """Use the stored times if they cover all modules, or else have the modules timed."""
        assert self.attempt is not None  # noqa: S101 - for the type checker: it has asked
        if stored.keys() >= set(self.attempt.task.modules):
            self._apply_timings(
                self.attempt.task, BoardTimes(timed=dict(stored), stored=tuple(stored))
            )
        else:
            self.attempt.stored = stored
            self._sign_and_time(self.attempt)

    def _sign_and_time(self, attempt: _Attempt) -> None:
        """Request the modules' timing on the board. Unsigned modules are signed first."""

        def time_if_signed(*_: object) -> None:
            if not self.plan.awaited_tasks:  # the board skips a module whose signing has failed
                attempt.counted_until = self.shared.clock.seconds()
                self.wait_for(attempt.item, partial(self._on_timed, attempt))

        unsigned = attempt.task.modules if self.shared.policy.signs_winners_only else ()
        signing = signing_work_items(self.plan, unsigned)
        self.wait_for_all([(item, time_if_signed) for item in signing])
        # `core` is set once the job has asked for a build. It has then waited its turn already.
        if self.plan.core:
            for item in signing:
                self.shared.actions.send_next(self.job, item.digest)
        time_if_signed()  # in case there was nothing to sign

    def _on_timed(self, attempt: _Attempt, _: WorkItem, end: TaskEnd) -> None:
        if end.board_times is None:
            reason = "; ".join(end.reasons) or "its worker returned no measurements"
            self._continue_without_board(attempt, TimingOutcome.FAILED, reason)
        else:
            self._apply_timings(attempt.task, end.board_times)

    def tick(self) -> None:
        """Give up if no board has worked for too long. Time in a board's queue does not count."""
        if self.attempt is None or (since := self.attempt.counted_until) is None:
            return
        now = self.attempt.counted_until = self.shared.clock.seconds()
        awaited = self.shared.actions.blocker(self.attempt.item.digest)
        if self._has_workers(self.pool) and awaited is None:
            return
        self.seconds_without_board += now - since
        if self.seconds_without_board >= (limit := self.shared.policy.board_seconds):
            pools = self.shared.board_pools
            reason = f"it waits for {awaited}" if awaited else pools.why_unusable(self.pool, now)
            reason = f"pool {self.pool} had no working board for {limit:g} s: {reason}"
            self._continue_without_board(self.attempt, TimingOutcome.NO_BOARD, reason)
            self.abandon_tasks()

    def _continue_without_board(
        self, attempt: _Attempt, outcome: TimingOutcome, reason: str
    ) -> None:
        """Go on when no real board can time the modules, for this `reason`.

        Times stored by earlier jobs are used if they include the best module's. Otherwise the job
        gives up on timing.
        """
        if attempt.task.modules[0] not in attempt.stored:
            self._give_up(outcome, reason)
            return
        skipped = dict.fromkeys(attempt.task.modules, reason[:MAX_REASON_CHARS])
        stored = dict(attempt.stored)
        times = BoardTimes(timed=stored, skipped=skipped, stored=tuple(stored))
        self._apply_timings(attempt.task, times)

    def _give_up(self, outcome: TimingOutcome, reason: str) -> None:
        if self.given_up is None:
            self.given_up = outcome
            self.plan.notes += (Code.NOT_TIMED_ON_BOARD(why=reason),)

    def _apply_timings(self, task: MeasureTask, board_times: BoardTimes) -> None:
        """Update the candidates' reports with the board's results, and add notes for the user.

        If the leading candidate cannot run on the board, its rivals' cycles are ignored: they could
        be compared only with a modelled figure. A module counts as broken only if another one has
        worked, as otherwise the fault may be the board's.
        """
        plan = self.plan
        if not board_times.timed:
            board_times = BoardTimes(skipped=board_times.skipped | board_times.broken)
        winner = task.modules[0]  # `_shortlist_modules` puts the best first
        comparable = winner in board_times.timed or winner in board_times.broken
        # The names of the candidates whose times an earlier job has stored.
        stored = []
        for row in plan.table:
            report = row.report
            if report is None or (module := report.module_digest) not in task.modules:
                continue
            skip_reason = board_times.skipped.get(
                module, "the board's worker returned no result for it"
            )
            if module in board_times.broken:
                reasons = (f"on the {task.board}, {board_times.broken[module]}",)
                failed = {"status": CandidateStatus.FAILED, "reasons": reasons}
                row.report = report.model_copy(update=failed)
            elif module in board_times.timed:
                time = board_times.timed[module]
                if _is_doubtful_gain(time, board_times.timed.get(winner), plan):
                    ignored = Code.GAIN_IN_RAM_IGNORED(
                        candidate=name_of(report), cycles=time.cycles
                    )
                    plan.notes += (ignored,)
                elif comparable:
                    row.report = with_measured_cycles(report, _board_of_plan(plan), time)
                    if module in board_times.stored:
                        stored.append(name_of(report))
            elif module == winner:
                self._give_up(
                    TimingOutcome.CANNOT_RUN, f"{name_of(report)} cannot run there: {skip_reason}"
                )
            elif comparable:
                plan.notes += (
                    Code.CANDIDATE_NOT_TIMED(candidate=name_of(report), why=skip_reason),
                )
        if stored:
            plan.notes += (
                f"the cycles of {', '.join(stored)} are stored ones, from an earlier job. If the "
                "board's wait states or caches have changed, ask its owner to delete the stored "
                "times",
            )

    def _record_outcome(self, board: DeviceProfile) -> None:
        """Record the outcome in the metrics, and add notes on the limits of the measurement."""
        plan = self.plan
        if (winner_index := rank(plan.reports(), *_ranking_rules(plan)).chosen) is None:
            return
        board_time = plan.reports()[winner_index].on_board
        missed = self.given_up or TimingOutcome.CANNOT_RUN
        self.shared.meter.board_timing(self.pool, TimingOutcome.MEASURED if board_time else missed)
        if board_time is None:
            return
        if _was_fetched_slowly(board_time, board):
            plan.notes += (Code.SLOW_FETCH_FROM_RAM(core=board.core.value),)
        elif board_time.place == "RAM" and board.timing and board.timing.wait_states:
            plan.notes += (
                "the cycles were measured from RAM, so they lack the wait states of flash; "
                "--flash measures from flash",
            )
        if board.clock_hz and board_time.clock_hz != board.clock_hz:
            actual = board_time.clock_hz / 1e6
            profile_mhz = board.clock_hz / 1e6
            plan.notes += (Code.OTHER_CLOCK(actual_mhz=actual, profile_mhz=profile_mhz),)


def _was_fetched_slowly(board_time: BoardTime, board: DeviceProfile | None) -> bool:
    # A core such as an M3 or M4 fetches code from RAM over its system bus, which is slower.
    return board_time.place == "RAM" and board is not None and record_of(board.core).system_bus


def _is_doubtful_gain(rival: BoardTime, leader: BoardTime | None, plan: Plan) -> bool:
    """Return whether `rival` beats `leader` by so little that running from RAM may explain it.

    `leader` is the measured time of the candidate that was best by estimate.
    """
    if leader is None or not _was_fetched_slowly(rival, _board_of_plan(plan)):
        return False
    return rival.cycles < leader.cycles < rival.cycles * _MIN_GAIN_FROM_RAM


def _ranking_rules(plan: Plan) -> tuple[Objective, Race]:
    return plan.order.objective, plan.order.race


def _board_of_plan(plan: Plan) -> DeviceProfile | None:
    return next((row.board for row in plan.table if row.board), None)


def _shortlist_modules(plan: Plan) -> list[str]:
    """Return the digests of the modules to time on a real board, the best first.

    There are none if the best has been timed, and only one if speed is not an objective.
    """
    reports = plan.reports()
    contenders = rank(reports, *_ranking_rules(plan)).contenders or _too_slow_by_estimate(plan)
    best = [reports[index] for index in contenders]
    if not best or best[0].on_board is not None or best[0].module_digest is None:
        return []
    modules = list(dict.fromkeys(report.module_digest for report in best if report.module_digest))
    speed_matters = Objective.LATENCY in plan.order.race.of(plan.order.objective)
    return modules[: MAX_TIMED_MODULES if speed_matters else 1]


def _too_slow_by_estimate(plan: Plan) -> Sequence[int]:
    """Return the indices of the fastest candidates when time limits are ignored.

    A real board may show that they are fast enough. There are none once any has been timed on one.
    """
    reports = plan.reports()
    race = plan.order.race
    if any(report.on_board for report in reports):
        return ()
    without_real_time = [report.model_copy(update={"real_time": None}) for report in reports]
    limits = race.limits.model_copy(update={"seconds": None})
    return rank(without_real_time, Objective.LATENCY, Race(limits=limits)).contenders
