"""Carries out the steps of compressing a model: pruning, distillation, rounding and evaluation.

The teacher is the original network. A student is another architecture that learns to imitate it.
A variant is one compressed int8 model, and its `Form` records its sizes and loss. "Loss" is lost
accuracy, predicted from the divergence of the outputs. "Work" is computing effort, in equivalents
of a multiply-accumulate. `task.fitting` are the training samples, `task.choosing` the validation
samples, and `task.checking` the held-out test set.

A "head" is a tensor at which two networks are compared, and a "term" is the divergence there. A
`Probe` measures the divergence from a network on fixed samples. `Widths` are the numbers of
channels that stay in each prunable group. "Packed" weights are stored with a Huffman code. The two
numbers after a work budget in a call are the minimum and the maximum number of samples.
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from dataclasses import dataclass, replace
from functools import cached_property, partial

import numpy as np

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compression import (
    MIN_STUDENT_SAMPLES,
    USUAL_LOSS,
    Form,
    Loss,
    Measure,
    Student,
)
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.summary import summarise
from tinymlaas.prepare.compression import (
    bit_allocation,
    channels,
    costs,
    distillation,
    divergence,
    initialisation,
    judging,
    rare_classes,
    record,
    repair,
    running,
    variation,
)
from tinymlaas.prepare.compression.costs import ModuleCosts, Options
from tinymlaas.prepare.compression.divergence import Probe
from tinymlaas.prepare.compression.equalising import equalise
from tinymlaas.prepare.compression.float_layers import choose_float_layers
from tinymlaas.prepare.compression.hints import build_hint_terms
from tinymlaas.prepare.compression.labelled_pool import KnownSamples, LabelledPool, label_pool
from tinymlaas.prepare.compression.network import Inputs, Network
from tinymlaas.prepare.compression.own_state import play_with_own_state
from tinymlaas.prepare.compression.planning import (
    CompressionPlan,
    Planner,
    Widths,
    estimate_weight_bytes,
)
from tinymlaas.prepare.compression.ranking import rank_channels
from tinymlaas.prepare.compression.request import CompressedVariant, CompressionRequest, Watcher
from tinymlaas.prepare.compression.rounding import QuantisationGrid
from tinymlaas.prepare.compression.source import list_samples
from tinymlaas.prepare.compression.task import CompressionTask
from tinymlaas.prepare.compression.time_axis import TimeLayout, find_time_layout
from tinymlaas.prepare.compression.writing import ModelWriter, Ranges
from tinymlaas.prepare.quantise import deviation
from tinymlaas.prepare.quantise.integer_model import run_integer_model
from tinymlaas.prepare.quantise.playback import estimate_call_work

# Work, as `running.macs_per_sample` counts it, for one pass over samples or for a whole training.
_QUICK_PASS_WORK = 1e9
_PROBE_WORK = 3e9
_FIT_WORK = 1e10
_TRAINING_WORK = 2.8e12
_EXACT_EVALUATION_WORK = 4e9  # for evaluating with the slow microcontroller kernels
_MAX_STEPS = 4000
_MIN_TRAINING_STEPS = 40
# Fine-tuning after a small further pruning takes these shares of the steps and the learning rate.
_FINE_TUNE_STEPS_FACTOR = 0.05
_FINE_TUNE_RATE_FACTOR = 0.2
# Of the work that pruning's training may take: what one student may.
_STUDENT_SHARE = 0.25
_MAX_STUDENT_STEPS = 5000
_MIN_STUDENT_WORK = 3e11
# How often each sample of the labelled pool is drawn in a student's whole training.
_DRAWS_PER_SAMPLE = 3
# The activation range assumed for untrained layers. Any range will do for a size estimate.
_UNTRAINED_RANGE = (-4.0, 4.0)
# This is below 1 because many changed answers were wrong before.
_ACCURACY_LOST_PER_CHANGED_ANSWER = 0.5
_NEGLIGIBLE_LOSS = 0.02  # of the loss allowed: less is worth neither training nor time
_MAX_LOSS_TRADED_FOR_SPEED = 0.02  # a wider limit on the loss buys no more time
# Above this share of the allowed loss, the measured loss may well exceed the limit.
_SAFE_LOSS_SHARE = 0.8
_MAX_PROGRESS_REPORTS = 10
_MIN_STEPS_BETWEEN_REPORTS = 100


@dataclass(frozen=True, eq=False)
class NetworkState:
    """A float network during compression. `fresh` means that it was pruned but not
    yet retrained.
    """

    network: Network
    widths: Widths
    distilled: bool = False
    fresh: bool = False


@dataclass(frozen=True, eq=False)
class _QuantisationStats:
    """The activation ranges and weight grids that are needed to quantise a float network."""

    ranges: Ranges
    grids: dict[int, QuantisationGrid]


class Compressor:
    """Prunes, distils and quantises one model. Keeps the original as the teacher.

    `base` is the network that all compressed variants are derived from. If that is not the
    original, `student` says how it was made.
    """

    def __init__(
        self, request: CompressionRequest, task: CompressionTask, watcher: Watcher
    ) -> None:
        """Equalise the model's channel ranges, and train the student model if the user gave one."""
        self._request = request
        self._task = task
        self._watcher = watcher
        # Caches for `_measure_stats` and `_bit_prices`.
        self._stats: dict[Network, _QuantisationStats] = {}
        self._prices: dict[Network, bit_allocation.RoundingCosts] = {}
        # The length of the next whole training, as a multiple of the normal length.
        self._training_length = request.effort
        # The name of the interpreter that last measured a loss.
        self.judge: str | None = None
        # The loss of accuracy that a variant may have.
        self.allowed = USUAL_LOSS if request.goal.max_loss is None else request.goal.max_loss
        watcher.report_stage("equalising channels")
        classified_count = running.sample_budget(task.original, _FIT_WORK, 16, len(task.fitting[0]))
        # The rows of the training samples, with rare classes repeated; None if no class is rare.
        self._rows = rows = rare_classes.choose_rows(task.original, task.fitting, classified_count)
        self._fitting = task.fitting if rows is None else running.take_rows(task.fitting, rows)
        calibration_samples = self._subsample(task.original, _PROBE_WORK, 32, 512)
        teacher = equalise(task.original, calibration_samples)
        # `_heads` are the divergence terms at the outputs, and `_parts` adds those before operators
        # without a gradient. For a student both may be replaced, while `_teacher_terms` keeps the
        # terms of the original.
        self._heads = divergence.terms(teacher, calibration_samples, teacher.heads, task.meanings)
        self._parts = (
            *self._heads,
            *divergence.terms(teacher, calibration_samples, divergence.barrier_heads(teacher)),
        )
        self._teacher_terms = self._parts
        # The augmentations of samples that are safe for this model.
        self._variation = variation.find_safe(
            teacher, self._heads, self._subsample(teacher, _QUICK_PASS_WORK, 16)
        )
        self._teacher = distillation.Teacher(teacher, self._fitting, self._variation)
        self._validation_probe = Probe(teacher, self._heads, self._validation_samples(teacher))
        self.estimator = costs.VariantEstimator(request)
        self.student: Student | None = None
        # Augmented samples with the teacher's answers; see `_load_examples`.
        self._pool: LabelledPool | None = None
        self._prefix = ""  # of the variants' names
        if task.student is None:
            self._set_base(teacher)
            return
        goal = request.goal
        if goal.plain_instructions or goal.own_memory:  # what was measured is the original's
            self._set_base(teacher)
            self.estimate_untrained(self.base, {"objective": goal.objective, **goal.options})
        trained = self._train_given_student(task.student)
        self.student = self._describe_student(generated=False)
        self._set_base(trained)

    def _set_base(self, network: Network) -> None:
        """Make `network` the one that variants are derived from."""
        request = self._request
        task = self._task
        if self.student is not None:
            network = equalise(network, self._subsample(network, _PROBE_WORK, 32, 512))
        self._writer = ModelWriter(task.written, self._subsample(network, _FIT_WORK, 64, 1000))
        ranges = self._writer.calibrate(network)
        floats = choose_float_layers(network, request, task, self._writer, ranges)
        self.base = replace(network, floats=floats) if floats else network
        self._ranges = {self.base: ranges}
        self._channels = channels.trace_channels(self.base)
        widths = tuple(map(len, self._channels.groups))
        # The base network with all its channels.
        self.whole = NetworkState(self.base, widths, self.student is not None)

    def with_student(self, network: Network, name: str) -> Compressor:
        """Return a compressor for a generated student; its variants' names begin with `name`."""
        compressor = copy(self)
        # The cached planner belongs to the old base network.
        vars(compressor).pop("planner", None)
        compressor.student = self._describe_student(generated=True)
        compressor._prefix = name
        compressor._parts = compressor._teacher_terms = self._heads
        compressor._set_base(network)
        return compressor

    def _describe_student(self, *, generated: bool) -> Student:
        return Student(
            samples=len(self._task.fitting[0]),
            generated=generated,
            labels=self._pool is not None and self._pool.corrected,
            recordings=self._pool is not None and self._task.raw is not None,
        )

    @cached_property
    def layout(self) -> TimeLayout | None:
        """Where time runs in the original's input; None if it does not."""
        request = self._request
        teacher = self._teacher.network
        if not teacher.trainable:
            return None
        module = request.module.with_features(request.features).summary if request.module else None
        samples = self._subsample(teacher, _QUICK_PASS_WORK, 16)
        return find_time_layout(teacher, self._teacher_terms[: len(self._heads)], samples, module)

    @property
    def may_stream(self) -> bool:
        """Whether the result is a file, which the user may later compile as a stream."""
        # `judge` is unset in a compile job, whose result is a module and not a model file.
        return self._request.judge

    @property
    def has_state(self) -> bool:
        """Whether the module feeds some of the original's outputs back to its inputs."""
        stream = self._request.module.summary.stream if self._request.module else None
        return stream is not None and bool(stream.state)

    @property
    def has_barriers(self) -> bool:
        """Whether some layers lie before an operator without a gradient."""
        return len(self._parts) > len(self._heads)

    @cached_property
    def _student_work(self) -> float:
        teacher = self._teacher.network
        # The work of retraining a pruned original. One student may take a share of it.
        pruning = min(
            _MAX_STEPS * distillation.estimate_step_work(teacher, teacher), _TRAINING_WORK
        )
        return max(_STUDENT_SHARE * pruning, _MIN_STUDENT_WORK)

    def _load_examples(self) -> distillation.ExampleSource:
        """Return what students learn from: for a signal, a pool that is labelled on first use."""
        if self._pool is not None:
            return self._pool
        if self.layout is None:
            return self._teacher
        task = self._task
        rows = self._rows
        known_samples = KnownSamples(task.labels, task.raw)
        if rows is not None:
            labels = None if task.labels is None else task.labels[rows]
            known_samples = KnownSamples(labels, task.raw and task.raw.take(rows))
        draws = _MAX_STUDENT_STEPS * distillation.NEW_BATCH * self._request.effort
        reported = set[int]()

        def report(done: int, count: int) -> None:
            if (quarter := 4 * done // count) not in reported:
                reported.add(quarter)
                self._watcher.report_stage(f"labelling varied samples: {done:,} of {count:,}")

        heads = self._teacher_terms[: len(self._heads)]
        pool_size = int(draws / _DRAWS_PER_SAMPLE)
        # The pool is kept, so that all students share it.
        self._pool = label_pool(self._teacher, heads, self.layout, known_samples, pool_size, report)
        return self._pool

    def warn_of_few_samples(self) -> None:
        """Warn, before any student is trained, if it has few samples to learn from."""
        if (count := len(self._task.fitting[0])) < MIN_STUDENT_SAMPLES:
            self._watcher.report_warning(
                f"only {count:,} samples of --calibration are left to learn from: a new network "
                f"needs {MIN_STUDENT_SAMPLES:,} or more"
            )

    def standardise(self, student: Network) -> Network:
        """Return an untrained `student` with good starting weights."""
        samples = self._subsample(self._teacher.network, _PROBE_WORK, 32)
        heads = self._teacher_terms[: len(self._heads)]
        teacher_outputs = divergence.run_outputs(self._teacher.network, heads, samples)
        return initialisation.standardise(student, samples, teacher_outputs)

    def train_student(
        self, network: Network, share: float, name: str = "", rate: float = distillation.NEW_RATE
    ) -> Network:
        """Train `network` for a `share` of a student's training; a `name` shows the progress."""
        examples = self._load_examples()
        batch = distillation.NEW_BATCH
        teacher = None
        work = self._student_work
        # Without a pool, the teacher must run in every step of the training.
        if examples is self._teacher:
            teacher = self._teacher.network
            work = _TRAINING_WORK
            batch = distillation.BATCH
        steps = min(
            work / distillation.estimate_step_work(teacher, network, batch), _MAX_STUDENT_STEPS
        )
        steps = max(int(steps * share * self._request.effort), _MIN_TRAINING_STEPS)
        report = partial(self._report_step, f"training {name}", steps) if name else lambda _: None
        pairs = list(zip(self._teacher_terms, self._heads, strict=False))
        return distillation.distil_student(
            teacher=examples,
            student=network,
            pairs=pairs,
            steps=steps,
            report=report,
            rate=rate,
            batch_size=batch,
        )

    def _report_step(self, stage: str, steps: int, step: int) -> None:
        if not step % max(-(-steps // _MAX_PROGRESS_REPORTS), _MIN_STEPS_BETWEEN_REPORTS):
            self._watcher.report_stage(f"{stage}: step {step:,} of {steps:,}")

    def estimate_untrained(self, network: Network, options: Options) -> ModuleCosts:
        """Estimate the sizes of a network that has the values of `base`, and perhaps new ones."""
        ranges = dict.fromkeys((node.output for node in network.nodes), _UNTRAINED_RANGE)
        model = self._writer.quantise(network, ranges | dict(self._ranges[self.base]))
        return self.estimator.sizes(network, model, options)

    @cached_property
    def _unvaried_validation_probe(self) -> Probe:
        teacher = self._teacher.network
        count = running.sample_budget(teacher, _FIT_WORK, 16, 1024)
        real_samples = running.take_rows(self._task.choosing, slice(count))
        return Probe(teacher, self._teacher_terms[: len(self._heads)], real_samples)

    def _validation_samples(self, teacher: Network) -> Inputs:
        """Return the validation samples by which variants are compared, plus augmented copies."""
        count = running.sample_budget(teacher, _FIT_WORK, 16, 1024)
        real_samples = rare_classes.oversample_rare_classes(teacher, self._task.choosing, count)
        # The few samples of a rare class say little, unless there are new ones around them.
        vary = (
            self._variation.shift_flip
            if real_samples is self._task.choosing
            else self._variation.augment
        )
        varied_samples = vary(real_samples, count, np.random.default_rng(0))
        return [
            np.concatenate(both)[:count] for both in zip(real_samples, varied_samples, strict=True)
        ]

    def _subsample(self, network: Network, work: float, least: int, max_count: int = 256) -> Inputs:
        """Return as many training samples as `network` can run within the compute budget `work`."""
        count = running.sample_budget(network, work, least, max_count)
        return running.take_rows(self._fitting, slice(count))

    def _augment(self, network: Network, work: float, max_count: int = 4096) -> Inputs:
        """Return training samples for the compute budget `work`, augmented if there are too few."""
        count = min(
            running.sample_budget(network, work, 32, max_count), repair.max_samples(network)
        )
        return self._variation.top_up_with_augmented(self._fitting, count)

    def _train_given_student(self, student: Network) -> Network:
        """Train the user's student: from new weights if it is untrained, or else from its own."""
        samples = self._subsample(student, _PROBE_WORK, 32)
        teacher_heads = self._heads
        # Compare at the student's own tensors, but interpret them as the teacher's.
        self._heads = self._parts = tuple(
            replace(term, head=replace(head, kind=term.head.kind))
            for term, head in zip(self._heads, student.heads, strict=True)
        )
        teacher_outputs = divergence.run_outputs(self._teacher.network, teacher_heads, samples)
        student_outputs = divergence.run_outputs(student, self._heads, samples)
        if initialisation.is_untrained(teacher_heads, teacher_outputs, student_outputs):
            self.warn_of_few_samples()
            return self.train_student(self.standardise(student), 1.0, "the student")
        trained = self.train_student(student, 1.0, "the student", distillation.RATE)
        return min(student, trained, key=self.expected_loss)

    def to_loss(self, output_divergence: float) -> float:
        """Convert a divergence from the original's outputs into the expected loss of accuracy."""
        return divergence.to_loss(
            self._heads, output_divergence, self._task.checking.original_loss.measure
        )

    def best_plan(
        self, plans: Sequence[tuple[float, float]], slight: float = _NEGLIGIBLE_LOSS
    ) -> int:
        """Return the index of the best compression plan among (divergence, run time) pairs.

        That is the most accurate. If the objective is latency, a faster one may lose a little more:
        half as much again, and a `slight` share of the loss allowed.
        """
        losses, times = np.array(
            [(self.to_loss(plan_divergence), time) for plan_divergence, time in plans]
        ).T
        if self._request.goal.objective != "latency":
            return int(losses.argmin())
        tolerance = slight * min(self.allowed, _MAX_LOSS_TRADED_FOR_SPEED)
        overshoot = np.maximum(losses / max(_SAFE_LOSS_SHARE * self.allowed, 1e-9), 1)
        accurate_enough = losses <= 1.5 * losses.min() + tolerance
        # Minimise loss times run time, with a penalty for a loss near or above the limit.
        return int(
            np.where(accurate_enough, (losses + tolerance) * times * overshoot**2, np.inf).argmin()
        )

    def expected_loss(self, network: Network) -> float:
        """Return the accuracy loss of `network` as predicted from the validation samples."""
        return self.to_loss(self._validation_probe.measure(network, parts=self._heads))

    @cached_property
    def planner(self) -> Planner:
        """The planner that chooses how many channels of the `base` network to prune."""
        self._watcher.report_stage("ranking channels")
        base = self.base
        ranges = self._measure_stats(self.base).ranges
        groups = max(len(self._channels.groups), 1)
        # Every group is probed, so the samples become fewer as the groups become more.
        probe = Probe(base, self._heads, self._augment(base, 2 * _PROBE_WORK / groups**0.5, 256))
        rankings = rank_channels(
            base, self._channels, self._parts, self._augment(base, 2 * _PROBE_WORK), probe
        )

        def estimate(network: Network, options: Options) -> ModuleCosts:
            return self.estimator.sizes(network, self._writer.quantise(network, ranges), options)

        return Planner(
            base, self._channels, rankings, self._bit_prices(base), estimate, self.best_plan
        )

    def prune_and_refit(self, state: NetworkState, widths: Widths) -> NetworkState:
        """Prune the network of `state` to `widths` channels, and refit its weights
        to compensate.
        """
        if widths == state.widths:
            return state
        self._watcher.report_stage("pruning and repairing")
        old, new = self.planner.kept_masks(state.widths), self.planner.kept_masks(widths)
        # The masks are over the base's channels. Restrict them to those that `state` still has.
        keep_masks = {value: mask[old[value]] for value, mask in new.items()}
        smaller = channels.prune(state.network, keep_masks)
        inputs = self._augment(state.network, _FIT_WORK)
        network = repair.refit_weights(state.network, smaller, inputs, keep_masks)
        return NetworkState(network, widths, state.distilled, fresh=True)

    def needs_distillation(self, state: NetworkState) -> bool:
        """Return whether the last pruning lost enough accuracy to make distillation worthwhile."""
        may_distil = state.fresh and self._request.effort > 0
        return may_distil and self.expected_loss(state.network) > _NEGLIGIBLE_LOSS * min(
            self.allowed, _MAX_LOSS_TRADED_FOR_SPEED
        )

    def retrain_if_needed(self, state: NetworkState) -> NetworkState:
        """Retrain a pruned network by distillation, unless pruning lost too little to be
        worth it.
        """
        if not self.needs_distillation(state):
            return replace(state, fresh=False)
        if self.student is not None:
            share = _FINE_TUNE_STEPS_FACTOR if self.student.generated else self._halve_length()
            new = self.train_student(state.network, share, "the pruned student", distillation.RATE)
            network = min(state.network, new, key=self.expected_loss)
        elif state.distilled and state.widths != self.whole.widths:
            network = self._distil(state.network, _FINE_TUNE_STEPS_FACTOR, _FINE_TUNE_RATE_FACTOR)
        else:
            network = self._distil(state.network, 1.0, 1.0)
        if network is state.network:
            return replace(state, fresh=False)
        return NetworkState(
            equalise(network, self._subsample(network, _PROBE_WORK, 32, 512)), state.widths, True
        )

    def _halve_length(self) -> float:
        """Halve each further whole training, so that their total is bounded; return its share."""
        self._training_length /= 2
        return self._training_length / self._request.effort

    def _distil(self, network: Network, length: float, rate: float) -> Network:
        """Distil `network` from the teacher; return it unchanged if training made it worse.

        `length` and `rate` are factors on the usual number of steps and learning rate.
        """
        steps = int(
            _TRAINING_WORK / distillation.estimate_step_work(self._teacher.network, network)
        )
        steps = max(
            int(min(steps, _MAX_STEPS) * length * self._training_length), _MIN_TRAINING_STEPS
        )
        if length == 1:
            self._halve_length()
        report = partial(self._report_step, "distilling", steps)
        rate *= distillation.RATE
        term_pairs = list(zip(self._teacher_terms, self._parts, strict=False))
        samples = self._subsample(network, _QUICK_PASS_WORK, 16)
        term_pairs += build_hint_terms(self._teacher.network, network, samples)
        trained = distillation.distil_student(
            self._teacher, network, term_pairs, steps, report, rate
        )
        return min(network, trained, key=self.expected_loss)

    def _measure_stats(self, network: Network) -> _QuantisationStats:
        if network not in self._stats:
            ranges = self._ranges.get(network) or self._writer.calibrate(network)
            inputs = self._augment(network, 2 * _PROBE_WORK)
            grids = bit_allocation.build_quantisation_grids(network, self._parts, inputs, ranges)
            self._stats[network] = _QuantisationStats(ranges, grids)
        return self._stats[network]

    def _bit_prices(self, network: Network) -> bit_allocation.RoundingCosts:
        if network not in self._prices:
            self._watcher.report_stage("measuring how each layer tolerates fewer bits")
            probe = Probe(network, self._heads, self._augment(network, _PROBE_WORK, 512))
            grids = self._measure_stats(network).grids
            inputs = self._augment(network, _PROBE_WORK)
            self._prices[network] = bit_allocation.measure_prices(network, grids, inputs, probe)
        return self._prices[network]

    def baseline_int8_variant(self, options: Options) -> CompressedVariant:
        """Return the baseline variant of the model: unpruned, with ordinary 8-bit weights."""
        return self._make_variant(
            self.whole, self._round_weights(self.base, {}, _PROBE_WORK), options
        )

    def quantise_to_fit(
        self, state: NetworkState, plan: CompressionPlan, flash: int, *, quickly: bool = False
    ) -> CompressedVariant:
        """Quantise the network of `state` with as many bits per weight as `flash` bytes allow."""
        network = state.network
        work = _PROBE_WORK if quickly else _FIT_WORK
        # Fewer bits save nothing unless the weights are packed.
        if not costs.packs_weights(plan.options):
            return self._make_variant(state, self._round_weights(network, {}, work), plan.options)
        weights, outputs = np.array(
            [(node.weight_array.size, len(node.bias_array)) for node in network.trainable]
        ).T
        allocate = partial(
            self._bit_prices(network).allocate_bits, weights, outputs, unpacked=plan.sizes.unpacked
        )
        # A first rounding, with few samples, shows how far the allocation's sizes are off.
        first_allocation = allocate(flash - plan.overhead)
        rounded = self._round_weights(network, first_allocation.levels, _PROBE_WORK)
        model = self._writer.quantise(rounded, self._measure_stats(network).ranges)
        overhead = self.estimator.sizes(rounded, model, plan.options).flash - first_allocation.size
        rounded = self._round_weights(network, allocate(flash - overhead).levels, work)
        return self._make_variant(state, rounded, plan.options)

    def _round_weights(self, network: Network, levels: dict[int, float], work: float) -> Network:
        """Round each layer at its coarseness in `levels`; a layer without one gets plain int8."""
        self._watcher.report_stage("rounding weights")
        grids = self._measure_stats(network).grids
        rounders = {
            key: grid.make_rounder(levels.get(key, 0.0))
            for key, grid in grids.items()
            if key not in network.floats
        }
        return repair.refit_weights(network, network, self._augment(network, work), None, rounders)

    def _make_variant(
        self, state: NetworkState, rounded: Network, options: Options
    ) -> CompressedVariant:
        """Write the `rounded` network as a model file, with its name, sizes and expected loss."""
        request = self._request
        model = self._writer.quantise(rounded, self._measure_stats(state.network).ranges)
        sizes = self.estimator.sizes(rounded, model, options)
        layers = record.describe_layer_changes(
            self.base, rounded, self._channels, sizes.unpacked, distilled=state.distilled
        )
        weight_count, base_weight_count = (
            sum(n.weight_array.size for n in network.trainable) for network in (rounded, self.base)
        )
        bits = 8 * estimate_weight_bytes(rounded, sizes) / weight_count
        # A name has the student, the share of the weights that is left, and their mean bits.
        name = [self._prefix] if self._prefix else []
        name += (
            [f"{max(weight_count / base_weight_count, 0.01):.0%}"]
            if weight_count < base_weight_count
            else []
        )
        name += [f"{bits:.1f}-bit"] if bits < 7.95 else []
        expected_loss = self.expected_loss(rounded)
        if request.goal.fastest:
            # Here the figure decides, and does not only rank. For a very sure classifier the
            # divergence overstates it, and no more accuracy can be lost than classes change.
            # Varied samples may be harder than any real one, but they are more.
            probes = self._validation_probe, self._unvaried_validation_probe
            changed_share = min(
                probe.measure_disagreement(rounded, self._heads) for probe in probes
            )
            labelled = self._task.checking.original_loss.measure is Measure.ACCURACY
            expected_loss = min(
                expected_loss,
                changed_share * (_ACCURACY_LOST_PER_CHANGED_ANSWER if labelled else 1),
            )
        form = Form(
            name="-".join(name) or "8-bit",
            options=dict(options),
            flash_bytes=sizes.flash,
            ram_bytes=sizes.ram,
            instructions=sizes.instructions,
            cycles=sizes.cycles,
            fits=sizes.within(costs.effective_limits(request.goal, request.target)),
            expected_loss=expected_loss,
            layers=layers,
            loss=self.measure_loss(model) if request.judge else None,
            student=self.student,
            feature_cycles=self.estimator.feature_cycles,
        )
        as_onnx = request.format is ModelFormat.ONNX
        return CompressedVariant(self._writer.convert_to_onnx(model) if as_onnx else model, form)

    def measure_loss(self, model: bytes) -> Loss:
        """Return what the int8 TFLite `model` loses on the held-out samples, in an interpreter."""
        self._watcher.report_stage("measuring the loss")
        checking = self._task.checking
        summary = summarise(model, ModelFormat.TFLITE)
        # `play` feeds the held-out samples to a function that runs the model.
        play: deviation.Play
        if (inspection := self._request.module) is not None:
            module = inspection.with_features(self._request.features).summary
            play = partial(play_with_own_state, module, self._request, self._task)
            work = (int(checking.indices.max()) + 1) * estimate_call_work(module)
        else:
            samples = list_samples(self._task.checked, checking.indices.tolist())
            play = partial(deviation.run_each, samples)
            work = len(samples) * running.macs_per_sample(self.base)
        if work <= _EXACT_EVALUATION_WORK:
            outputs, self.judge = run_integer_model(model, summary, play)
        else:
            runner = TfliteReference(model, fast=True)
            outputs = play(deviation.with_real_values(runner.run, summary.inputs, summary.outputs))
            self.judge = runner.name
        return judging.measure_loss(checking, outputs, self._request.criteria.limits)
