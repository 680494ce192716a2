"""Schedules the steps of a ``--max-loss`` job that follow its uncompressed builds.

Only the candidate that would win is run on the user's samples. If none meets the limits, the model
is compressed, and the compressed variants are built one after the other, the most accurate first.
The loss is measured only for the first that fits. Trying several on the same samples would select
by those samples, and make the loss of the best look smaller than it is. There are two exceptions,
which the result names: a generated student that loses too much is followed by larger students and
the pruned variants, and a job that asks for the fastest module goes on to slower variants.

A *form* is one compressed variant of the model. It is either pruned, or a *student*: a smaller
model that is trained to imitate the original. A *round* is one task of compressing, which returns
several forms.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial

from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.jobs import compressed_action_digest
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import (
    CompressedForm,
    Compressing,
    Measuring,
    TaskEnd,
    TaskStatus,
)
from tinymlaas.contract.module.compressed_modules import Compression, VariantFigures
from tinymlaas.contract.module.compression import Form, Student
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.scheduler.phases.base import AwaitedTask
from tinymlaas.scheduler.phases.builds import BudgetedPhase, candidate_report_of
from tinymlaas.scheduler.phases.compression_goals import next_goal, orders_for_variant
from tinymlaas.scheduler.rules.fallback_candidates import activate_fallbacks, hold_back_fallbacks
from tinymlaas.scheduler.rules.nearest_miss import find_nearest_miss
from tinymlaas.scheduler.rules.order_builds import make_build_work_items
from tinymlaas.scheduler.rules.plan import COMPRESS, CandidateRow, OnTaskEnd, Plan
from tinymlaas.scheduler.rules.race_rules import rank
from tinymlaas.scheduler.rules.real_time import hops_per_second
from tinymlaas.scheduler.work_items import (
    WorkItem,
    candidate_of,
    generic_file,
    make_compress_task,
    make_judge_task,
)

_MAX_JUDGED_FOR_FASTEST = 3  # forms whose loss is measured for a job that wants the fastest module
_OUTCLASSED_FACTOR = 3  # see `_postpone_outclassed_forms`
_CALIBRATED = (
    "the int8 model was calibrated with the samples that measure its loss, so the loss may be "
    "underestimated: give other samples as --data"
)


def failure_reasons(end: TaskEnd) -> tuple[str, ...]:
    """Return why a ``--max-loss`` task failed."""
    return end.reasons or (f"a worker of pool {end.pool} returned no result",)


@dataclass(eq=False)
class Compress(BudgetedPhase):
    """The ``--max-loss`` phase, which measures the winner's loss of accuracy.

    If no candidate meets the limits, it compresses the model and builds the compressed variants
    (forms) until one wins.
    """

    rounds: int = 0  # of compressing that were requested
    round_ended: bool = False
    forms: list[CompressedForm] = field(default_factory=list)  # still to be built
    outclassed: list[CompressedForm] = field(default_factory=list)  # built only if students fail
    last: CompressedForm | None = None  # the form that was built last
    variants: tuple[VariantFigures, ...] = ()  # all that the latest round has made
    made_by: dict[str, Model] = field(default_factory=dict)  # the task, by the compressed model

    def start(self) -> None:
        """Request the next loss measurement, compression or build, unless tasks are pending."""
        while not self.plan.awaited_tasks and (tasks := self._take_step()) is not None:
            self.wait_for_all(tasks)

    def end_early(self) -> None:
        """Build nothing more, but still measure the winner's loss."""
        if not self.plan.rows_by_judge:
            super().end_early()
            self.start()

    def _take_step(self) -> list[AwaitedTask] | None:
        """Return the next tasks: measure the winner's loss, build a variant, or compress again.

        An empty list means that the caller should ask again. None means that the phase is over.
        """
        plan = self.plan
        order = plan.order
        # `rows` and `reports` are in the same order, so `winner_index` applies to both.
        rows = [row for row in plan.table if row.report is not None]
        reports = plan.reports()
        winner_index = rank(reports, order.objective, order.race).chosen
        if winner_index is not None and not reports[winner_index].loss:
            return self._measure_loss(rows[winner_index])
        won = winner_index is not None and (
            reports[winner_index].compression or not order.always_compresses
        )
        if won or not self._may_try_more_forms():
            return None
        is_out_of_time = self.is_budget_spent
        if is_out_of_time and (self.forms or not self.round_ended):
            self.round_ended = True
            self.forms = []
            reason = f"not finished within the budget of {order.budget or 0.0:g} s"
            plan.table.append(_compression_failure_row(CandidateStatus.SKIPPED, (reason,)))
            return None
        if self.forms:
            self.last = self.forms.pop(0)
            self._record_variants(self.last.form)  # it may come from an earlier round
            return self._build_form(self.last)
        is_phase_over = is_out_of_time or (winner_index is not None and self.rounds > 0)
        return None if is_phase_over else self._continue_without_forms()

    def _continue_without_forms(self) -> list[AwaitedTask] | None:
        """Return the next tasks when no compressed variant is left to build; None to stop.

        The first choice is another round of compression. The second is to build the postponed
        variants. The last is to measure the loss of the candidate that came nearest to the limits.
        """
        order = self.plan.order
        pools = self.shared.pools
        if (goal := next_goal(self.plan, self.board, pools, self.rounds, self.last)) is not None:
            self.rounds += 1
            self.round_ended = False
            compressing = Compressing(
                target=self.board.capability_class(),
                goal=goal,
                student=order.student and generic_file(order.student, "student"),
                # A count of instructions includes no waits for memory.
                timing=self.board.timing if order.race.limits.instructions is None else None,
            )
            item = pools.work_item(make_compress_task(order, compressing))
            return [self._await(item, self._on_compressed)]
        if self.outclassed:  # no student has met the limits
            self.forms = self.outclassed
            self.outclassed = []
            return []
        nearest_miss = find_nearest_miss(self.plan)
        if (
            nearest_miss is None
            or nearest_miss.report is None
            or nearest_miss.compression is None
            or nearest_miss.report.loss
        ):
            return None
        return self._measure_loss(nearest_miss) if nearest_miss.report.checked else None

    def _measure_loss(self, row: CandidateRow) -> list[AwaitedTask]:
        """Return the task that measures a candidate's loss; reject one that cannot be run."""
        order = self.plan.order
        original = self.plan.model.original_outputs
        assert original and row.build and row.report  # noqa: S101, PT018 - for the type checker
        task = make_judge_task(order, candidate_of(row.build), row.report)
        if task is None or task.comparing is None:
            reasons = (*row.report.reasons, "it cannot be run here, so its loss cannot be measured")
            rejected = {"status": CandidateStatus.REJECTED, "reasons": reasons}
            row.report = row.report.model_copy(update=rejected)
            return []
        measuring = Measuring(checking=original.checking, most=order.race.limits.loss or 0.0)
        comparing = task.comparing.model_copy(update={"only": True})
        task = task.model_copy(update={"comparing": comparing, "measuring": measuring})
        item = self.shared.pools.work_item(task, row.build.pool)
        self.plan.rows_by_judge = {item.digest: [row]}
        return [self._await(item, lambda _, end: _apply_measured_loss(self.plan, end))]

    def _build_form(self, form: CompressedForm) -> list[AwaitedTask]:
        """Add the candidates for one compressed model to the job's table; return their builds."""
        plan = self.plan
        pools = self.shared.pools
        board = self.board
        inspection = form.inspection.with_features(plan.order.features, board.capability_class())
        form = form.model_copy(update={"inspection": inspection})
        rows = []
        for order in orders_for_variant(plan.order, form, board, pools):
            try:
                steps = make_build_work_items(
                    order, inspection, pools.all_compilers(), board, pools.service_version
                )
            except Rejection as error:
                plan.table.append(_compression_failure_row(CandidateStatus.REJECTED, error.reasons))
                return []
            rows += [self._make_candidate_row(form, step) for step in steps]
        new_builds = []
        for row in hold_back_fallbacks(rows):
            if row.item is None or row.item.digest not in plan.rows_by_build:
                plan.table.append(row)
            if row.item is not None and plan.rows_by_build.setdefault(row.item.digest, row) is row:
                new_builds.append(self._await(row.item, self._on_built))
        return new_builds

    def _await(self, item: WorkItem, apply_result: OnTaskEnd) -> AwaitedTask:
        return item, partial(self._on_task_end, apply_result)

    def _on_task_end(self, apply_result: OnTaskEnd, item: WorkItem, end: TaskEnd) -> None:
        self.record_task_end(end)
        if end.refused and not end.unsupported:  # the samples are unusable
            self.end_job(JobState.REJECTED, end.reasons)
        else:
            apply_result(item, end)
            self.start()

    def _on_built(self, item: WorkItem, end: TaskEnd) -> None:
        row = self.plan.rows_by_build[end.action]
        row.record(candidate_report_of(item, end))
        rows = activate_fallbacks(self.plan, row)
        self.wait_for_all(
            [self._await(fallback.item, self._on_built) for fallback in rows if fallback.item]
        )

    def _on_compressed(self, item: WorkItem, end: TaskEnd) -> None:
        """Queue the forms that a round has made, or add a row that says why it has failed."""
        plan = self.plan
        self.round_ended = True
        self.last = None
        if end.compression is None:
            is_our_fault = end.status is not TaskStatus.DONE or not end.refused
            status = CandidateStatus.FAILED if is_our_fault else CandidateStatus.REJECTED
            plan.table.append(_compression_failure_row(status, failure_reasons(end)))
            return
        self.forms = [*end.compression.forms]
        self.made_by |= {
            compressed.inspection.source_digest: item.work for compressed in self.forms
        }
        new_forms = (end.compression.plain, *(compressed.form for compressed in self.forms))
        self._postpone_outclassed_forms(plan.order.race.limits.loss or 0.0)
        self.variants = ()
        self._record_variants(*(form for form in new_forms if form is not None))
        plan.notes = tuple(dict.fromkeys((*plan.notes, *end.compression.notes)))

    def _make_candidate_row(
        self, form: CompressedForm, step: WorkItem | CandidateReport
    ) -> CandidateRow:
        """Return the table's row for a build of `form`, or for its rejection."""
        compression = Compression(
            name=form.form.name,
            model_digest=form.inspection.source_digest,
            layers=form.form.layers,
            student=form.form.student,
            variants=self.variants,
            feature_share=form.form.feature_share,
        )
        row = CandidateRow(form.inspection.summary, board=self.board, compression=compression)
        row.compressed_by = self.made_by[compression.model_digest]
        if isinstance(step, CandidateReport):
            row.record(step)
        else:
            # The build gets a digest of its own, which also covers the original model.
            job = candidate_of(step)
            original = self.plan.order.model.digest
            action = compressed_action_digest(job.action_digest, original)
            origin = {"action_digest": action, "compressed_from": original}
            work = step.work.model_copy(update={"job": job.model_copy(update=origin)})
            row.item = replace(step, digest=action, work=work)
            row.hops_per_second = hops_per_second(self.plan.order, form.inspection.summary)
        return row

    def _record_variants(self, *forms: Form) -> None:
        """Add `forms` to the variants that reports show; each replaces one of the same name."""
        figures = (*self.variants, *map(VariantFigures.of, forms))
        self.variants = tuple({variant.name: variant for variant in figures}.values())

    def _postpone_outclassed_forms(self, max_loss: float) -> None:
        """Postpone pruned variants that are expected to lose far too much accuracy.

        Their loss is compared with both `max_loss` and that of the best distilled student. If all
        students turned out too large, such a variant would fit and end the job. Another round with
        smaller students could still meet the limit.
        """
        student_losses = (
            e.form.expected_loss for e in self.forms if e.form.student and e.form.fits
        )
        max_expected_loss = _OUTCLASSED_FACTOR * max(
            max_loss, min(student_losses, default=float("inf"))
        )
        promising_forms = [
            compressed
            for compressed in self.forms
            if compressed.form.student or compressed.form.expected_loss <= max_expected_loss
        ]
        self.outclassed += [
            compressed for compressed in self.forms if compressed not in promising_forms
        ]
        self.forms = promising_forms

    def _may_try_more_forms(self) -> bool:
        """Filter the compressed models left in `forms`, and return whether to go on building.

        Nothing is removed until one has failed the loss limit. After that, only those that may lose
        less accuracy stay, such as a larger distilled model.
        """
        plan = self.plan
        measured = {
            e.compression.name: e.compression for e in plan.reports() if e.compression and e.loss
        }
        if not measured:
            return True
        # A measured variant that met the limits would have won, and ended this phase.
        failed = [variant for variant in self.variants if variant.name in measured]
        slowest = max((variant.cycles for variant in failed), default=0)
        # Expected losses are too rough to show that a larger student is no better.
        larger_students = [
            e for e in self.forms if _is_generated(e.form.student) and e.form.cycles > slowest
        ]
        if not plan.order.wants_fastest and all(
            _is_generated(e.student) for e in measured.values()
        ):
            # Pruning gets the chance that it would have had without students.
            pruned = [compressed for compressed in self.forms if not compressed.form.student]
            self.forms = larger_students + pruned + self.outclassed
            self.outclassed = []
            return True
        lowest_failed_loss = min((variant.expected_loss for variant in failed), default=0.0)
        has_tries = len(measured) < _MAX_JUDGED_FOR_FASTEST
        more_accurate_forms = [
            e for e in self.forms if has_tries and e.form.expected_loss < lowest_failed_loss
        ]
        promising_forms = [
            compressed
            for compressed in self.forms
            if compressed in larger_students or compressed in more_accurate_forms
        ]
        self.forms = sorted(promising_forms, key=lambda compressed: compressed.form.cycles)
        return plan.order.wants_fastest and bool(self.forms)


