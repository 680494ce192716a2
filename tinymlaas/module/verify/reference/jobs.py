"""Sandboxed jobs that choose test inputs and compute their expected outputs and tolerances.

A *reference* is an interpreter that runs the model on this machine. Modules must match the first
one, and a second one cross-checks it on a few samples (see `runners`). The *golden* inputs ship in
the module. The *watch* is the set of intermediate tensors that guides the search for inputs, and a
*tensor id* is the index of its operator and of that operator's output.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property
from itertools import chain, count, islice

import numpy as np

from tinymlaas.contract.errors import Rejection, UnsupportedModel
from tinymlaas.contract.front_ends.features import FrontEnd
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.front_ends.stream import Stream
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.coverage import MAX_WATCHED_CLASSES
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import QUANTIZED_STEPS, QUANTIZED_TOLERANCE, float_tolerances
from tinymlaas.models.reference import Reference, TensorId, list_tensor_ids
from tinymlaas.models.sample_inputs import golden_inputs
from tinymlaas.module.golden_vectors import stack
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.activity import WatchedTensors
from tinymlaas.module.verify.reference.decisions import classify, guess_scores_output
from tinymlaas.module.verify.reference.front_ends import find_readings, make_signals
from tinymlaas.module.verify.reference.hints import Hints, Tracer
from tinymlaas.module.verify.reference.inner_tensors import InnerTensors, plan_inner_tensors
from tinymlaas.module.verify.reference.input_search import NEVER, InputSearch, Run
from tinymlaas.module.verify.reference.onnx_hints import onnx_hints
from tinymlaas.module.verify.reference.random_inputs import InputGenerator, Sample, raise_contrast
from tinymlaas.module.verify.reference.rounding_tolerance import measure_rounding_error
from tinymlaas.module.verify.reference.runners import ModelFiles, RuntimeFactory
from tinymlaas.module.verify.reference.sequences import SequenceSearch, find_telling_start
from tinymlaas.module.verify.reference.singularities import needs_non_negative_inputs
from tinymlaas.module.verify.reference.streams import split_into_hops
from tinymlaas.module.verify.reference.tflite_hints import tflite_hints
from tinymlaas.module.verify.sample_errors import Errors, sample_errors

_CROSS_CHECKED_SAMPLES = 12
_MAX_WATCHABLE = 1024  # tensors
_FLOAT_MARGIN = 10  # two references may differ by this many times a module's tolerance
# For a quantised model, the shares of the range above which an error is notable, and gross.
_STEP_BOUNDS = (0.02, QUANTIZED_TOLERANCE)
_MIN_GROSS_SHARE = 0.25  # references differ by much if this share of the samples has a gross error

Opener = Callable[[], Reference]

_ONLY_USUAL_INPUTS = (
    "the reference failed on unusual inputs, so only a few ordinary ones were generated; "
    "samples in --data make the check stronger"
)


class Effort(StrEnum):
    """How much reference checking to attempt. It is lowered after an interpreter crashes.

    `BOTH` uses two references. `ONE_REFERENCE` uses only the first, on the model's static form.
    `PLAIN` also skips the search for unusual inputs.
    """

    BOTH = "both"
    ONE_REFERENCE = "one"
    PLAIN = "plain"


@dataclass(frozen=True)
class ReferenceOutputs:
    """A reference runtime's outputs, as (samples, …), and whether modules must match exactly."""

    name: str
    outputs: list[Array]
    exact: bool

    def head(self, count: int) -> ReferenceOutputs:
        """Return the reference runtime's outputs for only the first `count` samples."""
        return replace(self, outputs=[output[:count] for output in self.outputs])


@dataclass(frozen=True)
class GoldenVectors:
    """The test inputs and the expected outputs for a module.

    Attributes:
        inputs: An array for each input tensor, as (samples, …).
        answers: The expected outputs.
        second: The other reference's answers for the first few samples.
        as_given: Whether the reference ran the user's own file, and not only its static form.
        needed: How many of the first inputs it takes to reach all leaves of trees and rows of
            tables. There may be fewer inputs.
        remark: A note for the user, for example if the references differ.
        inner: The intermediate tensors of an exact reference.
        searched: The calls of the model that it took to find the inputs.
    """

    inputs: list[Array]
    answers: ReferenceOutputs
    second: ReferenceOutputs | None = None
    as_given: bool = True
    needed: int = 0
    remark: str = ""
    inner: InnerTensors = field(default_factory=InnerTensors)
    searched: int = 0


