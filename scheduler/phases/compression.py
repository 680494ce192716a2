"""Schedules the steps of a ``--max-loss`` job that follow its uncompressed builds.

Only the candidate that would win is run on the user's samples. If none meets the limits, the model
is compressed, and the compressed variants are built one after the other, the most accurate first.
The loss is measured only for the first that fits. Trying several on the same samples would select
by those samples, and make the loss of the best look smaller than it is. There are two exceptions,
which the result names: a generated student that loses too much is followed by larger students and
the pruned variants, and a job that asks for the fastest module goes on to slower variants.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.contract.codes import Message
from tinymlaas.contract.compiler_names import PACKED, RACES
from tinymlaas.contract.device import CapabilityClass, DeviceProfile, MemoryKind, Timing
from tinymlaas.contract.errors import ReasonCode, Rejection
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.jobs import compressed_action_digest
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.job.pool_messages import (
    CompressedForm,
    Compressing,
    CompressionOutcome,
    JudgeTask,
    Measuring,
    QuantiseTask,
    TaskEnd,
    TaskStatus,
)
from tinymlaas.contract.job.task_kinds import CompressTask, RunOriginalTask
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.compressed_modules import Compression, VariantFigures
from tinymlaas.contract.module.compression import Form, Goal, Student
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.dispatch.pools import Action, KnownPools
from tinymlaas.scheduler.jobs.job import (
    COMPRESS,
    CandidateRow,
    FarmJob,
    LossProgress,
    Phase,
    Plan,
    plan_of,
)
from tinymlaas.scheduler.phases.job_end import candidate_report_of
from tinymlaas.scheduler.phases.state import SharedState
from tinymlaas.scheduler.race.fallback_candidates import activate_fallbacks, hold_back_fallbacks
from tinymlaas.scheduler.race.nearest_miss import fails_only_on_limits, find_nearest_miss
from tinymlaas.scheduler.rules.candidates import make_build_work_items
from tinymlaas.scheduler.rules.race_rules import rank
from tinymlaas.scheduler.rules.real_time import hops_per_second
from tinymlaas.scheduler.work_items import (
    WorkItem,
    candidate_of,
    generic_file,
    make_judge_task,
    make_quantise_task,
)

_WEIGHT_SLACK = 1.25  # as for the board's own flash
_ROUNDS = 2  # of compressing: another one follows if the estimates were too low
_ROUNDS_FOR_OWN_MEMORY = 3  # it comes in whole blocks, so a correction may fall short
_MAX_JUDGED_FOR_FASTEST = 3
_OUTCLASSED = 3  # times the loss
_NOMINAL_INSTRUCTIONS = 1_000_000  # stand for the plain module's time where only ratios matter
_CALIBRATED = "int8 was calibrated with the samples that measure its loss: give others as --data"


def make_compress_task(order: CompileOrder, asked: Compressing | None = None) -> CompressTask:
    """Return the task that compresses the model, or without `asked` only runs the original."""
    data = order.data and generic_file(order.data, "data")
    inputs = dict(make_quantise_task(order))
    inputs["compressing"] = (asked or Compressing()).model_copy(update={"data": data})
    return RunOriginalTask(**inputs) if asked is None else CompressTask(**inputs)


def failure_reasons(end: TaskEnd) -> tuple[str, ...]:
    """Return why a ``--max-loss`` task has no result; if it gave no reason, its worker is
    too old.
    """
    return end.reasons or (f"the workers of pool {end.pool} are too old for --max-loss",)


def reject_oversized(plan: Plan) -> None:
    """Reject, without building, uncompressed candidates whose weights exceed the flash limit.

    A compiler that can drop weights still tries the smallest variant of the model. One that keeps
    its weights in an accelerator tries all variants.
    """
    limit = plan.order.race.limits.flash_bytes
    given = [row.summary for row in plan.table if row.summary and row.quantisation is None]
    if given and given[0].dtype is not DType.FLOAT32:  # so a skipped quantisation needs no row
        plan.table = [row for row in plan.table if row.report is None or row.summary is not None]
    sizes = [row.summary.weight_bytes for row in plan.table if row.summary]
    for row in plan.table if limit is not None else ():
        if row.need is None or row.summary is None or limit is None:
            continue
        job, size = candidate_of(row.need), row.summary.weight_bytes
        can = row.need.abilities
        may_fit = can.own_memory or (can.drops_weights and size == min(sizes))
        if size > _WEIGHT_SLACK * limit and not may_fit:
            row.spare = row.limited = None
            reason = f"its weights alone take {size:,} B, and {limit:,} B are allowed"
            row.record(
                CandidateReport(
                    compiler=job.compiler,
                    kernels=job.task.kernels,
                    options=job.task.options,
                    status=CandidateStatus.REJECTED,
                    reasons=(Message(reason, ReasonCode.TOO_LARGE.value),),
                    reason_code=ReasonCode.TOO_LARGE,
                    action_digest=job.action_digest,
                )
            )


class CompressionSteps:
    """Schedules the tasks of ``--max-loss``: measure the loss, compress, build each variant."""

    def __init__(self, shared: SharedState) -> None:
        """Share the scheduler's state."""
        self._shared = shared

    def start_next_step(self, job: FarmJob) -> bool:
        """Start the next ``--max-loss`` step after the builds; return whether the job must wait.

        When the budget is spent, nothing more is built, but the winner's loss is still measured.
        """
        plan, shared = plan_of(job), self._shared
        state = _progress(plan)
        state.raced = True
        unwanted = plan.wants - {*(plan.judging or ())}  # of a race that has ended early
        shared.actions.detach(job, sorted(unwanted))
        plan.wants -= unwanted
        if plan.wants:
            return True
        late = job.until is not None and shared.clock.seconds() >= job.until
        while (needs := self._advance_step(plan, late=late)) is not None:
            if needs:
                shared.wait_for_tasks(job, Phase.BUILDING, needs)
                return True
        return False

    def _advance_step(self, plan: Plan, *, late: bool) -> list[WorkItem] | None:
        """Advance a ``--max-loss`` job by one step. Return its new tasks, or None if it is done."""
        state, order = _progress(plan), plan.order
        rows = [row for row in plan.table if row.report is not None]
        reports = plan.reports()
        chosen = rank(reports, order.objective, order.race).chosen
        if chosen is not None and not reports[chosen].loss:
            return self._request_measurement(plan, rows[chosen])
        won = chosen is not None and (reports[chosen].compression or not order.always_compresses)
        if won or not _may_try_more_forms(plan):
            return None
        if late and (state.forms or not state.compressed):
            state.compressed, state.forms = True, []
            why = f"not finished within the budget of {order.budget or 0.0:g} s"
            plan.table.append(_compression_failure_row(CandidateStatus.SKIPPED, (why,)))
            return None
        if state.forms:
            state.last = state.forms.pop(0)
            _record_variants(state, state.last.form)  # it may come from an earlier round
            return self._add_variant_candidates(plan, state.last)
        ends = late or (chosen is not None and state.asked > 0)
        return None if ends else self._continue_without_forms(plan)

    def _continue_without_forms(self, plan: Plan) -> list[WorkItem] | None:
        """Compress, or turn to the outclassed forms, or else measure the nearest miss."""
        state, order, pools = _progress(plan), plan.order, self._shared.pools
        if (goal := _next_goal(plan, pools)) is not None:
            state.asked, state.compressed = state.asked + 1, False
            student = order.student and generic_file(order.student, "student")
            target, timing = _target_class(plan), _timing_for_estimates(plan)
            asked = Compressing(target=target, goal=goal, student=student, timing=timing)
            return [pools.work_item(make_compress_task(order, asked))]
        if state.outclassed:  # no student has met the limits
            state.forms, state.outclassed = state.outclassed, []
            return []
        return self._measure_nearest_miss_loss(plan)

    def _measure_nearest_miss_loss(self, plan: Plan) -> list[WorkItem] | None:
        """If no compressed variant fits, return the task that measures the closest one's loss."""
        near = find_nearest_miss(plan)
        if near is None or near.report is None or near.compression is None or near.report.loss:
            return None
        return self._request_measurement(plan, near) if near.report.checked else None

    def _request_measurement(self, plan: Plan, row: CandidateRow) -> list[WorkItem]:
        """Return the task that measures a candidate's loss; reject the candidate if it
        cannot run.
        """
        order, checking, built, report = plan.order, _progress(plan).checking, row.build, row.report
        assert checking and built and report and order.calibration  # noqa: S101, PT018 - for the type checker
        task = make_judge_task(order, candidate_of(built), report)
        if task is None or task.comparing is None:
            why = (*report.reasons, "it cannot be run here, so its loss cannot be measured")
            row.report = report.model_copy(
                update={"status": CandidateStatus.REJECTED, "reasons": why}
            )
            return []
        measuring = Measuring(checking=checking.checking, most=order.race.limits.loss or 0.0)
        comparing = task.comparing.model_copy(update={"only": True})
        task = task.model_copy(update={"comparing": comparing, "measuring": measuring})
        need = self._shared.pools.work_item(task, built.pool)
        plan.judging = {need.action: [row]}
        return [need]

    def _add_variant_candidates(self, plan: Plan, form: CompressedForm) -> list[WorkItem]:
        """Add the candidates for one compressed model to the job's table; return their builds."""
        pools, device = self._shared.pools, _progress(plan).device
        assert device is not None  # noqa: S101 - for the type checker: the job has raced
        rows = []
        inspection = form.inspection.with_features(plan.order.features, device.capability_class())
        form = form.model_copy(update={"inspection": inspection})
        for order in _orders_for_variant(plan.order, form, device, pools):
            asked = (order, inspection, pools.all_compilers(), device)
            try:
                steps = make_build_work_items(*asked, pools.service_version)
            except Rejection as error:
                plan.table.append(_compression_failure_row(CandidateStatus.REJECTED, error.reasons))
                return []
            rows += [_make_candidate_row(plan, form, device, step) for step in steps]
        fresh = []
        for row in hold_back_fallbacks(rows):
            if row.need is None or row.need.action not in plan.places:
                plan.table.append(row)
            if row.need is not None and plan.places.setdefault(row.need.action, row) is row:
                fresh.append(row.need)
        return fresh

    def on_task_end(self, job: FarmJob, action: Action, end: TaskEnd) -> bool:
        """Process the end of a ``--max-loss`` task, and return whether the job has no task left."""
        plan, work = plan_of(job), action.need.work
        if end.refused and not end.unsupported:  # the samples are unusable
            self._shared.ending.end_with_state(job, JobState.REJECTED, end.reasons)
            return False
        if isinstance(work, JudgeTask):
            _apply_measured_loss(plan, end)
        elif not isinstance(work, QuantiseTask):
            row = plan.places[end.action]
            row.record(candidate_report_of(action, end))
            if needs := [each.need for each in activate_fallbacks(plan, row) if each.need]:
                self._shared.wait_for_tasks(job, Phase.BUILDING, needs)
        elif end.compression is not None and _was_understood(plan.order, end.compression):
            state = _progress(plan)
            state.compressed, state.forms, state.last = True, [*end.compression.forms], None
            state.made_by |= {each.inspection.source_digest: work for each in state.forms}
            made = (end.compression.plain, *(each.form for each in state.forms))
            _postpone_outclassed_forms(state, plan.order.race.limits.loss or 0.0)
            state.variants = ()
            _record_variants(state, *(each for each in made if each is not None))
            plan.notes = tuple(dict.fromkeys((*plan.notes, *end.compression.notes)))
        else:
            _progress(plan).compressed, _progress(plan).last = True, None
            broke = end.status is not TaskStatus.DONE or not end.refused
            status = CandidateStatus.FAILED if broke else CandidateStatus.REJECTED
            plan.table.append(_compression_failure_row(status, failure_reasons(end)))
        return not plan.wants