def _is_generated(student: Student | None) -> bool:
    return student is not None and student.generated


def _compression_failure_row(status: CandidateStatus, reasons: tuple[str, ...]) -> CandidateRow:
    report = CandidateReport(compiler=COMPRESS, kernels="", status=status, reasons=reasons)
    return CandidateRow(report=report)


def _evaluates_on_calibration_data(order: CompileOrder) -> bool:
    """Return whether the loss is measured on the same samples that calibrated the model."""
    calibration_digest = order.calibration.samples.digest if order.calibration else None
    return order.data is None or order.data.digest == calibration_digest


def _apply_measured_loss(plan: Plan, end: TaskEnd) -> None:
    """Add the measured loss to a candidate's report; a crash or a wrong output fails it.

    If the candidate then misses a limit, others that compute the same bits get its loss too.
    """
    (row,) = plan.rows_by_judge.pop(end.action)
    report = row.report
    measured = end.loss
    assert report is not None  # noqa: S101 - for the type checker
    if measured is None or end.check is None:
        failed = {"status": CandidateStatus.FAILED, "reasons": failure_reasons(end)}
        row.report = report.model_copy(update=failed)
        return
    facts: dict[str, object] = {"loss": measured.loss, "accuracy": measured.loss.accuracy}
    if row.compression is not None:
        facts["quantisation_error"] = measured.max_error
    report = row.add_samples(report, end.check)
    row.report = report.model_copy(update=facts | {"compression": row.compression})
    row.remarks = measured.remarks
    order = plan.order
    if row.quantisation is not None and _evaluates_on_calibration_data(order):
        row.remarks += (_CALIBRATED,)
    if rank([row.report], order.objective, order.race).chosen is None and report.bit_exact:
        for other in plan.table:  # modules that compute the same bits lose as much
            if other is not row and other.summary is row.summary and other.report:
                same = other.report.bit_exact and other.report.checked
                other.report = other.report.model_copy(update=facts if same else {})