def generate_vectors(files: ModelFiles, effort: Effort) -> GoldenVectors:
    """Generate a model's golden and additional test inputs, and compute their expected outputs.

    Raises:
        UnsupportedModel: no reference can run the model.
        InvalidModel: its outputs are not those that it declares.
    """
    summary = files.summary
    if isinstance(summary.front_end, ScaleFrontEnd):
        return _scaled_test_vectors(files, summary.front_end, effort)
    if summary.front_end is not None and summary.front_end.continuous:
        return _signal_test_vectors(files, summary.front_end, effort)
    if summary.stream is not None:
        return _stream_test_vectors(files, summary.stream, effort)
    if not summary.inputs or not budget.extra_count(summary):
        samples = golden_inputs(summary, budget.GOLDEN_SAMPLES)
        runner = _ReferenceRunner(files, None, samples[0], effort, sequence=True)
        if budget.contrast_count(summary) and effort is not Effort.PLAIN:
            samples += _try_contrast_input(summary, samples[0], runner.open_fastest().run)
        return runner.run_checked(samples)
    hints = find_input_hints(files)
    non_negative = effort is Effort.BOTH and needs_non_negative_inputs(files)
    generator = InputGenerator(summary, hints, non_negative=non_negative)
    golden, _ = generator.generate_golden_inputs(budget.GOLDEN_SAMPLES)
    runner = _ReferenceRunner(files, generator, golden[0], effort, sequence=True)
    if effort is Effort.PLAIN:
        vectors = runner.run_checked(golden)
        return replace(vectors, remark=vectors.remark or _ONLY_USUAL_INPUTS)
    watch = runner.choose_watch(golden[0])
    run = runner.open_fastest(watch.tensor_ids).run
    search = InputSearch(summary, generator, run, watch)
    selection = search.choose(replace_golden=not summary.stateful)
    samples = [*selection.golden, *selection.further]
    if budget.contrast_count(summary):
        samples += _try_contrast_input(summary, samples[0], run)
    searched = search.calls
    del search, run  # their runtime holds the weights, and so will the next one
    if summary.stateful:
        fast_reference = runner.open_fastest(watch.only_logits().tensor_ids)
        episodes = SequenceSearch(summary, generator, fast_reference.run)
        calls = episodes.choose(budget.extra_count(summary) - len(selection.further))
        # The first episode shows faults best. It ships with the golden inputs, for self-tests.
        first = calls[: budget.EPISODE_CALLS]
        rest = calls[budget.EPISODE_CALLS :]
        samples = [*selection.golden, *first, *selection.further, *rest]
        # A count of 0 stays 0. Any other grows by the calls that now come before those inputs.
        selection = replace(selection, needed=selection.needed and selection.needed + len(first))
        searched += episodes.calls
    needed = len(selection.golden) + selection.needed if hints.all_leaves else NEVER
    return replace(runner.run_checked(samples), needed=needed, searched=searched)


def _try_contrast_input(summary: ModelSummary, typical: Sample, run: Run) -> list[Sample]:
    """Return an input of high contrast, unless the reference has no finite outputs for it."""
    sample = raise_contrast(typical)
    with suppress(UnsupportedModel):
        if all(np.isfinite(output).all() for output in run(sample)[: len(summary.outputs)]):
            return [sample]
    return []


def _scaled_test_vectors(
    files: ModelFiles, scaling: ScaleFrontEnd, effort: Effort
) -> GoldenVectors:
    """Find test inputs for the network alone, and turn them into the readings behind them."""
    network = replace(files, summary=files.summary.network())
    of_network = generate_vectors(network, effort)
    thresholds = find_input_hints(network).thresholds if files.summary.trees else []
    generator = InputGenerator(files.summary, find_input_hints(files))
    fed, *other_inputs = of_network.inputs
    inputs = [find_readings(scaling, fed, generator.random, thresholds), *other_inputs]
    samples = [[array[index, ...] for array in inputs] for index in range(len(fed))]
    runner = _ReferenceRunner(files, generator, samples[0], effort, sequence=True)
    vectors = runner.run_checked(samples)
    remark = vectors.remark or of_network.remark
    # No float32 reading may be scaled into a very narrow leaf.
    needed = of_network.needed
    answers = zip(vectors.answers.outputs, of_network.answers.outputs, strict=True)
    if files.summary.trees and not all(np.array_equal(a[:needed], b[:needed]) for a, b in answers):
        needed = NEVER
    return replace(vectors, needed=needed, searched=of_network.searched, remark=remark)