def _progress(plan: Plan) -> LossProgress:
    assert plan.loss_limit is not None  # noqa: S101 - for the type checker: the caller has asked
    return plan.loss_limit


def _has_front_end_or_state(order: CompileOrder) -> bool:
    """Return whether the module does more than run the network: features, a window or state."""
    return order.features is not None or order.streaming is not None


def _record_variants(state: LossProgress, *forms: Form) -> None:
    """Add `forms` to the variants that reports show; each replaces one of the same name."""
    figures = (*state.variants, *map(VariantFigures.of, forms))
    state.variants = tuple({each.name: each for each in figures}.values())


def _postpone_outclassed_forms(state: LossProgress, max_loss: float) -> None:
    """Set aside pruned forms that are expected to lose far more than the limit and than a student.

    If all students are larger than estimated, such a form would fit and end the job, where smaller
    students from another round would meet it.
    """
    taught = (e.form.expected_loss for e in state.forms if e.form.student and e.form.fits)
    most = _OUTCLASSED * max(max_loss, min(taught, default=float("inf")))
    kept = [each for each in state.forms if each.form.student or each.form.expected_loss <= most]
    state.outclassed += [each for each in state.forms if each not in kept]
    state.forms = kept


def _may_try_more_forms(plan: Plan) -> bool:
    """Return whether the job goes on; drop the forms that may not follow one that has failed."""
    state = _progress(plan)
    judged = {e.compression.name: e.compression for e in plan.reports() if e.compression and e.loss}
    if not judged:
        return True
    failed = [each for each in state.variants if each.name in judged]
    slowest = max((each.cycles for each in failed), default=0)
    # Expected losses are too rough to show that a larger student is no better.
    larger = [e for e in state.forms if _is_generated(e.form.student) and e.form.cycles > slowest]
    if not plan.order.wants_fastest and all(_is_generated(e.student) for e in judged.values()):
        # Pruning gets the chance that it would have had without students.
        pruned = [each for each in state.forms if not each.form.student]
        state.forms, state.outclassed = larger + pruned + state.outclassed, []
        return True
    least = min((each.expected_loss for each in failed), default=0.0)
    has_tries = len(judged) < _MAX_JUDGED_FOR_FASTEST
    better = [e for e in state.forms if has_tries and e.form.expected_loss < least]
    kept = [each for each in state.forms if each in larger or each in better]
    state.forms = sorted(kept, key=lambda each: each.form.cycles)
    return plan.order.wants_fastest and bool(state.forms)


