"""Chooses a window, features and a model by cross-validation, then trains and tests that model."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from math import log2, sqrt

import numpy as np
from threadpoolctl import threadpool_limits

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import DoesNotFit, TooBigToAddress, UsageError
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.training_report import TrainingCandidate, TrainingReport
from tinymlaas.evaluate import intervals
from tinymlaas.evaluate.anomalies import FALSE_ALARMS
from tinymlaas.models.arrays import Array
from tinymlaas.training import classical, detectors, filters, networks
from tinymlaas.training.data_checks import Parts, split_recordings
from tinymlaas.training.designs import list_designs
from tinymlaas.training.figures import measure_model
from tinymlaas.training.front_ends import ASSUMED_RATE, compute_inputs, to_module_input
from tinymlaas.training.model_files import (
    Fitted,
    ModelFile,
    Needs,
    estimate_needs,
    has_fpu,
    list_excesses,
)
from tinymlaas.training.request import Design, Progress, Request, Result, Samples
from tinymlaas.training.windows import Pool, balance_weights, cut_windows, propose_lengths

_FITS: dict[str, Callable[[Design, Pool, Array, float], Fitted]] = {
    "linear": classical.fit_linear,
    "forest": classical.fit_forest,
    "filters": filters.fit_filters,
    **dict.fromkeys(networks.FAMILIES, networks.fit_network),
}
_PROBE_WINDOWS, _SEARCH_WINDOWS, _FILTER_WINDOWS = 800, 2000, 4000
_MAX_SEARCH_VALUES = 1 << 23
_TRIAL_EFFORT = 0.2  # of a network's whole training
_DOUBLING = 0.003  # of the score is worth twice the cycles
_HOPELESS = 0.03  # of the score behind the leader, beside chance
_UNBUILDABLE = Needs(*(1 << 31,) * 3)


@dataclass(eq=False)
class _Trial:
    """A design in cross-validation.

    For each window that has been held out, `results` has 1 if its class was right; for a detector,
    the share of the distorted windows that seem less normal, by their `distances`.
    """

    design: Design
    pool: Pool
    needs: Needs | None = None
    fits: bool = True
    rows: Array = field(default_factory=lambda: np.zeros(0, int))
    results: Array = field(default_factory=lambda: np.zeros(0))
    distances: Array = field(default_factory=lambda: np.zeros(0))

    @property
    def weights(self) -> Array:
        return balance_weights(self.pool.labels[self.rows]) / len(self.rows)

    @property
    def score(self) -> float:
        return min(float(self.weights @ self.results), 1.0)

    @property
    def cycles(self) -> int:
        return (self.needs or _UNBUILDABLE).cycles

    def rate(self, doubling: float) -> float:
        """Return the score, less a price for the cycles and for what few windows cannot show.

        With few windows the best score is mostly luck, while many filters are reliably good. So
        other designs must lead by a part of their score's interval.
        """
        design, count = self.design, 1 / float(self.weights @ self.weights)
        pruned = log2(filters.MAX_FILTERS / design.size)
        doubt = dict.fromkeys(detectors.FAMILIES, 0.0)
        doubt["filters"] = 0.15 * pruned + 0.25 * design.int8
        margin = self.score - intervals.wilson(self.score * count, count).low
        margin /= 2 if self.results.all() else 1  # luck seldom explains a score without a mistake
        return self.score - doubt.get(design.family, 1.0) * margin - doubling * log2(self.cycles)

    def estimate_errors(self, other: _Trial) -> tuple[float, float]:
        """Return the standard error of the scores' difference, by windows and by whole groups."""
        shares = self.weights * (self.results - other.results - self.score + other.score)
        by_group = np.bincount(self.pool.groups[self.rows], shares)
        return sqrt(shares @ shares), sqrt(by_group @ by_group)