def _signal_test_vectors(files: ModelFiles, front_end: FrontEnd, effort: Effort) -> GoldenVectors:
    """Generate one continuous test signal for a streaming front end, with expected outputs."""
    generator = InputGenerator(files.summary, find_input_hints(files))
    signal = make_signals(
        front_end, generator.random, budget.GOLDEN_SAMPLES + budget.extra_count(files.summary)
    )
    samples = [
        [hop, *generator.to_sample(generator.generate_typical_input())[1:]] for hop in signal
    ]
    runner = _ReferenceRunner(files, generator, samples[0], effort, sequence=True)
    vectors = runner.run_checked(samples)
    start = find_telling_start(files.summary, vectors.answers.outputs)
    return runner.run_checked(samples[start:] + samples[:start]) if start else vectors


def _stream_test_vectors(files: ModelFiles, stream: Stream, effort: Effort) -> GoldenVectors:
    """Join informative test windows into a recording for a stream, with expected outputs."""
    unstreamed = replace(files, summary=files.summary.unstreamed())
    non_negative = effort is Effort.BOTH and needs_non_negative_inputs(unstreamed)
    generator = InputGenerator(
        unstreamed.summary, find_input_hints(unstreamed), non_negative=non_negative
    )
    windows, _ = generator.generate_golden_inputs(1)
    if effort is not Effort.PLAIN and not stream.state:  # extremes would stay in a state
        runner = _ReferenceRunner(unstreamed, generator, windows[0], effort, sequence=True)
        watch = runner.choose_watch(windows[0]).only_logits()
        search = InputSearch(
            unstreamed.summary, generator, runner.open_fastest(watch.tensor_ids).run, watch
        )
        windows[:0] = search.choose_stream_windows()
    typical_windows = (generator.to_sample(generator.generate_typical_input()) for _ in count())
    hops = split_into_hops(chain(windows, typical_windows), stream)
    samples = list(islice(hops, budget.GOLDEN_SAMPLES + budget.extra_count(files.summary)))
    hop_generator = InputGenerator(
        files.summary, find_input_hints(files), non_negative=non_negative
    )
    runner = _ReferenceRunner(files, hop_generator, samples[0], effort, sequence=True)
    watch = runner.choose_watch(samples[0]).only_logits() if stream.state else WatchedTensors()
    if watch.logits is not None:  # a detector's state averages independent inputs away
        episodes = SequenceSearch(
            files.summary, hop_generator, runner.open_fastest(watch.tensor_ids).run
        )
        first = budget.GOLDEN_SAMPLES
        episode = episodes.choose(min(budget.EPISODE_CALLS, len(samples) - first))
        samples[first : first + len(episode)] = episode
    return runner.run_checked(samples)


def vectors_for_samples(files: ModelFiles, samples: list[Sample], effort: Effort) -> GoldenVectors:
    """Compute expected outputs for a user's samples, dropping those with non-finite outputs.

    They are one sequence, so that a model's state goes on from each to the next.

    Raises:
        UnsupportedModel: no reference can run the model, or any of the samples.
    """
    generator = InputGenerator(files.summary, find_input_hints(files))
    runner = _ReferenceRunner(files, generator, samples[0], effort, sequence=True)
    valid = InputSearch(files.summary, generator, runner.open_fastest().run).keep_finite(samples)
    if not valid:
        raise UnsupportedModel(
            "the reference has no finite outputs for any of the samples. Give samples like those "
            "of the model's training"
        )
    return runner.run_checked(valid)


def classify_samples(files: ModelFiles, samples: list[Sample]) -> list[int]:
    """Return the class of each of a sequence of `samples`; none if the model does not classify.

    Raises:
        UnsupportedModel: the reference cannot run the model.
    """
    runner = _ReferenceRunner(files, None, samples[0], Effort.BOTH, sequence=True)
    run = runner.open_fastest().run
    scored = guess_scores_output(files.summary)
    spec = files.summary.outputs[scored]
    if not 0 < spec.size <= MAX_WATCHED_CLASSES:
        return []
    return list(classify(np.stack([run(sample)[scored] for sample in samples]), spec).tolist())