def _is_generated(student: Student | None) -> bool:
    return student is not None and student.generated


def _was_understood(order: CompileOrder, outcome: CompressionOutcome) -> bool:
    """Return whether the worker knew all that the order asks for; older ones ignore the rest."""
    taught = order.student is None or all(each.form.student for each in outcome.forms)
    return taught and (outcome.played or not _has_front_end_or_state(order))


def _compression_failure_row(status: CandidateStatus, reasons: tuple[str, ...]) -> CandidateRow:
    report = CandidateReport(compiler=COMPRESS, kernels="", status=status, reasons=reasons)
    return CandidateRow(report=report)


def _target_class(plan: Plan) -> CapabilityClass:
    device = _progress(plan).device
    assert device is not None  # noqa: S101 - for the type checker: the job has raced
    return device.capability_class()


def _timing_for_estimates(plan: Plan) -> Timing | None:
    """Return the board's timing, unless the limit is on instructions, which include no waits."""
    device = _progress(plan).device
    return device.timing if device and plan.order.race.limits.instructions is None else None


def _next_goal(plan: Plan, pools: KnownPools) -> Goal | None:
    """Return the size limits to compress for; a later round tightens them if estimates were low."""
    state, limits, reports = _progress(plan), plan.order.race.limits, plan.reports()
    if not state.asked:
        needed = any(fails_only_on_limits(each, limits) for each in reports)
        return _goal(plan, pools) if needed or plan.order.always_compresses else None
    goal = _goal(plan, pools)
    rounds = _ROUNDS if goal.own_memory is None else _ROUNDS_FOR_OWN_MEMORY
    if state.asked >= rounds or state.last is None or not state.last.form.fits:
        return None
    digest = state.last.inspection.source_digest
    built = [r for r in reports if r.compression and r.compression.model_digest == digest]
    lower = {
        name: int(getattr(state.last.form, name) / excess)
        for name, excess in _usage_to_limit_ratios(plan, built).items()
        if excess > 1
    }
    return goal.model_copy(update=lower) if lower else None


