"""Searches for a few compressed variants of a model that are likely to fit with the minimum loss.

Sizes are estimates, so variants are made for several size targets, at and below the limits. Each is
derived from the next larger one: first from the original, or from a generated student. Effort is
counted in work and never in seconds, so the same request gives the same variants.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property
from pathlib import Path

from tinymlaas.compression import costs, distillation, judging, record, source
from tinymlaas.compression.compressor import Compressor, NetworkState
from tinymlaas.compression.costs import Sizes
from tinymlaas.compression.float_layers import describe_float_layers
from tinymlaas.compression.network import Network
from tinymlaas.compression.planning import Plan, Planner, Widths
from tinymlaas.compression.request import CompressedVariant, NullWatcher, Request, Result, Watcher
from tinymlaas.compression.students import TRIAL_SHARE, StudentSearch, Trial
from tinymlaas.compression.task import Task, load_task
from tinymlaas.contract.compiler_names import PACKED, RAM_LIMIT
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compression import Form, Loss
from tinymlaas.models.summary import InspectedModel

_AIM = 0.6  # of the loss allowed, for a model that is made as small as that permits
_WORTH_PACKING = 0.85  # packing must leave at most this share of the divergence
_WORTH_TRAINING = 1.5  # times the divergence
_CLEARLY = 0.75  # a second plan must leave at most this share of the first one's loss
# Of each limit: a share of flash, bytes less of RAM, a share of instructions.
_SIZE_TARGETS = ((0.995, 0, 0.98), (0.965, 64, 0.9), (0.91, 192, 0.75))
_ABOVE = 1.03  # the estimate may be too high, and rounding more finely costs little
_FRONT = (0.8, 0.65, 0.5)
_SMALLER = 0.88
# of the search for the smallest form
_LEAP = 0.7
_CLOSE = 0.85
_MAX_TRIALS = 8
_HOPELESS_STUDENT = 2.5  # times the pruned network's loss, after both were trained briefly
_MAX_TRAINING_GAIN = 4  # a whole training divides the loss after a brief one by no more
# Of the search for the fastest form: the share of the loss allowed that it aims at, and the shares
# of time that it tries first and next.
_FAST_AIM = 0.8
_FIRST_STUDENT = 1 / 8
_FASTER = 0.4
_MAX_FAST_TRIALS = 4
_SURELY = 0.85  # estimates may be 15% off, and a form that fits is not withheld on a guess
_UNWATCHED = NullWatcher()


def search_variants(request: Request, scratch: Path, watcher: Watcher = _UNWATCHED) -> Result:
    """Compress the model of `request` into ranked variants; `scratch` is a folder for unpacking.

    Raises:
        Rejection: a model or the samples are not accepted, or do not go together; or no form is
            smaller than the float model.
    """
    watcher.report_stage("reading the model and the samples")
    request = costs.with_cycle_limit(request)
    task = load_task(request, scratch)
    if not (task.student or task.original).trainable:
        raise UnsupportedModel(
            f"{request.student_name or request.model_name}: has no convolution or dense layer that "
            "could be compressed"
        )
    compressor = Compressor(request, task, watcher)
    found = _VariantSearch(request, compressor, watcher, _FloatBaseline(request, task, scratch))
    forms = found.run()
    base = found.base_of(forms[0])
    notes = [*task.notes, *record.unpruned_operator_notes(base)]
    notes += [*describe_float_layers(base), *found.notes]
    if compressor.estimator.refusal:
        notes.append(
            f"sizes are rough, as our compiler refuses the model: {compressor.estimator.refusal}"
        )
    return Result(forms, task.checking, tuple(notes), found.plain.form, compressor.judge)


class _FloatBaseline:
    """Checks whether the uncompressed float model needs less flash than a compressed variant.

    That happens where int8 needs much more code, as for a recurrent layer, which is unrolled. A
    compile job has the float module among its candidates anyway, and skips this check.
    """

    def __init__(self, request: Request, task: Task, scratch: Path) -> None:
        self._request = request
        self._scratch = scratch
        self._asked = request.judge and task.is_float
        self._weight_bytes = sum(node.weight_array.nbytes for node in task.original.trainable)
        self._sizes: dict[str, Sizes | None] = {}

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
        if not self._asked or form.flash_bytes <= self._weight_bytes:
            return None
        goal = self._request.goal
        target = self._request.target
        objective = form.options["objective"] if form.fits else "flash"
        if objective not in self._sizes:
            self._sizes[objective] = costs.original_sizes(self._inspected_model, target, objective)
        sizes = self._sizes[objective]
        if sizes is None or sizes.flash >= form.flash_bytes * (_SURELY if form.fits else 1):
            return None
        fits = goal.instructions is None and sizes.within(costs.effective_limits(goal, target))
        return sizes.flash if fits or not form.fits else None


class _VariantSearch:
    """Decides which compressed variants of a model are made, and ranks them."""

    def __init__(
        self, request: Request, compressor: Compressor, watcher: Watcher, original: _FloatBaseline
    ) -> None:
        goal = request.goal
        self._original = original
        self._request = request
        self._compressor = compressor
        self._watcher = watcher
        self._limits = costs.effective_limits(goal, request.target)
        self._allowed = compressor.allowed
        self._fastest: dict[str, str] = {"objective": goal.objective, **goal.options}
        self._found: list[CompressedVariant] = []
        self.notes: list[str] = []
        self.plain = compressor.baseline_int8_variant(self._fastest)
        self._shrinking = request.smallest and self.plain.form.fits and not goal.fastest
        self._student_bases: dict[str, Network] = {}
        self._rivals: dict[tuple[NetworkState, str, int], CompressedVariant] = {}

    @cached_property
    def _students(self) -> StudentSearch | None:
        if self._request.goal.max_loss is None or not self._request.effort:
            return None
        students = StudentSearch.create(self._compressor, self._watcher, self.notes)
        if students is not None:
            self._compressor.warn_of_few_samples()
        return students

    def base_of(self, variant: CompressedVariant) -> Network:
        """Return the network that `variant` was derived from."""
        bases = self._student_bases.items()
        own = (base for name, base in bases if f"{variant.form.name}-".startswith(f"{name}-"))
        return next(own, self._compressor.base)

    def run(self) -> tuple[CompressedVariant, ...]:
        if self.plain.form.fits:
            self._add_variant(self.plain)
        if self._request.goal.fastest and self._speed_up_while_accurate():
            return self._ranked_variants()
        limits = self._shrink_while_accurate() if self._shrinking else self._limits
        roomy = _variant_sizes(self.plain.form).within(_tighten_limits(limits, *_SIZE_TARGETS[-1]))
        if (roomy or self._shrinking) and not self._request.front:
            return self._ranked_variants()
        self._make_variants(self._compressor, limits)
        return self._ranked_variants()

    def _make_variants(self, compressor: Compressor, limits: Sizes) -> None:
        """Make variants of the base of `compressor` at and below `limits`; students compete."""
        target = _tighten_limits(limits, *_SIZE_TARGETS[0])
        whole = compressor.whole
        for at, plan in enumerate(self._candidate_plans(compressor, target, whole.widths)):
            state = compressor.prune_and_refit(whole, plan.widths)
            if lossy := compressor.needs_distillation(state):
                # Something to keep, should the user not wait
                self._report_best(
                    compressor.quantise_to_fit(state, plan, target.flash, quickly=True)
                )
            coarse = self._predict_loss(plan) > _AIM * self._allowed
            hard = lossy or coarse or not plan.sizes.within(target)
            competes = hard and compressor.student is None and not self._shrinking
            if competes and not at:
                self._make_student_variants(state, plan, limits)
            if not (competes and self._skips_hopeless_pruning(state, plan, limits)):
                self._try_smaller_size_targets(compressor, state, plan, limits)
            # A student's success does not end the pruning, nor the other way round.
            forms = (each.form for each in self._found if each.form.student == compressor.student)
            if any(form.fits and form.expected_loss <= self._allowed for form in forms):
                return

    def _make_student_variants(self, pruned: NetworkState, plan: Plan, limits: Sizes) -> None:
        """Make the variants of the best student, unless the `pruned` network is far ahead of it."""
        if self._students is None:
            return
        target = _tighten_limits(limits, *_SIZE_TARGETS[0])
        fits = plan.sizes.within(target)
        most = self.plain.form.instructions
        if fits and self._request.goal.objective == "latency" and limits.instructions >= most:
            most = plan.sizes.instructions  # a student is not to buy accuracy with time
        target = replace(target, instructions=min(target.instructions, most))
        if (trial := self._students.choose_student(target, self._fastest)) is None:
            return
        rival = self._train_pruned_briefly(pruned, plan, target.flash) if fits else None
        if rival is None or trial.loss <= _HOPELESS_STUDENT * rival.form.expected_loss:
            self._make_variants(self._finish_student(trial), limits)

    def _skips_hopeless_pruning(self, pruned: NetworkState, plan: Plan, limits: Sizes) -> bool:
        """Return whether a student fits, and the `pruned` network is not worth its training.

        That is so only if it cannot fit, or would both lose too much and lose more than the
        student. Its briefly trained variant is kept then. As that is a forecast, the student must
        also be known to meet the limits: a wrong one then cannot cost the user the module.
        """
        taught = [each for each in self._found if each.form.fits and each.form.student]
        if not taught:
            return False
        if not plan.sizes.within(target := _tighten_limits(limits, *_SIZE_TARGETS[0])):
            return not plan.sizes.within(_tighten_limits(limits, _ABOVE, 0, _ABOVE))
        rival = self._train_pruned_briefly(pruned, plan, target.flash)
        least = min(each.form.expected_loss for each in taught)
        within_reach = _MAX_TRAINING_GAIN * max(self._allowed, least)
        if rival is None or rival.form.expected_loss <= within_reach:
            return False
        losses = (each.form.loss or self._compressor.measure_loss(each.model) for each in taught)
        if not all(map(self._is_acceptable, losses)):
            return False
        self._add_variant(rival)
        return True

    def _train_pruned_briefly(
        self, state: NetworkState, plan: Plan, flash: int
    ) -> CompressedVariant | None:
        """Return a pruned network after a student's brief training, if that can train it."""
        compressor = self._compressor
        if compressor.has_barriers:
            return None
        if (key := (state, str(plan.options), flash)) in self._rivals:
            return self._rivals[key]
        self._watcher.report_stage("trying the pruned network")
        new = compressor.train_student(state.network, TRIAL_SHARE, rate=distillation.RATE)
        best = min(state.network, new, key=compressor.expected_loss)
        trained = replace(state, network=best, distilled=best is new)
        self._rivals[key] = compressor.quantise_to_fit(trained, plan, flash, quickly=True)
        return self._rivals[key]

    def _finish_student(self, trial: Trial) -> Compressor:
        assert self._students is not None  # noqa: S101 - for the type checker: it has run the trial
        compressor = self._students.finish(trial)
        self._student_bases[trial.name] = compressor.base
        return compressor

    def _speed_up_while_accurate(self) -> bool:
        """Make faster and faster variants while accuracy suffices; return whether one fits."""
        pruned = [self._compressor.whole]

        def teach(limits: Sizes) -> Form | None:
            trial = self._students.choose_student(limits, self._fastest) if self._students else None
            if trial is None:
                return None
            self._add_variant(
                new := self._finish_student(trial).baseline_int8_variant(self._fastest)
            )
            return new.form

        def prune(limits: Sizes) -> Form | None:
            if taught and len(pruned) == 1 and not self._may_prune_to(limits):
                return None
            state, form = self._build_trial_variant(pruned[-1], limits)
            if self._is_likely_to_pass(form):
                pruned.append(state)
            return form

        if self._students is not None:
            self._bisect_time(teach, _FIRST_STUDENT, _MAX_FAST_TRIALS)
        # If pruning fails at a student's speed, it fails at higher ones too.
        taught = any(self._is_likely_to_pass(e.form) and e.form.student for e in self._found)
        self._bisect_time(
            prune, _LEAP if taught else _FASTER, _MAX_FAST_TRIALS, persists=not taught
        )
        return any(each.form.fits for each in self._found)

    def _may_prune_to(self, limits: Sizes) -> bool:
        """Return whether a whole training might make the original accurate within `limits`."""
        compressor = self._compressor
        whole = self._compressor.whole
        plan = next(self._candidate_plans(compressor, limits, whole.widths))
        if not plan.sizes.within(limits):
            return False
        state = compressor.prune_and_refit(whole, plan.widths)
        if (rival := self._train_pruned_briefly(state, plan, limits.flash)) is None:
            return True
        self._add_variant(rival)
        return rival.form.expected_loss <= _MAX_TRAINING_GAIN * self._allowed

    def _is_likely_to_pass(self, form: Form) -> bool:
        return form.fits and form.expected_loss <= _FAST_AIM * self._allowed

    def _bisect_time(
        self,
        make: Callable[[Sizes], Form | None],
        first: float,
        trials: int,
        *,
        persists: bool = True,
    ) -> None:
        """Search for the least time at which `make` gives an accurate variant.

        It starts at the share `first` of the best time so far. Without `persists` it ends at the
        first failure. Times are without that of a front end, which no variant changes.
        """
        plain = self.plain.form
        limits = _tighten_limits(self._limits, *_SIZE_TARGETS[0])
        fixed = plain.instructions * plain.feature_cycles // max(plain.cycles, 1)
        good = (e.form.instructions for e in self._found if self._is_likely_to_pass(e.form))
        enough = min([plain.instructions, *good]) - fixed
        too_little = 0.0
        time = first * enough
        for _ in range(trials):
            time = min(time, limits.instructions - fixed)
            if time <= too_little or too_little + fixed > _LEAP * (enough + fixed):
                return
            form = make(replace(limits, instructions=int(fixed + time)))
            if form and self._is_likely_to_pass(form) and form.instructions - fixed < enough:
                enough = form.instructions - fixed
                too_little = enough if enough > time * _ABOVE else too_little
            elif persists:
                too_little = time
            else:
                return
            time = (too_little * enough) ** 0.5 if too_little else _FASTER * enough

    def _shrink_while_accurate(self) -> Sizes:
        """Compress further and further while accuracy suffices; return the last good size limits.

        The forecast only gives the start, since it cannot know what training will win back. After
        a form that loses too much, the search halves the gap to the last one that did not.
        """
        state = self._compressor.whole
        enough = self.plain.form.flash_bytes
        too_little = 0
        flash = min(self._smallest_predicted_limits().flash, int(_LEAP * enough))
        for _ in range(_MAX_TRIALS):
            smaller, form = self._build_trial_variant(state, replace(self._limits, flash=flash))
            if form.flash_bytes < enough and form.expected_loss <= _AIM * self._allowed:
                state = smaller
                enough = form.flash_bytes
            if form.flash_bytes != enough or enough > flash * _ABOVE:
                too_little = flash
            if too_little > _CLOSE * enough:
                break
            flash = int((too_little * enough) ** 0.5 if too_little else _LEAP * enough)
        return replace(self._limits, flash=enough)

    def _build_trial_variant(self, state: NetworkState, limits: Sizes) -> tuple[NetworkState, Form]:
        """Prune, distil and quantise `state` into a variant that meets `limits`, or
        comes closest.
        """
        compressor = self._compressor
        plan = next(self._candidate_plans(compressor, limits, state.widths))
        state = compressor.retrain_if_needed(compressor.prune_and_refit(state, plan.widths))
        self._add_variant(new := compressor.quantise_to_fit(state, plan, limits.flash))
        return state, new.form

    def _smallest_predicted_limits(self) -> Sizes:
        """Return the size limits of the smallest variant that is predicted to be
        accurate enough.
        """
        planner = self._compressor.planner
        limits = replace(self._limits, flash=self.plain.form.flash_bytes)
        while True:
            less = replace(limits, flash=int(limits.flash * _SMALLER))
            plan = planner.plan(less, PACKED | self._fastest, planner.whole)
            if not plan.sizes.within(less) or self._predict_loss(plan) > _AIM * self._allowed:
                return limits
            limits = less

    def _predict_loss(self, plan: Plan) -> float:
        return self._compressor.to_loss(plan.divergence)

    def _candidate_plans(
        self, compressor: Compressor, limits: Sizes, start: Widths
    ) -> Iterator[Plan]:
        """Yield the preferred pruning plan for `limits`, then a clearly more accurate one, if any.

        They keep only channels that `start` keeps.
        """
        planner = compressor.planner
        goal = self._request.goal
        self._watcher.report_stage("choosing widths")
        choices = [self._fastest]
        if goal.ram_bytes is not None and self.plain.form.ram_bytes > limits.ram:
            choices.append({RAM_LIMIT: str(goal.ram_bytes)} | self._fastest)
        choices.append(choices[-1] | {"objective": "flash"} | goal.options)
        plans = []
        for at, options in enumerate(choices):
            if options not in choices[:at]:
                plain, packed = (
                    planner.plan(limits, each, start) for each in (options, PACKED | options)
                )
                ours = _ratio_over_limits(packed.sizes, limits), packed.divergence / _WORTH_PACKING
                better = ours < (_ratio_over_limits(plain.sizes, limits), plain.divergence)
                plans.append(packed if better else plain)
        nearest = min(_ratio_over_limits(plan.sizes, limits) for plan in plans)
        plans = [plan for plan in plans if _ratio_over_limits(plan.sizes, limits) == nearest]
        # Slower kernels are for meeting the limit on the loss, and not for a fraction of it.
        best = plans[self._compressor.best_plan([(p.divergence, p.sizes.cycles) for p in plans], 1)]
        yield best
        other = min(plans, key=self._predict_loss)
        if self._predict_loss(other) < _CLEARLY * self._predict_loss(best):
            yield other

    def _try_smaller_size_targets(
        self, compressor: Compressor, state: NetworkState, first: Plan, limits: Sizes
    ) -> None:
        options = dict(first.options)
        plan = first
        state = compressor.retrain_if_needed(state)
        lower = [_tighten_limits(limits, *each) for each in _SIZE_TARGETS]
        if self._request.front:
            reached = min(limits.flash, self.plain.form.flash_bytes)
            lower += [replace(lower[-1], flash=int(reached * share)) for share in _FRONT]
        if costs.packs_weights(options):
            self._add_variant(compressor.quantise_to_fit(state, first, int(limits.flash * _ABOVE)))
        for at, size_target in enumerate(lower):
            if at == len(_SIZE_TARGETS):
                options = PACKED | options
            if at and not first.sizes.within(lower[0]):
                return  # the nearest form has been made
            plan = _plan_smaller(compressor.planner, plan, size_target, options) if at else plan
            state = compressor.retrain_if_needed(compressor.prune_and_refit(state, plan.widths))
            self._add_variant(compressor.quantise_to_fit(state, plan, size_target.flash))

    def _add_variant(self, new: CompressedVariant) -> None:
        if all(new.model != old.model for old in self._found):
            names = [old.form.name for old in self._found]
            name = new.form.name
            if name in names:
                name += f"-{len(names) + 1}"
            self._report_best(new := replace(new, form=new.form.model_copy(update={"name": name})))
            self._found.append(new)

    def _report_best(self, new: CompressedVariant) -> None:
        best = all(self._ranking_key(new.form) < self._ranking_key(old.form) for old in self._found)
        if best and self._original.smaller_flash(new.form) is None:
            self._watcher.found(new)

    def _ranking_key(self, form: Form, slack: float = 1.0) -> tuple[float, float, float]:
        limits = replace(self._limits, flash=int(self._limits.flash * slack))
        smaller = self._shrinking and form.expected_loss <= _AIM * self._allowed
        floor = 1 + 1e-9 if slack == 1 else 1.0
        excess = 1 if form.fits else max(_variant_sizes(form).max_ratio_to_limits(limits), floor)
        if self._request.goal.fastest:  # the fastest that is likely to pass, and then slower ones
            likely = self._is_likely_to_pass(form)
            return excess, form.cycles if likely else float("inf"), form.expected_loss
        return excess, form.flash_bytes if smaller else float("inf"), form.expected_loss

    def _ranked_variants(self) -> tuple[CompressedVariant, ...]:
        # A compile job may find that a variant fits although its estimate is slightly too large.
        slack = 1.0 if self._request.judge else _ABOVE + 0.005
        forms = [each for each in self._found if self._original.smaller_flash(each.form) is None]
        if not forms:
            least = min((each.form for each in self._found), key=lambda form: form.flash_bytes)
            raise UnsupportedModel(
                f"{self._request.model_name}: compressing makes it no smaller, so nothing was "
                f"written: its float module takes about {self._original.smaller_flash(least):,} B "
                f"of flash, and the smallest int8 form {least.flash_bytes:,} B; compile it as it "
                "is, with --objective flash"
            )
        forms.sort(key=lambda each: self._ranking_key(each.form, slack))
        good = next((each for each in forms if self._meets_all_limits(each.form)), forms[0])
        if good is not forms[0]:
            self.notes.append(
                f"form {forms[0].form.name} was preferred, but lost too much; {good.form.name} was "
                "then chosen on the samples that also measure its loss, so that loss may be "
                "slightly underestimated"
            )
        return (good, *(each for each in forms if each is not good))

    def _meets_all_limits(self, form: Form) -> bool:
        """Return whether a compressed variant fits, and its measured loss meets all limits."""
        return form.fits and form.loss is not None and self._is_acceptable(form.loss)

    def _is_acceptable(self, loss: Loss) -> bool:
        return judging.is_acceptable(loss, self._request.goal.max_loss, self._request.criteria)


def _plan_smaller(planner: Planner, above: Plan, target: Sizes, options: dict[str, str]) -> Plan:
    """Return the plan for a smaller size target. Rounding is quick; pruning needs training."""
    same = planner.forecast(above, target.flash)
    new = planner.plan(target, options, above.widths)
    enough = same.sizes.within(target) and same.divergence <= _WORTH_TRAINING * new.divergence
    return same if enough else new


def _ratio_over_limits(sizes: Sizes, limits: Sizes) -> float:
    return max(sizes.max_ratio_to_limits(limits), 1) if sizes.possible else float("inf")


def _variant_sizes(form: Form) -> Sizes:
    return Sizes(form.flash_bytes, form.ram_bytes, form.instructions)


def _tighten_limits(limits: Sizes, flash: float, ram: int, instructions: float) -> Sizes:
    less = min(ram, limits.ram * ram // 2048)
    return Sizes(
        int(limits.flash * flash), limits.ram - less, int(limits.instructions * instructions)
    )