def rank_samples(files: ModelFiles, samples: list[Sample], count: int) -> list[int]:
    """Return the indices of the `count` samples that together reach most of a stateless model.

    Raises:
        UnsupportedModel: the reference cannot run the model.
    """
    generator = InputGenerator(files.summary, find_input_hints(files))
    runner = _ReferenceRunner(files, generator, samples[0], Effort.BOTH, sequence=True)
    watch = runner.choose_watch(samples[0])
    search = InputSearch(files.summary, generator, runner.open_fastest(watch.tensor_ids).run, watch)
    return search.rank_samples(samples, count)


def run_samples(
    files: ModelFiles, samples: list[Sample], sequence: bool, resets: Sequence[int] = ()
) -> ReferenceOutputs:
    """Return the outputs for all `samples`, finite or not, by the reference that modules match.

    In a `sequence`, the state is reset before each sample whose index is in `resets`.

    Raises:
        UnsupportedModel: it cannot run the model.
    """
    runner = _ReferenceRunner(files, None, samples[0], Effort.BOTH, sequence=sequence)
    return runner.run_first(samples, resets)


def measure_tolerance(files: ModelFiles, samples: list[Sample], name: str, sequence: bool) -> Array:
    """Return the extra tolerance that rounding justifies, measured with the reference `name`."""
    generator = InputGenerator(files.summary, find_input_hints(files))
    runner = _ReferenceRunner(files, generator, samples[0], Effort.BOTH, sequence=sequence)
    return runner.rounding_margin(
        next(opener for opener in runner.openers if opener().name == name), samples
    )


def run_in_litert(files: ModelFiles, samples: Sequence[Sample], fast: bool) -> ReferenceOutputs:
    """Run `samples` as one sequence in LiteRT's reference kernels, or in its `fast` ones."""
    litert = RuntimeFactory(files, samples[0]).open_standard(fast=fast)
    return ReferenceOutputs(litert.name, list(stack([*map(litert.run, samples)])), exact=False)


def run_in_float64(files: ModelFiles, samples: list[Sample], sequence: bool) -> list[Array]:
    """Run the model in float64, and return its outputs rounded to their declared types.

    They are for as many of the first samples as can be computed; with none, the list is empty.
    """
    return _ReferenceRunner(files, None, samples[0], Effort.BOTH, sequence=sequence).run_in_float64(
        samples
    )


def find_input_hints(files: ModelFiles) -> Hints:
    """Return what a model's first operators tell about the range of its inputs."""
    summary = files.summary
    if summary.stream or summary.front_end:  # the model's hints are about its own inputs
        return Tracer(summary.inputs, range(len(summary.inputs))).hints
    if summary.format is ModelFormat.TFLITE:
        return tflite_hints(files.static, summary)
    return onnx_hints(files.static, summary)