def _usage_to_limit_ratios(plan: Plan, built: list[CandidateReport]) -> dict[str, float]:
    """Return, for flash, RAM and instructions, the best built module's use divided by its limit."""
    limits, target, found = plan.order.race.limits, _target_class(plan), dict[str, float]()
    for name, room in (
        ("flash_bytes", target.capacity(MemoryKind.FLASH)),
        ("ram_bytes", target.capacity(MemoryKind.RAM)),
        ("instructions", None),
    ):
        limit = min((n for n in (getattr(limits, name), room) if n is not None), default=None)
        least = min((n for r in built if (n := getattr(r, name)) is not None), default=None)
        if limit is not None and least is not None:
            found[name] = least / max(limit, 1)
    if memories := [r.own_memory for r in built if r.own_memory]:
        found["flash_bytes"] = min(m.needed_bytes / max(m.available_bytes, 1) for m in memories)
    if (load := _min_real_time_load(built, limits.seconds)) is not None:
        found["instructions"] = max(load, found.get("instructions", 0.0))
    return found


def _min_real_time_load(reports: list[CandidateReport], seconds: float | None) -> float | None:
    """Return the lowest ratio of inference time to available time among `reports`.

    The available time is the limit `seconds`, or the time between two inputs of a stream if that is
    shorter. The result is None if no report has such a ratio.
    """

    def load(report: CandidateReport) -> float:
        of_limit = (report.worst_milliseconds or 0.0) / (1e3 * seconds) if seconds else 0.0
        return max(of_limit, (report.real_time and report.real_time.load) or 0.0)

    return min(filter(None, map(load, reports)), default=None)