class _Search:
    """Compares designs on the training recordings; it never sees the test."""

    def __init__(self, request: Request, parts: Parts, progress: Progress) -> None:
        self._request, self._parts, self._progress = request, parts, progress
        self._outputs = 1 if parts.is_detector else len(parts.training.classes)
        self.trials: list[_Trial] = []

    def cut_pool(self, length: int, most: int | None = None) -> Pool:
        """Return the training windows of `length`; for a trial, about `most` of them."""
        cut = cut_windows(self._parts.training, length)
        pool = Pool(cut.x, cut.labels, cut.groups, self._request.seed)
        if most is None:
            return pool
        return pool.subsample(
            max(min(most, _MAX_SEARCH_VALUES // cut.x[0].size), 8 * self._outputs)
        )

    def rank_designs(self) -> list[_Trial]:
        """Return the designs that fit, the best first; shorter windows are tried if none does."""
        request, data = self._request, self._parts.training
        if (kept := request.design) is not None:
            if kept.family not in (detectors.FAMILIES if self._parts.is_detector else _FITS):
                raise UsageError("the architecture to keep is of another version: train a new one")
            pool = self.cut_pool(kept.window, _SEARCH_WINDOWS)
            return self._compare([_Trial(kept, pool)], 0.0, 0.7)
        lengths = [request.window] if request.window else propose_lengths(self._parts)
        length = lengths[0] if len(lengths) == 1 else self._choose_length(lengths)
        while True:
            pool = self.cut_pool(length, _SEARCH_WINDOWS)
            trials = [_Trial(each, pool) for each in list_designs(data, pool.x, self._outputs)]
            ranked, length = self._compare(trials, 0.15, 0.7), length // 2
            if ranked or request.window or data.window or length < 16:
                return ranked

    def _choose_length(self, lengths: Sequence[int]) -> int:
        probes = []
        for at, length in enumerate(lengths):
            pool = self.cut_pool(length, _PROBE_WINDOWS)
            designs = list_designs(self._parts.training, pool.x, self._outputs, probing=True)
            share = 0.15 / len(lengths)
            probes += self._compare(
                [_Trial(x, pool) for x in designs], at * share, (at + 1) * share
            )
        best = max(probes, key=lambda each: each.rate(2 * _DOUBLING), default=None)
        length = best.design.window if best else lengths[0]
        self.trials = [each for each in self.trials if each.design.window != length]
        return length

    def _compare(self, trials: list[_Trial], start: float, end: float) -> list[_Trial]:
        """Cross-validate `trials` of one pool, and drop after each fold those that cannot win."""
        self.trials += trials
        folds, dropped = trials[0].pool.folds, list[_Trial]()
        for number, (fit, held) in enumerate(folds):
            for at, trial in enumerate(trials):
                done = (number + at / len(trials)) / len(folds)
                what = f"trying {trial.design.name} on {trial.design.window:,} readings"
                self._progress(what, start + (end - start) * done)
                self._run_fold(trial, fit, held)
            if not (trials := [each for each in trials if each.fits]):
                return []
            leader = max(trials, key=lambda each: each.score)
            # What differs from group to group will differ on new groups too, so it is worth less.
            errors = {each: each.estimate_errors(leader) for each in trials}
            excess = [sqrt(max(whole**2 - alone**2, 0)) for alone, whole in errors.values()]
            doubling = _DOUBLING + float(np.median(excess)) / 3
            trials.sort(key=lambda each: -each.rate(doubling))
            best, share = trials[0], (number + 1) / len(folds)
            behind = [
                each
                for each in trials
                if best.rate(doubling) - each.rate(doubling)
                > _HOPELESS + 3 * sqrt(1 - share) * max(*each.estimate_errors(best), 0.01)
            ]
            trials, dropped = [each for each in trials if each not in behind], behind + dropped
        # The doubt about a few windows may have dropped a design that is as good as the winner.
        rivals = [
            each
            for each in dropped
            if round(each.score - best.score, 9)
            >= max(doubling * log2(each.cycles / best.cycles), 0)
        ]
        for each in rivals:
            for fit, held in (fold for fold in folds if fold[1][0] not in each.rows):
                self._run_fold(each, fit, held)
        trials = sorted(trials + rivals, key=lambda each: -each.rate(doubling))
        return trials + [each for each in dropped if each not in rivals]

    def _run_fold(self, trial: _Trial, fit: Array, held: Array) -> None:
        design, pool = trial.design, trial.pool
        if self._parts.is_detector:
            detector = detectors.fit_detector(design, pool, fit)
            faulty = pool.compute_once(
                "distorted", lambda: replace(pool, x=detectors.distort(pool.x, pool.seed))
            )
            normal, others = (detector.measure(x.inputs(design)[held]) for x in (pool, faulty))
            results = intervals.delong_placements(normal, others)[0]
            trial.distances = np.concatenate([trial.distances, normal])
            write: Callable[[], ModelFile] = partial(detector.write, 1.0)
        else:
            fitted = _FITS[design.family](design, pool, fit, _TRIAL_EFFORT * self._request.effort)
            results, write = fitted.score(held).argmax(axis=1) == pool.labels[held], fitted.write
        trial.rows = np.concatenate([trial.rows, held])
        trial.results = np.concatenate([trial.results, results])
        if trial.needs is None:
            self._estimate(trial, write())

    def _estimate(self, trial: _Trial, file: ModelFile) -> None:
        try:
            trial.needs = estimate_needs(file, trial.design, self._request)
        except TooBigToAddress:
            trial.needs = _UNBUILDABLE
        # A kept design has been built before, and the compiler has the last word.
        is_kept = self._request.design is not None
        trial.fits = is_kept or not list_excesses(trial.needs, self._request)

    def finish(self, trial: _Trial) -> tuple[ModelFile, Pool]:
        """Train the design of `trial` on all training windows; return it, and those windows."""
        design = trial.design
        self._progress(f"training {design.name}", 0.7)
        pool = self.cut_pool(design.window)
        pool = pool.subsample(_FILTER_WINDOWS) if design.family == "filters" else pool
        pool = trial.pool if len(pool.x) == len(trial.pool.x) else pool
        rows = np.arange(len(pool.x))
        if self._parts.is_detector:
            limit = detectors.choose_limit(trial.distances)
            file = detectors.fit_detector(design, pool, rows).write(limit)
        else:
            file = _FITS[design.family](design, pool, rows, self._request.effort).write()
        self._estimate(trial, file)  # a forest grows with its samples
        return file, pool


def train_model(request: Request, progress: Progress = lambda what, share: None) -> Result:
    """Return the cheapest model that is about as good as the best, with its figures.

    Raises:
        UsageError: nothing can be learnt from the recordings; see `split_recordings`.
        DoesNotFit: no model meets the limits.
    """
    parts = split_recordings(request)
    with threadpool_limits(1):  # the order of sums, and so the result, depends on the threads
        search = _Search(request, parts, progress)
        for chosen in search.rank_designs():
            file, pool = search.finish(chosen)
            if chosen.fits:
                break
        else:
            misses = {x: list_excesses(x.needs or _UNBUILDABLE, request) for x in search.trials}
            nearest = min((x for x in misses if misses[x]), key=lambda x: max(misses[x]))
            raise DoesNotFit(
                f"no model meets the limits: the nearest, {nearest.design.name}, needs "
                f"{' and '.join(text for _, text in misses[nearest])}; raise them, or give "
                "shorter windows, fewer axes or a lower rate"
            )
    progress("testing", 0.95)
    design, test = chosen.design, cut_windows(parts.test, chosen.design.window)
    on_board = design.features
    if on_board is not None and not has_fpu(request.target):
        on_board = on_board | {"arithmetic": "fixed"}
    candidates = (
        TrainingCandidate(
            name=each.design.name,
            window=each.design.window,
            score=round(each.score, 4) if each.fits else None,
            chosen=each is chosen,
            **asdict(each.needs or _UNBUILDABLE),
        )
        for each in sorted(search.trials, key=lambda each: each.cycles)
    )
    report = TrainingReport(
        candidates=tuple(candidates),
        training_windows=len(pool.x),
        training_groups=len(np.unique(pool.groups)),
        **measure_model(file.run(compute_inputs(on_board, test.x)), test),
    )
    notes = list(parts.notes)
    if design.features is not None and request.data.rate is None:
        notes.append(Code.RATE_ASSUMED(rate=ASSUMED_RATE))
    if (alarms := report.false_alarms) is not None and alarms.low > FALSE_ALARMS:
        notes.append(Code.MANY_FALSE_ALARMS(share=alarms.value, wanted=FALSE_ALARMS))
    return Result(
        model=file.data,
        format=file.format,
        features=design.features,
        classes=parts.training.classes,
        meaning=Meaning.SCORE if parts.is_detector else Meaning.PROBABILITIES,
        threshold=detectors.THRESHOLD if parts.is_detector else None,
        design=design,
        report=report,
        test=Samples(to_module_input(design.features, test.x), test.labels, test.groups),
        notes=tuple(notes),
    )
