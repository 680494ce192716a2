"""The phases that turn a prepared model into a table of candidates.

A *form* of the model is the original or one of its quantised versions. Each form has its own
candidates.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import RACES, compiler_of
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.scheduler.phases.base import JobPhase, ListedCandidates
from tinymlaas.scheduler.phases.compression_goals import reject_oversized
from tinymlaas.scheduler.phases.skipped_compilers import drop_skipped_compilers
from tinymlaas.scheduler.phases.waking import check_sleeping_pools
from tinymlaas.scheduler.rules.compiler_choice import unknown_pool_report
from tinymlaas.scheduler.rules.fallback_candidates import (
    activate_reserve_compilers,
    hold_back_fallbacks,
)
from tinymlaas.scheduler.rules.limited_builds import add_size_limits
from tinymlaas.scheduler.rules.order_builds import make_build_work_items
from tinymlaas.scheduler.rules.plan import CandidateRow
from tinymlaas.scheduler.rules.quality import QualityChecks
from tinymlaas.scheduler.rules.real_time import hops_per_second, rate_notes
from tinymlaas.scheduler.rules.waiting_rivals import hold_back_behind_rivals
from tinymlaas.scheduler.rules.waiting_variants import hold_back_variants
from tinymlaas.scheduler.work_items import (
    WorkItem,
)

_ENTRY_BYTES = 2000  # of a candidate or a kind of operator in memory, about


class _ModelForm(NamedTuple):
    """One form of the model. The original has no `quantisation`."""

    inspection: Inspection
    quantisation: QuantisationReport | None


class WaitForPools(JobPhase):
    """Waits until each pool that the job needs has had a worker, and so described its compiler.

    A pool that the order names is waited for without limit. For an order for any compiler there
    is a limit, as a pool may be gone for good. A pool that is being woken has a limit of its own.
    """

    def start(self) -> None:
        """If the job must wait for a pool, free its planning slot and tell its clients."""
        if self.is_waiting():
            self.park_if_stalled()
            self.shared.status.publish_change(self.job)

    def is_waiting(self) -> bool:
        """Return whether the job should still wait for a pool that has had no worker yet."""
        shared = self.shared
        if shared.pools.waking_pools_for(self.plan.order.compiler):
            return True
        if not shared.pools.missing_pools_for(self.plan.order.compiler):
            return False
        if self.plan.order.compiler not in RACES:
            return True
        waited = shared.pools.seconds_waited_for_pools(shared.clock.seconds())
        return waited < shared.policy.pool_seconds


class ListCandidates(JobPhase):
    """The phase that lists the builds a job may need, and postpones those that may be needless."""

    def start(self) -> None:
        """Fill the job's table of candidates, and end the job if there is nothing to build."""
        plan = self.plan
        pools = self.shared.pools
        missing = pools.missing_pools_for(plan.order.compiler)
        overdue = pools.overdue_pools_for(plan.order.compiler)
        doubts = tuple(Code.POOL_NOT_WOKEN(pool=name) for name in overdue)
        plan.notes += doubts
        try:
            self._require_compilers(missing)
            board = self.board
            forms = self._take_model_forms(board)
            self._add_model_notes([form.inspection for form in forms])
            plan.table = hold_back_fallbacks(self._make_table(forms, board, missing))
        except Rejection as error:
            # With a pool absent, the order itself may be sound, and a failed job can be sent again.
            state = JobState.FAILED if missing or overdue else JobState.REJECTED
            check_sleeping_pools([compiler_of(plan.order.compiler)], plan, self.shared)
            self.end_job(state, (*error.reasons, *doubts))
            return
        drop_skipped_compilers(plan, pools)
        activate_reserve_compilers(plan)
        if plan.has_loss_limit:
            reject_oversized(plan)
        hold_back_variants(plan, pools.all_compilers())
        hold_back_behind_rivals(plan)
        plan.rows_by_build = {
            row.item.digest: row for row in plan.table if row.item and not row.is_held_back
        }
        if not plan.rows_by_build and not plan.has_loss_limit:
            check_sleeping_pools((report.compiler for report in plan.reports()), plan, self.shared)
            self.shared.ending.end_with_best_candidate(self.job)

    def _require_compilers(self, missing_pools: list[str]) -> None:
        """Raise `Rejection` if pools are missing and no other pool has described its compiler."""
        if missing_pools and not self.shared.pools.all_compilers():
            raise Rejection(*(unknown_pool_report(name).reasons[0] for name in missing_pools))

    def _take_model_forms(self, board: DeviceProfile) -> list[_ModelForm]:
        """Remove the original and the quantised models' inspections from the plan; return them.

        Raises:
            UsageError: the order's features do not go with the model.
        """
        model = self.plan.model
        original_and_quantised = ((model.original, None), (model.quantised, model.quantisation))
        forms = [
            _ModelForm(inspection, report)
            for inspection, report in original_and_quantised
            if inspection is not None
        ]
        if model.int8_weights is not None:
            forms.append(_ModelForm(*model.int8_weights))
        integer_model = model.quantised or model.original
        model.may_be_pruned = bool(integer_model and integer_model.packable)
        model.original = model.quantised = model.int8_weights = None
        if (features := self.plan.order.features) is None:
            return forms
        target = board.capability_class()
        return [
            form._replace(inspection=form.inspection.with_features(features, target))
            for form in forms
        ]

    def _add_model_notes(self, inspections: list[Inspection]) -> None:
        """Add to the job's notes what inspecting, training and running the model have found."""
        plan = self.plan
        plan.notes += tuple(
            dict.fromkeys(note for inspection in inspections for note in inspection.notes)
        )
        accept_loss = plan.order.race.limits.accept_loss
        camera_notes = (
            inspection.check_camera(accept_loss=accept_loss) for inspection in inspections
        )
        plan.notes += next(filter(None, camera_notes), ())
        for result in (plan.model.trained, plan.model.original_outputs):
            plan.notes += result.notes if result else ()
        if inspections:
            plan.notes += rate_notes(plan.order, inspections[0].summary)

    def _make_table(
        self, forms: list[_ModelForm], board: DeviceProfile, missing_pools: list[str]
    ) -> list[CandidateRow]:
        """Return the candidates and rejections for all forms of the model.

        Each of `missing_pools`, which have had no worker yet, gets a row that says so.

        Raises:
            Rejection: the order cannot be built.
        """
        limited_pools = self._list_limited_pools()
        table = [row for form in forms for row in self._make_rows(form, board, limited_pools)]
        # The calibration samples of a quantised model have another use, so nothing has failed.
        has_other_use = self.plan.has_loss_limit or self.plan.order.anomaly_score
        if has_other_use and not any(form.inspection.summary.is_float for form in forms):
            self.plan.model.not_quantised = None
        if self.plan.model.not_quantised is not None:
            table.append(CandidateRow(report=self.plan.model.not_quantised))
        return table + [CandidateRow(report=unknown_pool_report(name)) for name in missing_pools]

    def _make_rows(
        self, form: _ModelForm, board: DeviceProfile, limited_pools: tuple[str, ...]
    ) -> list[CandidateRow]:
        """Return a row for each build and each rejection of one form of the model."""
        plan = self.plan
        inspection, quantisation = form
        hop_rate = hops_per_second(plan.order, inspection.summary)
        quality = QualityChecks.from_limits(
            plan.order.race.limits,
            quantisation or plan.model.quantisation,
            quantised=quantisation is not None,
        )
        make_row = partial(CandidateRow, inspection.summary, quantisation)
        # That is the variant with int8 weights, which `PrepareModel` adds by itself.
        is_unasked = quantisation is not None and quantisation is not plan.model.quantisation
        list_form = self._list_builds if is_unasked else self._list_candidates
        # A float module that shows what quantising has lost must be run, however large it is.
        is_baseline = quantisation is None and plan.needs_float_module
        rows = []
        for candidate in list_form(inspection, board, () if is_baseline else limited_pools):
            if isinstance(candidate, WorkItem):
                row = make_row(candidate, board=board, hops_per_second=hop_rate, quality=quality)
            else:
                row = make_row()
                row.record(candidate)
            rows.append(row)
        return rows

    def _list_limited_pools(self) -> tuple[str, ...]:
        """Return the pools whose builds may be told the job's limits on flash and RAM."""
        limits = self.plan.order.race.limits
        if limits.flash_bytes is None and limits.ram_bytes is None:
            return ()
        pools = self.shared.pools
        actions = self.shared.actions
        names = (compiler.name for compiler in pools.all_compilers())
        return tuple(
            name for name in names if pools.runs_own_version(name, actions.pool(name).workers)
        )

    def _list_builds(
        self, inspection: Inspection, board: DeviceProfile, limited_pools: tuple[str, ...]
    ) -> list[WorkItem | CandidateReport]:
        """Return the build tasks for an optional variant of the model, such as a quantised one.

        Compilers that reject it are left out silently, as the user did not ask for this variant.
        """
        try:
            candidates = self._list_candidates(inspection, board, limited_pools)
        except Rejection:  # the job's options are for a compiler that does not take this form
            return []
        return [candidate for candidate in candidates if isinstance(candidate, WorkItem)]

    def _list_candidates(
        self, inspection: Inspection, board: DeviceProfile, limited_pools: tuple[str, ...]
    ) -> list[WorkItem | CandidateReport]:
        """Return the builds and rejections for one form of the model.

        Jobs with the same order share them, unless anything they depend on has changed.
        """
        pools = self.shared.pools
        compilers = pools.all_compilers()
        key = self.job.order_digest, inspection.source_digest
        cached = self.shared.listed.get(key)
        if (
            cached
            and cached.inspection is inspection
            and cached.board is board
            and cached.compilers is compilers
            and cached.limited_pools == limited_pools
        ):
            return cached.candidates
        order = self.plan.order
        candidates = make_build_work_items(
            order, inspection, compilers, board, pools.service_version
        )
        for index, candidate in enumerate(candidates):
            if isinstance(candidate, WorkItem) and candidate.pool in limited_pools:
                candidates[index] = add_size_limits(candidate, order)
        uses = inspection.summary.operators
        # The cache needs only a rough size, with 50 bytes for each of the model's operators.
        size = _ENTRY_BYTES * (len(candidates) + len(uses)) + 50 * sum(len(u.indices) for u in uses)
        self.shared.listed.put(
            key, ListedCandidates(inspection, board, compilers, limited_pools, candidates), size
        )
        return candidates