def _goal(plan: Plan, pools: KnownPools) -> Goal:
    """Return the compression goal: the job's limits, calibrated by its uncompressed int8 builds."""
    order, limits, sized = plan.order, plan.order.race.limits, _sizing_compiler(pools)
    options = {n: value for n, value in order.options.items() if sized and n in sized.options}
    plain = [
        row.report
        for row in plan.table
        if row.report and row.summary and row.summary.quantised and row.compression is None
    ]
    memories = (r.own_memory for r in plain if r.own_memory)
    own = min(memories, key=lambda memory: memory.needed_bytes, default=None)
    if own is not None or not (order.compiler in RACES or _is_named_compiler(order, sized)):
        options |= dict.fromkeys(PACKED, "none")
    instructions, measured = limits.instructions, None
    if instructions is not None and sized is not None:
        counted = (r.instructions for r in plain if r.compiler == sized.name)
        measured = next(filter(None, counted), None)
    if (load := _min_real_time_load(plain, limits.seconds)) is not None and (
        measured or instructions is None
    ):
        # To keep up, the module may take 1 / load times as long as the plain one.
        measured = measured or _NOMINAL_INSTRUCTIONS
        in_time = int(measured / load)
        instructions = in_time if instructions is None else min(instructions, in_time)
    return Goal(
        flash_bytes=limits.flash_bytes if own is None else own.available_bytes,
        ram_bytes=limits.ram_bytes if own is None else None,
        instructions=instructions,
        max_loss=limits.loss,
        objective=order.objective.value,
        options=options,
        plain_instructions=measured,
        own_memory=own,
        fastest=order.wants_fastest,
    )


def _sizing_compiler(pools: KnownPools) -> CompilerDescription | None:
    """Return the compiler for which the sizes of compressed models are predicted."""
    return next((each for each in pools.all_compilers() if each.can.sizes_compression), None)


def _is_named_compiler(order: CompileOrder, compiler: CompilerDescription | None) -> bool:
    return compiler is not None and order.compiler.partition("/")[0] == compiler.name