class _ReferenceRunner:
    """Runs one model in its two reference runtimes, and compares their outputs."""

    def __init__(
        self,
        files: ModelFiles,
        drawing: InputGenerator | None,
        sample: Sample,
        effort: Effort,
        *,
        sequence: bool,
    ) -> None:
        """`sample` is any valid input. `drawing` perturbs inputs, to measure rounding errors.

        In a `sequence`, the model's state is kept from one sample to the next.
        """
        self._files = files
        self._drawing = drawing
        self._sequence = sequence
        self._sample = sample
        self._both = effort is Effort.BOTH
        self._runners = RuntimeFactory(files if self._both else replace(files, source=None), sample)
        self._as_given = self._runners.as_given and (self._both or files.source is None)
        # Functions that open each reference, starting with the one that modules must match. For an
        # integer model that is `open_second`, the bit-exact TFLM; it is dropped if it cannot open.
        self.openers = self._runners.openers_by_priority()
        if self.openers[0] == self._runners.open_second and not _can_open(self.openers[0]):
            del self.openers[0]

    def open_fastest(self, keep: Sequence[TensorId] = ()) -> Reference:
        """Return the fastest reference runtime, for trying many candidate test inputs."""
        if self._both and not self._only_exact_reference_runs:
            try:
                return self._runners.open_standard(fast=True, keep=keep)
            except UnsupportedModel:  # only TFLM has some operators
                pass
        return self.openers[0](keep=keep)

    @cached_property
    def _only_exact_reference_runs(self) -> bool:
        """Whether LiteRT refuses every input, as it does if a variable has no initial value.

        One refused sample does not show that: it may hold an index that is out of range.
        """
        if self.openers[0] != self._runners.open_second:
            return False
        for sample in (self._sample, [np.zeros_like(array) for array in self._sample]):
            with suppress(UnsupportedModel):
                self._runners.open_standard(fast=True).run(sample)
                return False
        return True

    def choose_watch(self, sample: Sample) -> WatchedTensors:
        """Return the tensors that guide a search; none if the reference cannot keep them."""
        summary = self._files.summary
        if not self._both or summary.trees is not None:
            return WatchedTensors()
        tensor_ids = list_tensor_ids(self._files.static, summary.format)[-_MAX_WATCHABLE:]
        try:
            tensors = self.open_fastest(tensor_ids).run(sample)[len(summary.outputs) :]
        except (Rejection, ValueError):  # for example a sequence of tensors
            return WatchedTensors()
        return WatchedTensors.choose(summary, tensor_ids, tensors)

    def _run_with_inner_tensors(
        self, samples: Sequence[Sample]
    ) -> tuple[ReferenceOutputs, InnerTensors] | None:
        """Return the outputs and inner tensors of an exact first reference; None without one."""
        summary = self._files.summary
        if not self._both or summary.stream or self.openers[0] != self._runners.open_second:
            return None
        tensor_ids, sample_numbers = plan_inner_tensors(self._files, len(samples))
        outputs = []
        inner_arrays = []
        count = len(summary.outputs)
        recorded_numbers = set(sample_numbers)
        try:
            reference = self.openers[0](keep=tensor_ids)
            for number, sample in enumerate(samples):
                tensors = self._run_sample(reference, sample)
                outputs.append(tensors[:count])
                inner_arrays += [tensors[count:]] * (number in recorded_numbers)
        except Rejection:
            return None
        inner = InnerTensors(tuple(tensor_ids), tuple(sample_numbers), tuple(stack(inner_arrays)))
        return ReferenceOutputs(reference.name, list(stack(outputs)), reference.exact), inner

    def _run_sample(self, reference: Reference, sample: Sample) -> list[Array]:
        if not self._sequence and self._files.summary.stateful:
            reference.reset()
        return reference.run(sample)

    def _run_with(
        self, opener: Opener, samples: Sequence[Sample], resets: Sequence[int] = ()
    ) -> ReferenceOutputs:
        reference = opener()
        reset_indices = set(resets)
        outputs = []
        for number, sample in enumerate(samples):
            if number in reset_indices:
                reference.reset()
            outputs.append(self._run_sample(reference, sample))
        return ReferenceOutputs(reference.name, list(stack(outputs)), reference.exact)

    def run_first(self, samples: Sequence[Sample], resets: Sequence[int] = ()) -> ReferenceOutputs:
        """Return the first reference's outputs, resetting it at the sample indices in `resets`."""
        return self._run_with(self.openers[0], samples, resets)

    def _run_second_reference(self, samples: Sequence[Sample]) -> ReferenceOutputs | None:
        """Cross-check with the second reference runtime, on as many `samples` as it can run."""
        if not self._both or len(self.openers) < 2:
            return None
        return self._run_until_rejected(self.openers[1], samples)

    def run_in_float64(self, samples: Sequence[Sample]) -> list[Array]:
        """Return the model's float64 outputs, for as many of `samples` as can be computed."""
        answers = self._run_until_rejected(self._runners.open_float64_runtime, samples)
        return answers.outputs if answers else []

    def _run_until_rejected(
        self, opener: Opener, samples: Sequence[Sample]
    ) -> ReferenceOutputs | None:
        """Return the outputs for the samples before the first refused one; None without any."""
        outputs = []
        try:
            reference = opener()
            for sample in samples:
                outputs.append(self._run_sample(reference, sample))
        except Rejection:
            pass
        return ReferenceOutputs(reference.name, list(stack(outputs)), False) if outputs else None

    def rounding_margin(self, opener: Opener, samples: Sequence[Sample]) -> Array:
        """Return how far rounding alone can move each output of each sample."""
        if self._drawing is None:
            return np.zeros((len(samples), len(self._files.summary.outputs)))
        return measure_rounding_error(
            self._files,
            self._drawing,
            lambda batch, other=None: self._run_with(other or opener, batch).outputs,
            samples,
        )

    def run_checked(self, samples: list[Sample]) -> GoldenVectors:
        """Compute the expected outputs of `samples`, and check that both references agree."""
        exact_run = self._run_with_inner_tensors(samples)
        first, inner = exact_run or (self._run_with(self.openers[0], samples), InnerTensors())
        second = self._run_second_reference(samples[:_CROSS_CHECKED_SAMPLES])
        vectors = GoldenVectors(list(stack(samples)), first, None, self._as_given, inner=inner)
        if second is None or _dtypes_and_shapes(second) != _dtypes_and_shapes(first):
            return replace(vectors, remark=self._runners.remark)
        cross_checked = samples[: len(second.outputs[0])]
        # If the exact reference differs grossly from LiteRT, LiteRT's fast kernels cast a third
        # vote. Unless they side with it, LiteRT becomes the reference that modules must match.
        remark, gross = self._check_disagreement(first, second, cross_checked)
        if gross and first.exact and (third := self._break_tie(first, cross_checked)) is not None:
            second = third
        elif gross and first.exact:
            # LiteRT on the user's file defines the model; TFLM only says how to round.
            first, second = self._run_with(self.openers[1], samples), first.head(len(cross_checked))
            vectors = replace(vectors, inner=InnerTensors())
        remark = remark and f"{remark}; modules are compared with {first.name}"
        return replace(vectors, answers=first, second=second, remark=remark)

    def _break_tie(self, first: ReferenceOutputs, samples: list[Sample]) -> ReferenceOutputs | None:
        """Break a tie between references: return LiteRT's fast outputs if they match TFLM's."""
        third = self._run_with(lambda: self._runners.open_standard(fast=True), samples)
        return None if self._check_disagreement(first, third, samples)[1] else third

    def _check_disagreement(
        self, first: ReferenceOutputs, second: ReferenceOutputs, samples: list[Sample]
    ) -> tuple[str, bool]:
        """Return a remark if two references differ by more than rounding, and whether by much."""
        files = self._files
        expected = first.head(len(samples)).outputs
        errors = sample_errors(expected, second.outputs, first.outputs, stepped=files.quantised)
        # An error above `notable` gets a remark. One above `gross` counts towards "by much".
        notable = gross = np.array(float_tolerances(files.summary.outputs)) * _FLOAT_MARGIN
        steps = np.zeros(len(expected))
        if files.quantised:
            is_float = [output.dtype.kind == "f" for output in expected]
            is_quantised = [spec.quantization is not None for spec in files.summary.outputs]
            steps = QUANTIZED_STEPS * np.where(
                is_float, _quantisation_steps(first, second), is_quantised
            )
            notable, gross = (np.logical_or(is_float, is_quantised) * n for n in _STEP_BOUNDS)
        if not errors.exceeding(notable, steps).any():
            return "", False
        allowed_error = steps + self.rounding_margin(self.openers[0], samples)
        if not (wrong := errors.exceeding(notable, allowed_error)).any():
            return "", False
        is_often_gross = (
            errors.exceeding(gross, allowed_error).any(axis=1).mean() >= _MIN_GROSS_SHARE
        )
        return _describe_mismatch(first, second, errors, wrong), bool(is_often_gross)


def _can_open(opener: Opener) -> bool:
    try:
        opener()
    except UnsupportedModel:
        return False
    return True


def _dtypes_and_shapes(answers: ReferenceOutputs) -> list[tuple[object, ...]]:
    return [(output.dtype, output.shape[1:]) for output in answers.outputs]


def _quantisation_steps(*answers: ReferenceOutputs) -> list[float]:
    """Estimate each output's quantisation step as the smallest gap between its values."""
    steps = []
    for outputs in zip(*(answer.outputs for answer in answers), strict=True):
        values = np.unique(
            np.concatenate([output.ravel() for output in outputs]).astype(np.float64)
        )
        gaps = np.diff(values[np.isfinite(values)])
        steps.append(float(gaps.min()) if gaps.size else 0.0)
    return steps


def _describe_mismatch(
    first: ReferenceOutputs, second: ReferenceOutputs, errors: Errors, wrong: Array
) -> str:
    return (
        f"{first.name} and {second.name} disagree on {wrong.any(axis=1).sum()} of {len(wrong)} "
        f"inputs, by up to {min(errors.relative[wrong].max(), 1.0):.1%} of the output's range"
    )
