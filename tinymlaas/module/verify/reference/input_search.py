"""Searches for informative test inputs: those that give new outputs, or use new channels.

1. Random inputs form a pool of candidates.
2. Stochastic hill climbing on a class's margin seeks each class that wins nowhere in the pool.
3. Bisection between two inputs of different classes finds inputs near their boundary.
4. The greedy heuristic for maximum coverage picks from the pool; see `pick_by_coverage`.

A class's *margin* is how far its logit is above all others, so it is negative until the class wins.
A *point* is an input as one flat vector of reals. A *detector* is a model with a single score.
*Golden* inputs ship with the module, for its self-test. The *watched* tensors are intermediate ones
that the reference returns after the outputs; their *activity* tells which channels an input uses.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice, pairwise, zip_longest

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_limits import has_huge_values
from tinymlaas.models.numerics import compare, is_discrete, is_within, tolerances
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.activity import WatchedTensors, pick_by_coverage
from tinymlaas.module.verify.reference.decisions import (
    classify,
    dequantise,
    guess_scores_output,
    is_saturated,
    wins_clearly,
)
from tinymlaas.module.verify.reference.mixed_models import is_mixed_tflite
from tinymlaas.module.verify.reference.random_inputs import InputGenerator, Sample, flatten_sample

Run = Callable[[Sample], list[Array]]

NEVER = 2 * budget.MAX_EXTRA_INPUTS
"""A count of test inputs that is never reached; it means that coverage is incomplete."""
MAX_SOUGHT_CLASSES = 64  # later classes are not searched for
_SATURATING_STEPS = 160  # further tries, once all classes have won, to drive a score to its maximum
_MAX_SWEPT = 256  # the values of an 8-bit logit; see `_sweep_logit`
_FEW_CLASSES = 16  # a longer output without a softmax is seldom a row of logits
_OUTPUT_WEIGHT = 2  # of new outputs, beside 1 for the channels of a tensor
_NOTHING_WATCHED = WatchedTensors()
_MAX_WATCHED_ELEMENTS = 64  # elements of each output
_BISECTION_STEPS = 4
# With this ratio of range to magnitude, an output's tolerance is only eight ULPs of a float.
_MIN_RELATIVE_RANGE = 0.01
_LEADING_INPUTS = 3  # varied inputs that come before those for tree leaves and table rows
_MIN_EXTREME_INPUTS = 2  # a loud one, and one that is far from 0
_MIN_DISTINCT_OUTPUTS = 3  # golden inputs are replaced if they give fewer distinct outputs


@dataclass(frozen=True, eq=False)
class Trial:
    """A candidate test input, as a flat vector and as input tensors, and the model's outputs.

    `winner` is its class, which may have a `clear` lead.
    See `class_margins` and `WatchedTensors.measure_activity` for the rest.
    """

    point: Array
    sample: Sample
    outputs: list[Array]
    winner: int
    clear: bool
    margins: Array
    activity: Array


@dataclass(frozen=True)
class ChosenInputs:
    """The test inputs chosen for a model: the `golden` ones that ship, and `further` ones.

    The first `needed` further inputs reach all rows of the model's lookup tables, and all tree
    leaves that the hints have inputs for.
    """

    golden: list[Sample]
    further: list[Sample]
    needed: int


class InputSearch:
    """Searches for good test inputs by trying candidates in a reference runtime."""

    def __init__(
        self,
        summary: ModelSummary,
        drawing: InputGenerator,
        run: Run,
        watch: WatchedTensors = _NOTHING_WATCHED,
    ) -> None:
        """Draw candidates from `drawing`; `run` returns outputs and the tensors of `watch`."""
        self._summary = summary
        self._drawing = drawing
        self._run = run
        self._watch = watch
        self._scored = guess_scores_output(summary)  # the index of the output with the scores
        self.calls = 0  # of the reference so far

    def choose(self, *, replace_golden: bool) -> ChosenInputs:
        """Choose test inputs, the most informative first, as a slow simulator runs only a few."""
        summary = self._summary
        random_count = budget.random_count(summary)
        # A third of the random inputs are extreme. The others are picked from the pool.
        pool = self._candidates(budget.trial_count(summary))
        extreme = self._try_points(
            islice(self._drawing.generate_extreme_inputs(), (random_count + 2) // 3)
        )
        if all(spec.quantization for spec in summary.inputs):
            # These only saturate, as some typical inputs do too, so they have to compete.
            pool = pool + extreme
            extreme = []
        novel = self._pick_by_new_coverage(pool, random_count - len(extreme))
        further = _interleave_trials(*self._add_zero_parts(novel, extreme, pool))
        coverage_points = self._drawing.generate_coverage_inputs()
        coverage_trials = self._try_points(
            islice(
                coverage_points, budget.extra_count(summary) - min(len(further), _LEADING_INPUTS)
            )
        )
        needed = min(len(further), _LEADING_INPUTS) + len(coverage_trials) if coverage_trials else 0
        # The order is: a few varied inputs, those for leaves and rows, the other varied ones, those
        # beside the thresholds of trees, and a sweep of the logit.
        further[_LEADING_INPUTS:_LEADING_INPUTS] = coverage_trials
        room = max(budget.extra_count(summary) - len(further), 0)
        further += self._try_points(islice(self._drawing.generate_border_inputs(), room))
        if not summary.stateful:
            room = budget.extra_count(summary) - len(further)
            further += self._sweep_logit(pool, min(room, _MAX_SWEPT))
        samples = [trial.sample for trial in further[: budget.extra_count(summary)]]
        random_golden, edges = self._drawing.generate_golden_inputs(budget.GOLDEN_SAMPLES)
        # Edge inputs take the place of the last random golden ones.
        golden_edges = []
        for edge in edges:
            outputs = self._try_sample(edge)
            # Golden outputs share one range, so a huge one would let a self-test accept anything.
            if outputs and any(map(has_huge_values, outputs)):
                samples = [edge, *samples][: budget.extra_count(summary)]
                needed += bool(needed)
            elif outputs:
                golden_edges.append(edge)
        golden = [*random_golden[: len(random_golden) - len(golden_edges)], *golden_edges]
        golden = self._improve_golden_inputs(golden, novel if replace_golden else [], pool)
        # If the generator of coverage inputs is not exhausted, the budget has cut them short.
        return ChosenInputs(
            golden, samples, needed if next(coverage_points, None) is None else NEVER
        )

    def choose_stream_windows(self) -> list[Sample]:
        """Choose test windows for a streaming model, those with the most unusual outputs first.

        Hops soon use up a check's time, and most inputs saturate a classifier's scores.
        """
        pool = self._candidates(budget.trial_count(self._summary))
        random_count = budget.random_count(self._summary)
        extreme = self._try_points(
            islice(self._drawing.generate_extreme_inputs(), (random_count + 2) // 3)
        )
        novel = self._pick_by_new_coverage(pool, random_count - len(extreme))
        if novel:
            median_scores = np.median(
                [trial.outputs[self._scored].astype(float) for trial in pool], axis=0
            )
            novel.sort(key=lambda trial: -np.abs(trial.outputs[self._scored] - median_scores).sum())
        trials = _interleave_trials(*self._add_zero_parts(novel, extreme, pool))
        return [trial.sample for trial in trials]

    def _add_zero_parts(
        self, novel: list[Trial], extreme: list[Trial], pool: list[Trial]
    ) -> tuple[list[Trial], list[Trial]]:
        """Return as many `novel` and `extreme` inputs, of which early ones are partly zero.

        A float kernel may spread rounding errors from values to the zeros beside them. Integer
        kernels have no such errors, so their inputs stay.
        """
        if len(novel) < 2 or all(use.dtype is not DType.FLOAT32 for use in self._summary.operators):
            return novel, extreme
        typical = sorted(pool, key=lambda trial: np.abs(trial.point).max(initial=0))[len(pool) // 2]
        if (partly_zero := self._try_point(self._drawing.zero_part(typical.point))) is None:
            return novel, extreme
        # It replaces the input that adds least, unless a class wins only there.
        is_only_winner = all(trial.winner != novel[-1].winner for trial in novel[:-1])
        if is_only_winner and len(extreme) > _MIN_EXTREME_INPUTS:
            extreme = extreme[:-1]
        else:
            novel = novel[:-1]
        # Where a normalisation has an epsilon, only larger values spread enough to show.
        loud = self._try_points(self._drawing.zero_part(trial.point) for trial in extreme[:1])
        return [novel[0], partly_zero, *novel[1:]], loud + extreme[len(loud) :]

    def rank_samples(self, samples: Sequence[Sample], count: int) -> list[int]:
        """Return the indices of the `count` samples that together reach most of the model."""
        tried = ((n, self._try_point(flatten_sample(sample))) for n, sample in enumerate(samples))
        pool = {trial: number for number, trial in tried if trial is not None}
        return [pool[trial] for trial in self._pick_by_new_coverage(list(pool), count)]

    def keep_finite(self, samples: Sequence[Sample]) -> list[Sample]:
        """Return the samples that the reference has finite outputs for."""
        return [sample for sample in samples if self._try_sample(sample) is not None]

    def _try_sample(self, sample: Sample) -> list[Array] | None:
        """Run a test input in the reference; None if it fails or gives NaN or infinity."""
        tensors = self._try_with_tensors(sample)
        return tensors and tensors[: len(self._summary.outputs)]

    def _try_with_tensors(self, sample: Sample) -> list[Array] | None:
        self.calls += 1
        try:
            tensors = self._run(sample)
        except UnsupportedModel:
            return None
        outputs = tensors[: len(self._summary.outputs)]
        return tensors if all(np.isfinite(output).all() for output in outputs) else None

    def _try_points(self, points: Iterator[Array] | Sequence[Array]) -> list[Trial]:
        return [trial for point in points if (trial := self._try_point(point)) is not None]

    def _try_point(self, point: Array) -> Trial | None:
        """Run `point` in the reference and rate its outputs; None if it fails or is not finite."""
        sample = self._drawing.to_sample(point)
        count = len(self._summary.outputs)
        watch = self._watch
        if (tensors := self._try_with_tensors(sample)) is None:
            return None
        scores = tensors[self._scored]
        spec = self._summary.outputs[self._scored]
        logits = scores if watch.logits is None else tensors[count + watch.logits]
        winner = int(classify(scores[None], spec)[0]) if spec.size else 0
        margins = class_margins(logits[None])[0, :MAX_SOUGHT_CLASSES] if spec.size else np.zeros(0)
        activity = watch.measure_activity(tensors[count:])
        clear = wins_clearly(scores, spec)
        return Trial(point, sample, tensors[:count], winner, clear, margins, activity)

    def _candidates(self, tries: int) -> list[Trial]:
        """Collect candidate test inputs: typical ones, unseen classes, and class boundaries.

        Near a border no score is saturated, so that a small error in any layer shows.
        """
        # Half of the tries are random. A quarter each goes to unseen classes and to boundaries.
        pool = self._try_points(self._drawing.generate_typical_input() for _ in range(tries // 2))
        if not pool or not self._summary.outputs[self._scored].size:
            return pool
        pool += self._seek_unseen_classes(pool, tries // 4)
        starts = pool[:]
        for turn in range(tries // 4 // _BISECTION_STEPS):
            start = starts[turn % len(starts)]
            rivals = [trial for trial in starts if trial.winner != start.winner]
            if rivals:
                pool += self._find_boundary(
                    start, rivals[self._drawing.random.randint(len(rivals))]
                )
        return pool

    def _seek_unseen_classes(self, pool: list[Trial], tries: int) -> list[Trial]:
        """Climb towards each class that wins nowhere in `pool`, and return the steps of the way.

        If a step leads away from the class, the opposite one mostly leads towards it. An output
        that is not known to be a decision gets only a few `tries`.
        """
        spec = self._summary.outputs[self._scored]
        if is_discrete(spec) or self._summary.stateful:  # see `SequenceSearch`
            return []
        # A detector's boxes or a map of pixels may follow a sigmoid too, but are no classes.
        may_be_classes = spec.size == max(spec.shape, default=1) or spec.size <= MAX_SOUGHT_CLASSES
        if (self._watch.logits is not None and may_be_classes) or 1 < spec.size <= _FEW_CLASSES:
            tries = budget.step_count(self._summary)
        classes = range(len(pool[0].margins))
        steps = list[Trial]()
        best = [max(pool, key=lambda trial: trial.margins[n]) for n in classes]
        winners = {trial.winner for trial in pool if trial.clear}
        last_call = self.calls + tries
        while self.calls < last_call:
            unseen = [n for n in classes if n not in winners]
            if not unseen:
                last_call = min(last_call, self.calls + _SATURATING_STEPS)
                unseen = self._find_class_to_saturate(best)
            if not unseen:
                break
            target_class = unseen[self._drawing.random.randint(len(unseen))]
            start = best[target_class]
            change = self._drawing.draw_change()
            for sign in (1, -1):
                if (
                    candidate := self._try_point(self._drawing.clip(start.point + sign * change))
                ) is None:
                    continue
                nearer = [n for n in unseen if candidate.margins[n] >= best[n].margins[n]]
                for number in nearer:
                    best[number] = candidate
                # Keep the candidate only if it has come nearer to a class, or a new class has won.
                steps += [candidate] * bool(nearer or candidate.winner not in winners)
                winners |= {candidate.winner} if candidate.clear else set()
                if target_class in nearer:
                    break
        return steps

    def _find_class_to_saturate(self, best: list[Trial]) -> list[int]:
        """Return the class that is nearest to the highest score, unless one has reached that."""
        if self._watch.logits is None or any(is_saturated(t.outputs[self._scored]) for t in best):
            return []
        if self._summary.outputs[self._scored].size == 1:
            return [1]
        return [max(range(len(best)), key=lambda n: best[n].margins[n])]

    def _sweep_logit(self, pool: list[Trial], count: int) -> list[Trial]:
        """Return up to `count` inputs that give a detector's integer logit all values in its range.

        Its sigmoid is a table, of which each value reads one entry.
        """
        spec = self._summary.outputs[self._scored]
        layers = {(use.name, use.dtype) for use in self._summary.operators}
        in_mixed_model = is_mixed_tflite(self._summary) and ("LOGISTIC", DType.INT8) in layers
        has_table = spec.dtype.itemsize == 1 or in_mixed_model
        if self._watch.logits is None or spec.size != 1 or not has_table or count <= 0:
            return []
        # A detector's logit is its margin for class 1. Gaps between known logits are bisected.
        trials_by_logit = {trial.margins[1]: trial for trial in pool}
        gaps = deque(pairwise(trials_by_logit[logit] for logit in sorted(trials_by_logit)))
        end = self.calls + 2 * count
        while gaps and self.calls < end:
            low, high = gaps.popleft()
            if high.margins[1] - low.margins[1] > 1:
                for middle in self._try_points([(low.point + high.point) / 2]):
                    trials_by_logit.setdefault(middle.margins[1], middle)
                    gaps += [(low, middle), (middle, high)]
        return list(trials_by_logit.values())[:count]

    def _find_boundary(self, first: Trial, other: Trial) -> Iterator[Trial]:
        """Yield the midpoints of a bisection between two inputs that have different classes."""
        for _ in range(_BISECTION_STEPS):
            for middle in self._try_points([(first.point + other.point) / 2]):
                first, other = (middle, other) if middle.winner == first.winner else (first, middle)
                yield middle

    def _pick_by_new_coverage(self, pool: list[Trial], count: int) -> list[Trial]:
        """Pick the `count` test inputs that add most: new classes, then outputs and activity."""
        if not pool:
            return []
        # Build a matrix with a row for each trial, and a column for each thing that it can cover.
        reached = [self._coverage_features(trial) for trial in pool]
        columns = {feature: n for n, feature in enumerate(sorted(set().union(*reached)))}
        winners = np.unique([trial.winner for trial in pool], return_inverse=True)[1]
        classes = np.eye(winners.max() + 1)[winners]
        outputs = np.zeros((len(pool), len(columns)))
        for row, trial_features in zip(outputs, reached, strict=True):
            row[[columns[feature] for feature in trial_features]] = _OUTPUT_WEIGHT / max(
                len(trial_features), 1
            )
        classes[[not trial.clear for trial in pool]] /= 2
        features = np.hstack([outputs, np.stack([trial.activity for trial in pool])])
        # A class that has not won yet outweighs all else.
        classes *= 2 * features.sum(axis=1).max() + 1
        return [pool[number] for number in pick_by_coverage(np.hstack([features, classes]), count)]

    def _coverage_features(self, trial: Trial) -> set[tuple[int, int, float]]:
        """Return a test input's coverage of the outputs: their signs and magnitudes."""
        features: set[tuple[int, int, float]] = set()
        for number, spec in enumerate(self._summary.outputs):
            values = dequantise(
                trial.outputs[number].ravel()[:: spec.size // _MAX_WATCHED_ELEMENTS + 1], spec
            )
            if not is_discrete(spec):
                # A saturated score hides the errors of its layer, so it counts for nothing.
                # Magnitudes fall into ten bins, numbered from 1, each four times as large as the
                # last. A score within 1/200 of 1 is saturated.
                powers = np.clip(np.frexp(values)[1] // 2, -5, 4) + 6
                values = np.sign(values) * powers * (np.abs(values - 1) > 1 / 200)
            features |= {(number, *element_bin) for element_bin in enumerate(values.tolist())}
        return features

    def _improve_golden_inputs(
        self, golden: list[Sample], novel: list[Trial], pool: list[Trial]
    ) -> list[Sample]:
        """Return the `golden` inputs, replacing those with near-equal outputs by `novel` ones."""
        outputs = [self._try_sample(sample) for sample in golden]
        # First replace the inputs that the reference refuses.
        spare = iter(pool)
        for position, sample_outputs in enumerate(outputs):
            if (
                sample_outputs is None
                and self._is_refused(golden[position])
                and (trial := next(spare, None))
            ):
                golden[position] = trial.sample
                outputs[position] = trial.outputs
        golden_outputs = [answer for answer in outputs if answer is not None]
        if len(golden_outputs) < len(golden):  # where a model gives NaN, so must its module
            return golden
        duplicates = [
            n
            for n in range(len(golden_outputs))
            if self._matches_any(golden_outputs[n], golden_outputs[:n], golden_outputs)
        ]
        if _has_tiny_output_range(golden_outputs):
            # Replace inputs 1 and 2 to widen the range. Input 0 stays, as its cycles are traced.
            duplicates = sorted({*duplicates, 1, 2})
        elif len(golden_outputs) - len(duplicates) >= _MIN_DISTINCT_OUTPUTS:
            return golden
        for trial in novel:
            everything = [*golden_outputs, trial.outputs]
            if duplicates and not self._matches_any(trial.outputs, golden_outputs, everything):
                position = duplicates[0]
                perturbed = self._drawing.perturb(trial.sample, 1, steps=True)
                perturbed_outputs = [self._try_sample(neighbour) for neighbour in perturbed]
                # Firmware must repeat a golden output, so rounding must not move it.
                if all(
                    e and self._matches_any(e, [trial.outputs], everything, 4)
                    for e in perturbed_outputs
                ):
                    golden[position] = trial.sample
                    golden_outputs[duplicates.pop(0)] = trial.outputs
        return golden

    def _is_refused(self, sample: Sample) -> bool:
        try:
            self._run(sample)
        except UnsupportedModel:
            return True
        return False

    def _matches_any(
        self,
        outputs: list[Array],
        candidates: list[list[Array]],
        everything: list[list[Array]],
        margin: int = 1,
    ) -> bool:
        """Return whether `outputs` match one of `candidates` within the verification tolerance.

        The tolerance follows from the outputs in `everything`, and is divided by `margin`.
        """
        bounds = [tolerance / margin for tolerance in tolerances(self._summary.outputs, everything)]
        return any(
            is_within(compare([*everything, other], [*everything, outputs], bounds))
            for other in candidates
        )


def _has_tiny_output_range(samples: list[list[Array]]) -> bool:
    """Return whether a float output varies so little that rounding exceeds its tolerance."""
    outputs = (np.stack(arrays) for arrays in zip(*samples, strict=True))
    real = (output for output in outputs if output.dtype == np.float32 and output.size)
    return any(0 < np.ptp(output) < _MIN_RELATIVE_RANGE * np.abs(output).max() for output in real)


def class_margins(logits: Array) -> Array:
    """Return for each sample and class how far its logit is above all others.

    A single logit x stands for two classes, whose margins are -x and x.
    """
    rows = np.nan_to_num(logits.reshape(len(logits), -1).astype(np.float64))
    if rows.shape[1] == 1:
        return np.hstack([-rows, rows])
    second, first = np.partition(rows, -2, axis=1)[:, -2:].T[..., None]
    return np.asarray(rows - np.where(rows == first, second, first))


def _interleave_trials(novel: list[Trial], extreme: list[Trial]) -> list[Trial]:
    """Merge the two lists, with one extreme trial between each pair of novel ones."""
    turns = zip_longest(novel[::2], extreme, novel[1::2])
    return [trial for trials in turns for trial in trials if trial is not None]