def _orders_for_variant(
    order: CompileOrder, form: CompressedForm, device: DeviceProfile, pools: KnownPools
) -> list[CompileOrder]:
    """Return the compile orders for one compressed model, with and without packed weights.

    They use the options for which its size was predicted. If the user or the board calls for
    another compiler, that compiler's candidates compete as usual.
    """
    order = order.model_copy(update={"shapes": {}, "signature": None})
    ours = _sizing_compiler(pools)
    wanted = _is_named_compiler(order, ours) or (order.compiler in RACES and not device.accelerator)
    if ours is None or not wanted or not ours.can.packed_weights:
        return [order]
    rooms = order.race.limits.flash_bytes, device.capability_class().capacity(MemoryKind.FLASH)
    room = min((each for each in rooms if each is not None), default=None)
    sized = form.form.options
    variants = [sized]
    if not PACKED.items() <= sized.items():
        if form.inspection.packable and room is not None:
            variants.append(sized | PACKED)
    elif room is None or form.inspection.summary.weight_bytes < room:
        variants.append(sized | dict.fromkeys(PACKED, "none"))
    fixed = {name: value for name, value in order.options.items() if name in ours.options}
    kernels = next((each for each in ours.kernels if each not in ours.can.spare_kernels), None)
    compiler = ours.name if kernels is None else f"{ours.name}/{kernels}"
    return [
        order.model_copy(update={"compiler": compiler, "options": each | fixed})
        for each in variants
    ]


def _make_candidate_row(
    plan: Plan, form: CompressedForm, device: DeviceProfile, step: WorkItem | CandidateReport
) -> CandidateRow:
    made = Compression(
        name=form.form.name,
        model_digest=form.inspection.source_digest,
        layers=form.form.layers,
        student=form.form.student,
        variants=_progress(plan).variants,
        feature_share=form.form.feature_share,
    )
    row = CandidateRow(form.inspection.summary, board=device, compression=made)
    if isinstance(step, CandidateReport):
        row.record(step)
    else:
        job = candidate_of(step)
        original = plan.order.model.digest
        action = compressed_action_digest(job.action_digest, original)
        origin = {"action_digest": action, "compressed_from": original}
        work = step.work.model_copy(update={"job": job.model_copy(update=origin)})
        row.need = replace(step, action=action, work=work)
        row.hops_per_second = hops_per_second(plan.order, form.inspection.summary)
    return row


def _evaluates_on_calibration_data(order: CompileOrder) -> bool:
    """Return whether the loss is measured on the same samples that calibrated the model."""
    own = order.calibration.samples.digest if order.calibration else None
    return order.data is None or order.data.digest == own


def _apply_measured_loss(plan: Plan, end: TaskEnd) -> None:
    """Add the measured loss to a candidate's report; a crash or a wrong output fails it."""
    (row,) = (plan.judging or {}).pop(end.action)
    report, found = row.report, end.loss
    assert report is not None  # noqa: S101 - for the type checker
    checking = _progress(plan).checking
    understood = not _has_front_end_or_state(plan.order) or (
        found and found.played and checking and checking.played
    )
    if found is None or end.check is None or not understood:
        failed = {"status": CandidateStatus.FAILED, "reasons": failure_reasons(end)}
        row.report = report.model_copy(update=failed)
        return
    facts: dict[str, object] = {"loss": found.loss, "accuracy": found.loss.accuracy}
    if row.compression is not None:
        facts["quantisation_error"] = found.max_error
    report = row.add_samples(report, end.check)
    row.report = report.model_copy(update=facts | {"compression": row.compression})
    row.remarks = found.remarks
    order = plan.order
    if row.quantisation is not None and _evaluates_on_calibration_data(order):
        row.remarks += (_CALIBRATED,)
    if rank([row.report], order.objective, order.race).chosen is None and report.bit_exact:
        for other in plan.table:  # modules that compute the same bits lose as much
            if other is not row and other.summary is row.summary and other.report:
                same = other.report.bit_exact and other.report.checked
                other.report = other.report.model_copy(update=facts if same else {})
