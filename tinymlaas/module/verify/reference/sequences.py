"""Generates a long sequence of test inputs for a model with state, and searches for rare answers.

A state averages independent random inputs away, so that a wake-word model, for example, scores them
all as 0. So the sequence consists of *episodes*, whose inputs stay or change slowly for a while, as
a signal does. A *call* is one inference.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.module.self_test_choice import SENSITIVE, measure_sensitivity
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.decisions import classify, guess_scores_output, is_saturated
from tinymlaas.module.verify.reference.input_search import MAX_SOUGHT_CLASSES, class_margins
from tinymlaas.module.verify.reference.random_inputs import InputGenerator, Sample

_CALLS = budget.EPISODE_CALLS  # the length of an episode
_STARTS = 8  # random episodes that are tried first; the search continues from the best
_KEPT_STEPS = 6  # intermediate episodes of a search, whose scores lie between the extremes
# The lengths, in calls, from which those of plateaus, ramps and changes are drawn.
_SPANS = (1, 2, 4, 4, 8, 8, 16, 32)


@dataclass(frozen=True)
class _Episode:
    """A run of consecutive test inputs, and the model's response to it.

    Attributes:
        points: The input of each call.
        margins: How near each class came to winning.
        classes: The classes that won.
        saturated: Whether the search need not drive the scores higher. That is so if a score
            reached its maximum, or if the run shows no logits to climb on.
    """

    points: Array
    margins: Array
    classes: frozenset[int]
    saturated: bool


def find_telling_start(summary: ModelSummary, outputs: Sequence[Array]) -> int:
    """Return the call at which a test signal should start, so that its self-test is useful.

    `outputs` have the shape (calls, …). A self-test uses only the first calls. If their answers are
    all saturated, the start moves so that they end at the answer that differs most from the first.
    """
    count = budget.golden_input_count(summary)
    values = [np.unique(output[:count]).tolist() for output in outputs]
    if measure_sensitivity(summary.outputs, values) >= SENSITIVE:
        return 0
    scores = np.nan_to_num(outputs[guess_scores_output(summary)].astype(np.float64))
    distances = np.abs(scores - scores[0]).reshape(len(scores), -1).sum(axis=1)
    return max(int(distances.argmax()) + 1 - count, 0)


class SequenceSearch:
    """Searches for input sequences that make a stateful model predict each of its classes."""

    def __init__(
        self, summary: ModelSummary, drawing: InputGenerator, run: Callable[[Sample], list[Array]]
    ) -> None:
        """Prepare a search. `run` runs the model, and may append its logits to the outputs."""
        self._summary = summary
        self._drawing = drawing
        self._run = run
        self._scored = guess_scores_output(summary)  # the index of the output with the scores
        self.calls = 0  # that the search has made so far

    def choose(self, count: int) -> list[Sample]:
        """Return `count` consecutive test inputs: runs that make each class win, then random ones.

        There are fewer if the reference runtime fails on one of the runs.
        """
        points = [episode.points for episode in self._search()] if count >= _CALLS else []
        while sum(map(len, points)) < count:
            points.append(self._draw_episode())
        samples = self._drawing.to_samples(np.concatenate(points)[:count]) if points else []
        for number, sample in enumerate(samples):
            if self._try_call(sample) is None:
                return samples[:number]
        return samples

    def _search(self) -> list[_Episode]:
        """Search by hill climbing for a short input sequence that makes each class win.

        Returns the best sequence for each class, followed by some intermediate ones.
        """
        pool = [attempt for _ in range(_STARTS) if (attempt := self._try(self._draw_episode()))]
        if not pool or len(pool[0].margins) > MAX_SOUGHT_CLASSES:
            return []
        classes = range(len(pool[0].margins))
        steps = list[_Episode]()
        best = [max(pool, key=lambda episode: episode.margins[n]) for n in classes]
        winners = set().union(*(episode.classes for episode in pool))
        # A turn tries up to two episodes: a random change, and its opposite.
        for turn in range(budget.sequence_trial_count(self._summary) // _CALLS // 2):
            unseen = [n for n in classes if n not in winners]
            # Once all classes have won, keep climbing on the last one until its score saturates.
            # For a model with a single score, the last class is the one that a high score means.
            if not unseen and not best[-1].saturated:
                unseen = [classes[-1]]
            if not unseen:
                break
            target_class = unseen[turn % len(unseen)]
            start = best[target_class]
            change = self._draw_change()
            for sign in (1, -1):
                candidate = self._try(self._drawing.clip(start.points + sign * change))
                if (
                    candidate is not None
                    and candidate.margins[target_class] >= start.margins[target_class]
                ):
                    best[target_class] = candidate
                    winners = winners | candidate.classes
                    steps.append(candidate)
                    break
        intermediate = steps[:: len(steps) // _KEPT_STEPS + 1]
        # An episode may be in both lists. It holds arrays, so repeats are dropped by identity.
        return list({id(episode): episode for episode in (*best[::-1], *intermediate)}.values())

    def _draw_episode(self) -> Array:
        """Generate a short random input sequence, a row for each call: noisy plateaus and ramps."""
        drawing = self._drawing
        parts = list[Array]()
        end = drawing.generate_typical_input()
        while sum(map(len, parts)) < _CALLS:
            start, end = end, drawing.generate_typical_input()
            span = drawing.random.choice(_SPANS)
            glides = drawing.random.randint(2)
            # A ramp goes from `start` to `end`, and a plateau stays at `end`.
            shares = np.linspace(1 - glides, 1, span + 1)[1:, None]
            parts.append(drawing.add_noise(drawing.blend(start, end, shares)))
        return drawing.clip(np.concatenate(parts)[:_CALLS])

    def _draw_change(self) -> Array:
        """Return random offsets to add to an input sequence, as [calls, input elements].

        A random run of consecutive rows all hold the same random vector. The other rows are zero.
        """
        random = self._drawing.random
        span = random.choice(_SPANS)
        calls_since_start = np.arange(_CALLS) - random.randint(1 - span, _CALLS)
        return np.outer(
            (calls_since_start >= 0) & (calls_since_start < span), self._drawing.draw_change()
        )

    def _try_call(self, sample: Sample) -> list[Array] | None:
        """Run one inference; None if the reference refuses it or an output is not finite."""
        try:
            tensors = self._run(sample)
        except UnsupportedModel:
            return None
        floats = (
            output for output in tensors[: len(self._summary.outputs)] if output.dtype.kind == "f"
        )
        return tensors if all(np.isfinite(output).all() for output in floats) else None

    def _try(self, points: Array) -> _Episode | None:
        """Run the model on the input sequence `points` and record its response; None if it fails.

        The first half of the outputs is ignored, since it depends on the previous sequence.
        """
        self.calls += len(points)
        responses = [self._try_call(sample) for sample in self._drawing.to_samples(points)]
        late_responses = [response for response in responses[_CALLS // 2 :] if response is not None]
        spec = self._summary.outputs[self._scored]
        if any(response is None for response in responses) or not spec.size:
            return None
        scores = np.stack([response[self._scored] for response in late_responses])
        has_logits = len(late_responses[0]) > len(self._summary.outputs)
        logits = np.stack([response[-1] for response in late_responses]) if has_logits else scores
        classes = frozenset(classify(scores, spec).tolist())
        return _Episode(
            points,
            class_margins(logits).max(axis=0),
            classes,
            not has_logits or is_saturated(scores),
        )
