"""Searches for a few compressed variants of a model that are likely to fit with the minimum loss.

Sizes are estimates, so variants are made for several size targets, at and below the limits. Each is
derived from the next larger one: first from the original, or from a generated student. Effort is
counted in work and never in seconds, so the same request gives the same variants.

A variant is one compressed int8 model, and its `form` records its sizes and loss of accuracy. The
"plain" variant is the unpruned one with 8-bit weights. A student is a new, smaller architecture
that is trained to imitate the original. Packing stores weights with a Huffman code. "Time" is
counted in instructions. `Widths` are the numbers of channels that pruning keeps, and a compressor's
`whole` is its network with all of them. The "divergence" is the distance of the outputs from the
original's, from which the loss is predicted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property
from pathlib import Path

from tinymlaas.contract.compiler_names import PACKED, RAM_LIMIT
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compression import Form, Loss
from tinymlaas.models.summary import InspectedModel
from tinymlaas.prepare.compression import costs, distillation, judging, record, source
from tinymlaas.prepare.compression.compressor import Compressor, NetworkState
from tinymlaas.prepare.compression.costs import ModuleCosts
from tinymlaas.prepare.compression.float_layers import describe_float_layers
from tinymlaas.prepare.compression.network import Network
from tinymlaas.prepare.compression.planning import CompressionPlan, Planner, Widths
from tinymlaas.prepare.compression.request import (
    CompressedVariant,
    CompressionRequest,
    CompressionResult,
    NullWatcher,
    Watcher,
)
from tinymlaas.prepare.compression.students import TRIAL_SHARE, StudentSearch, StudentTrial
from tinymlaas.prepare.compression.task import CompressionTask, load_task

# The search for the smallest variant aims at this share of the allowed loss.
_SMALLEST_LOSS_SHARE = 0.6
_WORTH_PACKING = 0.85  # packing must leave at most this share of the divergence
# Further pruning needs training. It is done only if coarser rounding alone would give more than
# this multiple of its divergence.
_WORTH_TRAINING = 1.5
# A second plan is tried only if it leaves less than this share of the first one's loss.
_SECOND_PLAN_LOSS_SHARE = 0.75
# Each target is (share of the flash limit, bytes below the RAM limit, share of the instruction
# limit).
_SIZE_TARGETS = ((0.995, 0, 0.98), (0.965, 64, 0.9), (0.91, 192, 0.75))
# A variant may be this far above a limit, since the estimate may be too high.
_OVERSHOOT = 1.03
# The shares of flash for the smaller variants that `CompressionRequest.front` asks for.
_FRONT_FLASH_SHARES = (0.8, 0.65, 0.5)
# Each step of the forecast of the smallest variant multiplies its flash by this.
_FORECAST_FLASH_FACTOR = 0.88
# Until a trial fails, the search for the smallest variant multiplies the flash by this. The search
# for the fastest also uses it, as a first step and as the ratio at which it ends.
_SHRINK_FACTOR = 0.7
# The search for the smallest ends once a failed size is above this share of a good one.
_CONVERGED_RATIO = 0.85
_MAX_TRIALS = 8
# A student is dropped if it loses more than this multiple of the pruned network's loss, after both
# were trained briefly.
_HOPELESS_STUDENT = 2.5
# A whole training is taken to divide the loss after a brief one by at most this.
_MAX_TRAINING_GAIN = 4
# Of the search for the fastest variant: the share of the allowed loss that it aims at, and the
# shares of time that it tries first and next.
_FASTEST_LOSS_SHARE = 0.8
_FIRST_STUDENT_TIME_SHARE = 1 / 8
_NEXT_TIME_SHARE = 0.4
_MAX_FAST_TRIALS = 4
# A variant that fits is withheld only if the float module needs less than this share of its flash,
# since estimates may be 15% off.
_FLOAT_FLASH_MARGIN = 0.85
_UNWATCHED = NullWatcher()


def search_variants(
    request: CompressionRequest, scratch: Path, watcher: Watcher = _UNWATCHED
) -> CompressionResult:
    """Compress the model of `request` into ranked variants; `scratch` is a folder for unpacking.

    Raises:
        Rejection: a model or the samples are not accepted, or do not go together; or no variant
            is smaller than the float model.
    """
    watcher.report_stage("reading the model and the samples")
    request = costs.with_cycle_limit(request)
    task = load_task(request, scratch)
    if not (task.student or task.original).trainable:
        raise UnsupportedModel(
            f"{request.student_name or request.model_name}: has no convolution or dense layer that "
            "could be compressed. Compile it as it is"
        )
    compressor = Compressor(request, task, watcher)
    search = _VariantSearch(request, compressor, watcher, _FloatBaseline(request, task, scratch))
    variants = search.run()
    base = search.base_of(variants[0])
    notes = [*task.notes, *record.unpruned_operator_notes(base)]
    notes += [*describe_float_layers(base), *search.notes]
    if compressor.estimator.refusal:
        notes.append(
            f"sizes are rough, as our compiler refuses the model: {compressor.estimator.refusal}"
        )
    return CompressionResult(
        variants, task.checking, tuple(notes), search.plain.form, compressor.judge
    )


class _FloatBaseline:
    """Checks whether the uncompressed float model needs less flash than a compressed variant.

    That happens where int8 needs much more code, as for a recurrent layer, which is unrolled. A
    compile job has the float module among its candidates anyway, and skips this check.
    """

    def __init__(self, request: CompressionRequest, task: CompressionTask, scratch: Path) -> None:
        self._request = request
        self._scratch = scratch
        # `judge` is unset in a compile job.
        self._applies = request.judge and task.is_float
        self._weight_bytes = sum(node.weight_array.nbytes for node in task.original.trainable)
        self._sizes: dict[str, ModuleCosts | None] = {}

    @cached_property
    def _inspected_model(self) -> InspectedModel:
        request = self._request
        folder = self._scratch / "original"
        folder.mkdir(exist_ok=True)
        shapes = request.shapes or {}
        return source.inspect_as_is(
            request.model, request.model_name, shapes, request.signature, folder
        )

    def smaller_flash(self, form: Form) -> int | None:
        """Return the float module's flash if it is smaller than the variant `form`, or else None.

        Also None if `form` meets a limit that the float module may not meet.
        """
        if not self._applies or form.flash_bytes <= self._weight_bytes:
            return None
        goal = self._request.goal
        target = self._request.target
        objective = form.options["objective"] if form.fits else "flash"
        if objective not in self._sizes:
            self._sizes[objective] = costs.original_sizes(self._inspected_model, target, objective)
        sizes = self._sizes[objective]
        if sizes is None or sizes.flash >= form.flash_bytes * (
            _FLOAT_FLASH_MARGIN if form.fits else 1
        ):
            return None
        fits = goal.instructions is None and sizes.within(costs.effective_limits(goal, target))
        return sizes.flash if fits or not form.fits else None


class _VariantSearch:
    """Decides which compressed variants of a model are made, and ranks them."""

    def __init__(
        self,
        request: CompressionRequest,
        compressor: Compressor,
        watcher: Watcher,
        original: _FloatBaseline,
    ) -> None:
        goal = request.goal
        self._baseline = original
        self._request = request
        self._compressor = compressor
        self._watcher = watcher
        self._limits = costs.effective_limits(goal, request.target)
        self._allowed = compressor.allowed
        self._goal_options: dict[str, str] = {"objective": goal.objective, **goal.options}
        self._variants: list[CompressedVariant] = []
        self.notes: list[str] = []
        self.plain = compressor.baseline_int8_variant(self._goal_options)
        # Whether the model fits already, and the search is for the smallest accurate variant.
        self._shrinking = request.smallest and self.plain.form.fits and not goal.fastest
        # The trained, unpruned network of each generated student, by its name.
        self._student_bases: dict[str, Network] = {}
        # The results of `_train_pruned_briefly`, by network, options and flash.
        self._briefly_trained: dict[tuple[NetworkState, str, int], CompressedVariant] = {}

    @cached_property
    def _students(self) -> StudentSearch | None:
        """The search for students; None without a limit on the loss, or if none can be trained."""
        if self._request.goal.max_loss is None or not self._request.effort:
            return None
        students = StudentSearch.create(self._compressor, self._watcher, self.notes)
        if students is not None:
            self._compressor.warn_of_few_samples()
        return students

    def base_of(self, variant: CompressedVariant) -> Network:
        """Return the network that `variant` was derived from."""
        bases = self._student_bases.items()
        matching_bases = (
            base for name, base in bases if f"{variant.form.name}-".startswith(f"{name}-")
        )
        return next(matching_bases, self._compressor.base)

    def run(self) -> tuple[CompressedVariant, ...]:
        """Make the variants, and return them with the best first."""
        if self.plain.form.fits:
            self._add_variant(self.plain)
        if self._request.goal.fastest and self._speed_up_while_accurate():
            return self._ranked_variants()
        limits = self._shrink_while_accurate() if self._shrinking else self._limits
        plain_fits_easily = _variant_sizes(self.plain.form).within(
            _tighten_limits(limits, *_SIZE_TARGETS[-1])
        )
        if (plain_fits_easily or self._shrinking) and not self._request.front:
            return self._ranked_variants()
        self._make_variants(self._compressor, limits)
        return self._ranked_variants()

    def _make_variants(self, compressor: Compressor, limits: ModuleCosts) -> None:
        """Make variants of the base of `compressor` at and below `limits`; students compete."""
        target = _tighten_limits(limits, *_SIZE_TARGETS[0])
        unpruned_state = compressor.whole
        for index, plan in enumerate(
            self._candidate_plans(compressor, target, unpruned_state.widths)
        ):
            state = compressor.prune_and_refit(unpruned_state, plan.widths)
            if needs_training := compressor.needs_distillation(state):
                # Report a quick variant, in case the user does not wait for the training.
                self._report_best(
                    compressor.quantise_to_fit(state, plan, target.flash, quickly=True)
                )
            loses_too_much = self._predict_loss(plan) > _SMALLEST_LOSS_SHARE * self._allowed
            is_hard = needs_training or loses_too_much or not plan.sizes.within(target)
            students_compete = is_hard and compressor.student is None and not self._shrinking
            if students_compete and not index:
                self._make_student_variants(state, plan, limits)
            if not (students_compete and self._skips_hopeless_pruning(state, plan, limits)):
                self._try_smaller_size_targets(compressor, state, plan, limits)
            # A student's success does not end the pruning, nor the other way round.
            forms = (
                variant.form
                for variant in self._variants
                if variant.form.student == compressor.student
            )
            if any(form.fits and form.expected_loss <= self._allowed for form in forms):
                return

    def _make_student_variants(
        self, pruned: NetworkState, plan: CompressionPlan, limits: ModuleCosts
    ) -> None:
        """Make the variants of the best student, unless the `pruned` network is far ahead of it."""
        if self._students is None:
            return
        target = _tighten_limits(limits, *_SIZE_TARGETS[0])
        fits = plan.sizes.within(target)
        max_instructions = self.plain.form.instructions
        if (
            fits
            and self._request.goal.objective == "latency"
            and limits.instructions >= max_instructions
        ):
            max_instructions = plan.sizes.instructions  # a student is not to buy accuracy with time
        target = replace(target, instructions=min(target.instructions, max_instructions))
        if (trial := self._students.choose_student(target, self._goal_options)) is None:
            return
        pruned_variant = self._train_pruned_briefly(pruned, plan, target.flash) if fits else None
        if (
            pruned_variant is None
            or trial.loss <= _HOPELESS_STUDENT * pruned_variant.form.expected_loss
        ):
            self._make_variants(self._finish_student(trial), limits)

    def _skips_hopeless_pruning(
        self, pruned: NetworkState, plan: CompressionPlan, limits: ModuleCosts
    ) -> bool:
        """Return whether a student fits, and the `pruned` network is not worth its training.

        That is so only if it cannot fit, or would both lose too much and lose more than the
        student. Its briefly trained variant is kept then. As that is a forecast, the student must
        also be known to meet the limits: a wrong one then cannot cost the user the module.
        """
        students = [
            variant for variant in self._variants if variant.form.fits and variant.form.student
        ]
        if not students:
            return False
        if not plan.sizes.within(target := _tighten_limits(limits, *_SIZE_TARGETS[0])):
            return not plan.sizes.within(_tighten_limits(limits, _OVERSHOOT, 0, _OVERSHOOT))
        pruned_variant = self._train_pruned_briefly(pruned, plan, target.flash)
        best_student_loss = min(student.form.expected_loss for student in students)
        max_recoverable_loss = _MAX_TRAINING_GAIN * max(self._allowed, best_student_loss)
        if pruned_variant is None or pruned_variant.form.expected_loss <= max_recoverable_loss:
            return False
        losses = (
            student.form.loss or self._compressor.measure_loss(student.model)
            for student in students
        )
        if not all(map(self._is_acceptable, losses)):
            return False
        self._add_variant(pruned_variant)
        return True

    def _train_pruned_briefly(
        self, state: NetworkState, plan: CompressionPlan, flash: int
    ) -> CompressedVariant | None:
        """Return a pruned network after a student's brief training, if that can train it."""
        compressor = self._compressor
        if compressor.has_barriers:
            return None
        if (key := (state, str(plan.options), flash)) in self._briefly_trained:
            return self._briefly_trained[key]
        self._watcher.report_stage("trying the pruned network")
        new = compressor.train_student(state.network, TRIAL_SHARE, rate=distillation.RATE)
        best = min(state.network, new, key=compressor.expected_loss)
        trained = replace(state, network=best, distilled=best is new)
        self._briefly_trained[key] = compressor.quantise_to_fit(trained, plan, flash, quickly=True)
        return self._briefly_trained[key]

    def _finish_student(self, trial: StudentTrial) -> Compressor:
        assert self._students is not None  # noqa: S101 - for the type checker: it has run the trial
        compressor = self._students.finish(trial)
        self._student_bases[trial.name] = compressor.base
        return compressor

    def _speed_up_while_accurate(self) -> bool:
        """Make faster and faster variants while accuracy suffices; return whether one fits."""
        # The pruned networks that have passed. Each trial prunes the last of them further.
        pruned = [self._compressor.whole]

        def teach(limits: ModuleCosts) -> Form | None:
            """Train the best student within `limits`, and add its variant; None if none fits."""
            trial = (
                self._students.choose_student(limits, self._goal_options)
                if self._students
                else None
            )
            if trial is None:
                return None
            self._add_variant(
                new := self._finish_student(trial).baseline_int8_variant(self._goal_options)
            )
            return new.form

        def prune(limits: ModuleCosts) -> Form | None:
            # `student_passed` is assigned below, before this function is first called.
            if student_passed and len(pruned) == 1 and not self._may_prune_to(limits):
                return None
            state, form = self._build_trial_variant(pruned[-1], limits)
            if self._is_likely_to_pass(form):
                pruned.append(state)
            return form

        if self._students is not None:
            self._bisect_time(teach, _FIRST_STUDENT_TIME_SHARE, _MAX_FAST_TRIALS)
        # If pruning fails at a student's speed, it fails at higher ones too.
        student_passed = any(
            self._is_likely_to_pass(e.form) and e.form.student for e in self._variants
        )
        self._bisect_time(
            prune,
            _SHRINK_FACTOR if student_passed else _NEXT_TIME_SHARE,
            _MAX_FAST_TRIALS,
            persists=not student_passed,
        )
        return any(variant.form.fits for variant in self._variants)

    def _may_prune_to(self, limits: ModuleCosts) -> bool:
        """Return whether a whole training might make the original accurate within `limits`."""
        compressor = self._compressor
        unpruned_state = self._compressor.whole
        plan = next(self._candidate_plans(compressor, limits, unpruned_state.widths))
        if not plan.sizes.within(limits):
            return False
        state = compressor.prune_and_refit(unpruned_state, plan.widths)
        if (pruned_variant := self._train_pruned_briefly(state, plan, limits.flash)) is None:
            return True
        self._add_variant(pruned_variant)
        return pruned_variant.form.expected_loss <= _MAX_TRAINING_GAIN * self._allowed

    def _is_likely_to_pass(self, form: Form) -> bool:
        return form.fits and form.expected_loss <= _FASTEST_LOSS_SHARE * self._allowed

    def _bisect_time(
        self,
        make: Callable[[ModuleCosts], Form | None],
        first: float,
        trials: int,
        *,
        persists: bool = True,
    ) -> None:
        """Search for the least time at which `make` gives an accurate variant.

        It starts at the share `first` of the best time so far. Without `persists` it ends at the
        first failure. Times are without that of a front end, which no variant changes.

        This is bisection on a logarithmic scale. After a failure, the next time is the geometric
        mean of the last time that failed and the best one that passed.
        """
        plain = self.plain.form
        limits = _tighten_limits(self._limits, *_SIZE_TARGETS[0])
        front_end_time = plain.instructions * plain.feature_cycles // max(plain.cycles, 1)
        passing_times = (
            variant.form.instructions
            for variant in self._variants
            if self._is_likely_to_pass(variant.form)
        )
        best_time = min([plain.instructions, *passing_times]) - front_end_time
        failed_time = 0.0
        time = first * best_time
        for _ in range(trials):
            time = min(time, limits.instructions - front_end_time)
            if time <= failed_time or failed_time + front_end_time > _SHRINK_FACTOR * (
                best_time + front_end_time
            ):
                return
            form = make(replace(limits, instructions=int(front_end_time + time)))
            if (
                form
                and self._is_likely_to_pass(form)
                and form.instructions - front_end_time < best_time
            ):
                best_time = form.instructions - front_end_time
                # A variant well above the time asked for is taken to be the fastest possible.
                failed_time = best_time if best_time > time * _OVERSHOOT else failed_time
            elif persists:
                failed_time = time
            else:
                return
            time = (failed_time * best_time) ** 0.5 if failed_time else _NEXT_TIME_SHARE * best_time

    def _shrink_while_accurate(self) -> ModuleCosts:
        """Compress further and further while accuracy suffices; return the last good size limits.

        The forecast only gives the start, since it cannot know what training will win back. After
        a variant that loses too much, the search halves the gap to the last one that did not.
        """
        state = self._compressor.whole
        best_flash = self.plain.form.flash_bytes
        failed_flash = 0
        flash = min(self._smallest_predicted_limits().flash, int(_SHRINK_FACTOR * best_flash))
        for _ in range(_MAX_TRIALS):
            smaller, form = self._build_trial_variant(state, replace(self._limits, flash=flash))
            if (
                form.flash_bytes < best_flash
                and form.expected_loss <= _SMALLEST_LOSS_SHARE * self._allowed
            ):
                state = smaller
                best_flash = form.flash_bytes
            # The trial has failed if its variant was not accepted, or stayed well above `flash`.
            if form.flash_bytes != best_flash or best_flash > flash * _OVERSHOOT:
                failed_flash = flash
            if failed_flash > _CONVERGED_RATIO * best_flash:
                break
            flash = int(
                (failed_flash * best_flash) ** 0.5 if failed_flash else _SHRINK_FACTOR * best_flash
            )
        return replace(self._limits, flash=best_flash)

    def _build_trial_variant(
        self, state: NetworkState, limits: ModuleCosts
    ) -> tuple[NetworkState, Form]:
        """Prune, distil and quantise `state` into a variant that meets `limits`, or
        comes closest.
        """
        compressor = self._compressor
        plan = next(self._candidate_plans(compressor, limits, state.widths))
        state = compressor.retrain_if_needed(compressor.prune_and_refit(state, plan.widths))
        self._add_variant(new := compressor.quantise_to_fit(state, plan, limits.flash))
        return state, new.form

    def _smallest_predicted_limits(self) -> ModuleCosts:
        """Return the size limits of the smallest variant that is predicted to be
        accurate enough.
        """
        planner = self._compressor.planner
        limits = replace(self._limits, flash=self.plain.form.flash_bytes)
        while True:
            smaller_limits = replace(limits, flash=int(limits.flash * _FORECAST_FLASH_FACTOR))
            plan = planner.plan(smaller_limits, PACKED | self._goal_options, planner.whole)
            if (
                not plan.sizes.within(smaller_limits)
                or self._predict_loss(plan) > _SMALLEST_LOSS_SHARE * self._allowed
            ):
                return limits
            limits = smaller_limits

    def _predict_loss(self, plan: CompressionPlan) -> float:
        return self._compressor.to_loss(plan.divergence)

    def _candidate_plans(
        self, compressor: Compressor, limits: ModuleCosts, start: Widths
    ) -> Iterator[CompressionPlan]:
        """Yield the preferred pruning plan for `limits`, then a clearly more accurate one, if any.

        They keep only channels that `start` keeps.
        """
        planner = compressor.planner
        goal = self._request.goal
        self._watcher.report_stage("choosing widths")
        # The compiler options to plan with: the goal's, then a RAM limit, then small kernels.
        choices = [self._goal_options]
        if goal.ram_bytes is not None and self.plain.form.ram_bytes > limits.ram:
            choices.append({RAM_LIMIT: str(goal.ram_bytes)} | self._goal_options)
        choices.append(choices[-1] | {"objective": "flash"} | goal.options)
        plans = []
        for index, options in enumerate(choices):
            if options not in choices[:index]:
                plain, packed = (
                    planner.plan(limits, plan_options, start)
                    for plan_options in (options, PACKED | options)
                )
                packed_rank = (
                    _ratio_over_limits(packed.sizes, limits),
                    packed.divergence / _WORTH_PACKING,
                )
                better = packed_rank < (_ratio_over_limits(plain.sizes, limits), plain.divergence)
                plans.append(packed if better else plain)
        nearest = min(_ratio_over_limits(plan.sizes, limits) for plan in plans)
        plans = [plan for plan in plans if _ratio_over_limits(plan.sizes, limits) == nearest]
        # Slower kernels are for meeting the limit on the loss, and not for a fraction of it.
        # So the 1 lets a faster plan lose up to a whole allowance more.
        best = plans[self._compressor.best_plan([(p.divergence, p.sizes.cycles) for p in plans], 1)]
        yield best
        other = min(plans, key=self._predict_loss)
        if self._predict_loss(other) < _SECOND_PLAN_LOSS_SHARE * self._predict_loss(best):
            yield other

    def _try_smaller_size_targets(
        self,
        compressor: Compressor,
        state: NetworkState,
        first: CompressionPlan,
        limits: ModuleCosts,
    ) -> None:
        """Make a variant for each size target in turn, each from the one before."""
        options = dict(first.options)
        plan = first
        state = compressor.retrain_if_needed(state)
        size_targets = [_tighten_limits(limits, *margins) for margins in _SIZE_TARGETS]
        if self._request.front:
            starting_flash = min(limits.flash, self.plain.form.flash_bytes)
            size_targets += [
                replace(size_targets[-1], flash=int(starting_flash * share))
                for share in _FRONT_FLASH_SHARES
            ]
        # Add one variant slightly above the flash limit, since the estimate may be too high.
        if costs.packs_weights(options):
            self._add_variant(
                compressor.quantise_to_fit(state, first, int(limits.flash * _OVERSHOOT))
            )
        for index, size_target in enumerate(size_targets):
            # The targets from here on are the smaller ones of `front`, which need packing.
            if index == len(_SIZE_TARGETS):
                options = PACKED | options
            if index and not first.sizes.within(size_targets[0]):
                return  # the nearest variant has been made
            plan = _plan_smaller(compressor.planner, plan, size_target, options) if index else plan
            state = compressor.retrain_if_needed(compressor.prune_and_refit(state, plan.widths))
            self._add_variant(compressor.quantise_to_fit(state, plan, size_target.flash))

    def _add_variant(self, new: CompressedVariant) -> None:
        """Keep a variant under a unique name, unless the same model has been made before."""
        if all(new.model != old.model for old in self._variants):
            names = [old.form.name for old in self._variants]
            name = new.form.name
            if name in names:
                name += f"-{len(names) + 1}"
            self._report_best(new := replace(new, form=new.form.model_copy(update={"name": name})))
            self._variants.append(new)

    def _report_best(self, new: CompressedVariant) -> None:
        best = all(
            self._ranking_key(new.form) < self._ranking_key(old.form) for old in self._variants
        )
        if best and self._baseline.smaller_flash(new.form) is None:
            self._watcher.found(new)

    def _ranking_key(self, form: Form, slack: float = 1.0) -> tuple[float, float, float]:
        """Return a key that is lowest for the best variant.

        It holds the excess over the limits, then the cycles or flash if the goal minimises them,
        and then the expected loss. `slack` multiplies the flash limit.
        """
        limits = replace(self._limits, flash=int(self._limits.flash * slack))
        smaller = self._shrinking and form.expected_loss <= _SMALLEST_LOSS_SHARE * self._allowed
        # Without slack, a variant that does not fit always ranks behind those that do.
        floor = 1 + 1e-9 if slack == 1 else 1.0
        excess = 1 if form.fits else max(_variant_sizes(form).max_ratio_to_limits(limits), floor)
        if self._request.goal.fastest:  # the fastest that is likely to pass, and then slower ones
            likely = self._is_likely_to_pass(form)
            return excess, form.cycles if likely else float("inf"), form.expected_loss
        return excess, form.flash_bytes if smaller else float("inf"), form.expected_loss

    def _ranked_variants(self) -> tuple[CompressedVariant, ...]:
        """Return the variants that the float module does not beat in flash, the best first."""
        # A compile job may find that a variant fits although its estimate is slightly too large.
        slack = 1.0 if self._request.judge else _OVERSHOOT + 0.005
        smaller_variants = [
            variant
            for variant in self._variants
            if self._baseline.smaller_flash(variant.form) is None
        ]
        if not smaller_variants:
            least = min(
                (variant.form for variant in self._variants), key=lambda form: form.flash_bytes
            )
            raise UnsupportedModel(
                f"{self._request.model_name}: compressing makes it no smaller, so nothing was "
                f"written. Its float module takes about {self._baseline.smaller_flash(least):,} B "
                f"of flash, and the smallest int8 form {least.flash_bytes:,} B. Compile it as it "
                "is, with --objective flash"
            )
        smaller_variants.sort(key=lambda variant: self._ranking_key(variant.form, slack))
        best = next(
            (variant for variant in smaller_variants if self._meets_all_limits(variant.form)),
            smaller_variants[0],
        )
        if best is not smaller_variants[0]:
            self.notes.append(
                f"form {smaller_variants[0].form.name} was preferred, but lost too much. Form "
                f"{best.form.name} was then chosen on the samples that also measure its loss, so "
                "that loss may be slightly underestimated"
            )
        return (
            best,
            *(variant for variant in smaller_variants if variant is not best),
        )

    def _meets_all_limits(self, form: Form) -> bool:
        """Return whether a compressed variant fits, and its measured loss meets all limits."""
        return form.fits and form.loss is not None and self._is_acceptable(form.loss)

    def _is_acceptable(self, loss: Loss) -> bool:
        return judging.is_acceptable(loss, self._request.goal.max_loss, self._request.criteria)


def _plan_smaller(
    planner: Planner, above: CompressionPlan, target: ModuleCosts, options: dict[str, str]
) -> CompressionPlan:
    """Return the plan for a smaller size target. Rounding is quick; pruning needs training."""
    rounded_plan = planner.forecast(above, target.flash)
    pruned_plan = planner.plan(target, options, above.widths)
    rounding_suffices = (
        rounded_plan.sizes.within(target)
        and rounded_plan.divergence <= _WORTH_TRAINING * pruned_plan.divergence
    )
    return rounded_plan if rounding_suffices else pruned_plan


def _ratio_over_limits(sizes: ModuleCosts, limits: ModuleCosts) -> float:
    return max(sizes.max_ratio_to_limits(limits), 1) if sizes.possible else float("inf")


def _variant_sizes(form: Form) -> ModuleCosts:
    return ModuleCosts(form.flash_bytes, form.ram_bytes, form.instructions)


def _tighten_limits(
    limits: ModuleCosts, flash: float, ram: int, instructions: float
) -> ModuleCosts:
    """Return `limits` lowered to one of the `_SIZE_TARGETS`."""
    # Below 2 KiB of RAM, the margin shrinks in proportion.
    ram_margin = min(ram, limits.ram * ram // 2048)
    return ModuleCosts(
        int(limits.flash * flash), limits.ram - ram_margin, int(limits.instructions * instructions)
    )
