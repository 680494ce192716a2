"""Chooses a window, features and a model by cross-validation, and trains that model.

The search is a racing algorithm: all designs run one fold at a time, and those that are too far
behind the leader run no further folds. Designs are ranked by score − c × log2(cycles), where c is
the price of twice the cycles. A design drops out when its rating trails the leader's by more than
`_MAX_SCORE_GAP` + 3 × √(share of the folds still to run) × the standard error of the difference.

A design is one choice of window, features and model. A trial holds its results so far. `doubling`
is the price c. `Needs` are a module's estimated cycles, flash and RAM. A group is a person, machine
or recording, and a take is one recording of one class. A pool is a set of training windows with
their cached features; its `values` are a regression's targets. `parts` is a split into training and
test. If it `hides_lengths`, short takes are padded so that the padding does not reveal their class.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import log2, sqrt

import numpy as np
from scipy.special import ndtr

from tinymlaas.contract.errors import DoesNotFit, TooBigToAddress, UsageError
from tinymlaas.contract.module.training_report import TrainingCandidate
from tinymlaas.data.evaluate import intervals
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training import classical, detectors, filters, networks
from tinymlaas.prepare.training.data_checks import TrainTestSplit
from tinymlaas.prepare.training.designs import list_designs
from tinymlaas.prepare.training.folds import Fold
from tinymlaas.prepare.training.model_files import (
    Fitted,
    Needs,
    TrainedModelFile,
    estimate_needs,
    fits_in_memory,
    list_excesses,
)
from tinymlaas.prepare.training.request import Design, Progress, TrainingRequest
from tinymlaas.prepare.training.windows import (
    FOLDS,
    WindowPool,
    balance_weights,
    cut_training_windows,
    propose_lengths,
)

_FITS: dict[str, Callable[[Design, WindowPool, Array, float], Fitted]] = {
    "linear": classical.fit_linear,
    "filters": filters.fit_filters,
    **dict.fromkeys(networks.FAMILIES, networks.fit_network),
}
_FAMILIES = (*_FITS, "forest")
# The most windows for choosing the window's length, for comparing designs, and for the full
# training of random filters.
_PROBE_WINDOWS = 800
_SEARCH_WINDOWS = 2000
_FILTER_WINDOWS = 4000
_COPIES = 4  # of each take in a small set, at different places in the window
_MAX_COPIED_WINDOWS = 500
_MAX_SEARCH_VALUES = 1 << 23
_TRIAL_EFFORT = 0.2  # of a network's whole training
_NETWORK_CREDIT = 0.05  # the share of a trial's errors that full training is assumed to remove
# A design that takes twice the cycles must score this much higher to rank equally.
_SCORE_PER_DOUBLING = 0.003
# A design is dropped if it is this far behind the leader, beyond what chance explains.
_MAX_SCORE_GAP = 0.03
_FEW_WINDOWS = 150  # with fewer, one cross-validation is too much a matter of luck
_REPEATS = 3  # of the cross-validation, for the finalists
_FINALISTS = 3
# Once the leader is flawless on this share of the folds, slower flawless designs are set aside.
_MIN_FLAWLESS_SHARE = 0.25
# A design that wins a tie by its margins may take up to this many times the leader's cycles.
_MAX_MARGIN_COST = 4
# A margin is narrow within this many standard deviations of all margins.
_NARROW_MARGIN = 0.5
# Stands for the cycles, flash and RAM of a design that cannot be built or has no estimate yet.
_UNBUILDABLE = Needs(*(1 << 31,) * 3)


@dataclass(eq=False)
class _Trial:
    """One design's results in cross-validation.

    Attributes:
        rows: The windows that have been held out so far.
        results: A score for each of those windows. For a classifier it is 1 if the class was right.
            For a detector it is the share of distorted windows that seem less normal. For a
            regression it is 1 − squared error / variance, whose mean is R².
        distances: A detector's distances from normal.
        margins: How far a classifier's output for the true class was above the highest other one.
    """

    design: Design
    pool: WindowPool
    needs: Needs | None = None
    fits: bool = True
    folds_done: int = 0
    rows: Array = field(default_factory=lambda: np.zeros(0, int))
    results: Array = field(default_factory=lambda: np.zeros(0))
    distances: Array = field(default_factory=lambda: np.zeros(0))
    margins: Array = field(default_factory=lambda: np.zeros(0))

    @property
    def weights(self) -> Array:
        return balance_weights(self.pool.labels[self.rows]) / len(self.rows)

    @property
    def score(self) -> float:
        return min(float(self.weights @ self.results), 1.0)

    @property
    def cycles(self) -> int:
        return (self.needs or _UNBUILDABLE).cycles

    @property
    def is_flawless(self) -> bool:
        return bool((self.results == 1).all())

    def rate(self, doubling: float) -> float:
        """Return the value to rank this design by: score − `doubling` × log2(cycles).

        A network gets a small credit, because its trial had only a part of the full training.
        """
        credit = _NETWORK_CREDIT * (1 - self.score) * (self.design.family in networks.FAMILIES)
        return self.score + credit - doubling * log2(max(self.cycles, 1))

    def rate_by_margins(self, doubling: float) -> float:
        """Return the result of `rate`, but count a barely right or wrong answer as about half."""
        # `ndtr` is the normal distribution function: a smooth step from 0 to 1 at a margin of 0.
        shares = ndtr(self.margins / (_NARROW_MARGIN * self.margins.std() + 1e-12))
        return self.rate(doubling) - self.score + float(self.weights @ shares)

    def estimate_doubt(self) -> float:
        """Return the distance from the score to the low end of its Wilson confidence interval."""
        # Kish's effective sample size, for weights that sum to 1.
        count = 1 / float(self.weights @ self.weights)
        score = max(self.score, 0)
        return score - intervals.wilson(score * count, count).low

    def estimate_errors(self, other: _Trial) -> tuple[float, float]:
        """Return two standard errors of the difference between this score and that of `other`.

        The first treats windows as independent, and the second only whole groups.
        """
        count = min(len(self.rows), len(other.rows))  # one may be some folds ahead
        rows = self.rows[:count]
        weights = balance_weights(self.pool.labels[rows]) / count
        differences = self.results[:count] - other.results[:count]
        shares = weights * (differences - weights @ differences)
        by_group = np.bincount(self.pool.groups[rows], shares)
        return sqrt(shares @ shares), sqrt(by_group @ by_group)


class DesignSearch:
    """Compares designs on the training recordings; it never sees the test.

    In nested cross-validation, each fold has its own search. `final` is then the search on all
    data, whose cached estimates of cycles and memory the folds share.
    """

    def __init__(
        self,
        request: TrainingRequest,
        parts: TrainTestSplit,
        progress: Progress,
        final: DesignSearch | None = None,
    ) -> None:
        self._request = request
        self._parts = parts
        self._progress = progress
        self._outputs = 1 if parts.is_detector else len(parts.training.classes)
        self._is_final = final is None
        self._needs: dict[tuple[str, int], Needs] = {} if final is None else final._needs
        self._trials: list[_Trial] = []

    def cut_pool(self, length: int, max_windows: int | None = None, copies: int = 1) -> WindowPool:
        """Cut the training data into windows of `length` readings; keep about `max_windows`."""
        parts = self._parts
        cut = cut_training_windows(
            parts.training, length, hides_lengths=parts.hides_lengths, copies=copies
        )
        pool = WindowPool(
            cut.x, cut.labels, cut.groups, self._request.seed, cut.values, parts.by_time
        )
        if max_windows is None:
            return pool
        return pool.subsample(
            max(min(max_windows, _MAX_SEARCH_VALUES // cut.x[0].size), 8 * self._outputs)
        )

    def rank_designs(self) -> list[_Trial]:
        """Cross-validate candidate models; return those within the limits, the best first.

        If none fits, the window is halved unless the user has fixed it. If the request has a
        design, only that is tried; UsageError is raised if this version does not know its kind.
        """
        request = self._request
        data = self._parts.training
        if (fixed_design := request.design) is not None:
            if fixed_design.family not in (
                detectors.FAMILIES if self._parts.is_detector else _FAMILIES
            ):
                raise UsageError(
                    "the architecture that --for keeps comes from another version of tinymlaas: "
                    "train a new module without --for"
                )
            pool = self.cut_pool(fixed_design.window, _SEARCH_WINDOWS)
            if not self._is_final and not self._parts.is_detector:
                return [_Trial(fixed_design, pool)]
            return self._compare([_Trial(fixed_design, pool)], 0.0, 0.7)
        # The progress is 0 to 0.15 for choosing the length, and up to 0.7 for comparing designs.
        lengths = [request.window] if request.window else propose_lengths(self._parts)
        length = lengths[0] if len(lengths) == 1 else self._choose_length(lengths)
        while True:
            pool = self.cut_pool(length, _SEARCH_WINDOWS)
            trials = [_Trial(design, pool) for design in list_designs(data, pool.x, self._outputs)]
            ranked = self._compare(trials, 0.15, 0.7, repeat=self._is_final)
            length //= 2
            if ranked or request.window or data.window or length < 16:
                return ranked

    def _choose_length(self, lengths: Sequence[int]) -> int:
        """Return the window length on which a few quick designs do best in cross-validation."""
        probes = []
        for index, length in enumerate(lengths):
            pool = self.cut_pool(length, _PROBE_WINDOWS)
            designs = list_designs(self._parts.training, pool.x, self._outputs, probing=True)
            share = 0.15 / len(lengths)
            probes += self._compare(
                [_Trial(x, pool) for x in designs], index * share, (index + 1) * share
            )
        # Long windows are few, so their score is less certain.
        best = max(
            probes,
            key=lambda x: x.rate(2 * _SCORE_PER_DOUBLING) - x.estimate_doubt() / 2,
            default=None,
        )
        length = best.design.window if best else lengths[0]
        self._trials = [trial for trial in self._trials if trial.design.window != length]
        return length

    def _compare(
        self, trials: list[_Trial], start: float, end: float, *, repeat: bool = False
    ) -> list[_Trial]:
        """Cross-validate candidate models on the same windows; drop hopeless ones after each fold.

        With `repeat` and few windows, the best are validated again in other folds. Returns those
        within the limits, ranked by score and speed. Progress is reported from the fraction `start`
        to `end`.
        """
        self._trials += trials
        pool = trials[0].pool
        folds = pool.folds
        if not self._is_final:
            folds = pool.make_folds(FOLDS)
            trials = self._drop_needless(trials, folds)
        # The race: run one more fold of each design, and drop those that are too far behind.
        dropped = list[_Trial]()
        for number in range(len(folds)):
            for index, trial in enumerate(trials):
                done = (number + index / len(trials)) / len(folds)
                activity = f"trying {trial.design.description}"
                if trial.design.window > 1:
                    activity += f" on windows of {trial.design.window:,} readings"
                self._progress(activity, start + (end - start) * done)
                self._run_folds(trial, folds[: number + 1])
            if not (trials := [candidate for candidate in trials if candidate.fits]):
                return []
            leader = max(trials, key=lambda candidate: candidate.score)
            # Discount a lead that varies between groups: it may not hold for new groups. `excess`
            # is the error that the groups add, and it raises the price of cycles.
            errors = {candidate: candidate.estimate_errors(leader) for candidate in trials}
            excess = [
                sqrt(max(by_group**2 - by_window**2, 0)) for by_window, by_group in errors.values()
            ]
            doubling = _SCORE_PER_DOUBLING + float(np.median(excess)) / 3
            if pool.values is not None:  # near an R² of 1, a point is most of the error
                doubling = _SCORE_PER_DOUBLING * float(np.clip(10 * (1 - leader.score), 0.01, 1))
            trials.sort(key=lambda candidate: -candidate.rate(doubling))
            best = trials[0]
            folds_share = (number + 1) / len(folds)
            behind = [
                candidate
                for candidate in trials
                if best.rate(doubling) - candidate.rate(doubling)
                > _MAX_SCORE_GAP
                + 3 * sqrt(1 - folds_share) * max(*candidate.estimate_errors(best), 0.01)
            ]
            # Slower designs that are flawless too are set aside, and resume if the best one errs.
            if best.is_flawless and folds_share >= _MIN_FLAWLESS_SHARE:
                behind += [
                    candidate
                    for candidate in trials[1:]
                    if candidate.is_flawless and candidate not in behind
                ]
            trials = [candidate for candidate in trials if candidate not in behind]
            dropped = behind + dropped
        # With few windows, the best designs run further folds, which are drawn in other ways.
        finalists = 1
        if repeat and len(pool.x) < _FEW_WINDOWS and not self._parts.is_detector:
            finalists = _FINALISTS
            count = len(folds)
            has_other_folds = len(np.unique(pool.groups)) > count
            repeats = range(1, _REPEATS if has_other_folds else 1)
            folds = [
                *folds,
                *(x for repetition in repeats for x in pool.make_folds(count, repetition)),
            ]
        # A dropped design may lead after all, and a leader may fall back in the further folds.
        trials += dropped
        while True:
            trials.sort(key=lambda candidate: -candidate.rate(doubling))
            leaders = trials[: 1 if trials[0].is_flawless else finalists]
            if not (
                unfinished := [
                    candidate for candidate in leaders if candidate.folds_done < len(folds)
                ]
            ):
                return self._break_tie(trials, folds, doubling) if len(leaders) > 1 else trials
            self._run_folds(unfinished[0], folds)

    def _break_tie(
        self, ranked: list[_Trial], folds: Sequence[Fold], doubling: float
    ) -> list[_Trial]:
        """Move a model that ties with the first of `ranked` to the front, if it is more confident.

        Confidence is the true class's lead over the next one. `doubling` is the score that a model
        loses for twice the cycles.
        """
        leader, *runners_up = ranked
        rivals = [
            trial
            for trial in runners_up
            if len(trial.margins) >= len(trial.pool.x)
            and trial.cycles <= _MAX_MARGIN_COST * leader.cycles
        ]
        if not rivals:
            return ranked
        rival = max(rivals, key=lambda trial: trial.rate_by_margins(doubling))
        self._run_folds(rival, folds)
        is_tied = rival.score >= leader.score - 1 / len(leader.pool.x)
        if is_tied and rival.rate_by_margins(doubling) > leader.rate_by_margins(doubling):
            return [rival, *(trial for trial in ranked if trial is not rival)]
        return ranked

    def _drop_needless(self, trials: list[_Trial], folds: Sequence[Fold]) -> list[_Trial]:
        """Drop the `trials` that exceed a limit, or are slower than one with a perfect score.

        To find that one, they are run on the `folds`, fastest first, each until its first mistake.
        """
        for trial in trials:
            if needs := self._needs.get((trial.design.name, trial.design.window)):
                self._set_needs(trial, needs)
        trials = sorted(
            (candidate for candidate in trials if candidate.fits),
            key=lambda candidate: candidate.cycles,
        )
        for index, trial in enumerate(trials):
            while trial.is_flawless and trial.folds_done < len(folds):
                self._run_folds(trial, folds[: trial.folds_done + 1])
            if trial.is_flawless and trial.fits:
                return trials[: index + 1]
        return trials

    def _run_folds(self, trial: _Trial, folds: Sequence[Fold]) -> None:
        """Train and score a candidate model on the `folds` that it has not yet been run on."""
        for training_rows, test_rows in folds[trial.folds_done :]:
            self._run_fold(trial, training_rows, test_rows)
            trial.folds_done += 1

    def _run_fold(self, trial: _Trial, fit: Array, test_rows: Array) -> None:
        """Train on the rows `fit`, and add the results on the `test_rows` to the `trial`."""
        design = trial.design
        pool = trial.pool
        if self._parts.is_detector:
            detector = detectors.fit_detector(design, pool, fit)
            faulty = pool.compute_once(
                "distorted", lambda: replace(pool, x=detectors.distort(pool.x, pool.seed))
            )
            normal, faulty_distances = (
                detector.measure(x.inputs(design)[test_rows]) for x in (pool, faulty)
            )
            # For each normal window, the share of distorted ones that lie further out. The mean of
            # these shares is the area under the ROC curve.
            results = intervals.delong_placements(normal, faulty_distances)[0]
            trial.distances = np.concatenate([trial.distances, normal])
            write: Callable[[], TrainedModelFile] = partial(detector.write, 1.0)
        else:
            fitted = self._fit_model(design, pool, fit, _TRIAL_EFFORT * self._request.effort)
            write = fitted.write
            if pool.values is None:
                outputs = fitted.score(test_rows)
                results = outputs.argmax(axis=1) == pool.labels[test_rows]
                is_true = np.eye(design.outputs, dtype=bool)[pool.labels[test_rows]]
                margins = outputs[is_true] - np.where(is_true, -np.inf, outputs).max(axis=1)
                trial.margins = np.concatenate([trial.margins, margins])
            else:
                errors = fitted.score(test_rows)[:, 0] - pool.values[test_rows]
                results = 1 - errors**2 / (pool.values.var(dtype=np.float64) or 1)
        trial.rows = np.concatenate([trial.rows, test_rows])
        trial.results = np.concatenate([trial.results, results])
        if trial.needs is None:
            self._estimate(trial, write())

    def _fit_model(self, design: Design, pool: WindowPool, rows: Array, effort: float) -> Fitted:
        if design.family == "forest":  # the only family whose size depends on the data
            return classical.fit_forest(design, pool, rows, self._request)
        return _FITS[design.family](design, pool, rows, effort)

    def _estimate(self, trial: _Trial, file: TrainedModelFile) -> None:
        """Estimate and cache the needs of `file`, and record whether the `trial` fits."""
        try:
            needs = estimate_needs(file, trial.design, self._request)
        except TooBigToAddress:
            needs = _UNBUILDABLE
        self._needs[trial.design.name, trial.design.window] = needs
        self._set_needs(trial, needs)

    def _set_needs(self, trial: _Trial, needs: Needs) -> None:
        trial.needs = needs
        # A design that the request fixes was built before, so the real build decides if it fits.
        is_kept = self._request.design is not None
        trial.fits = is_kept or not list_excesses(trial.needs, self._request)

    def train_fully(self, trial: _Trial) -> tuple[TrainedModelFile, WindowPool]:
        """Train `trial`'s design on all training windows; return the model and those windows."""
        design = trial.design
        self._progress(f"training {design.description}", 0.7)
        pool = self.cut_pool(design.window)
        if not self._parts.hides_lengths and len(pool.x) <= _MAX_COPIED_WINDOWS:
            pool = self.cut_pool(design.window, copies=_COPIES)
        pool = pool.subsample(_FILTER_WINDOWS) if design.family == "filters" else pool
        # If the trial had all windows, its pool has their features cached already.
        pool = trial.pool if len(pool.x) == len(trial.pool.x) else pool
        rows = np.arange(len(pool.x))
        if self._parts.is_detector:
            limit = detectors.choose_limit(trial.distances)
            file = detectors.fit_detector(design, pool, rows).write(limit)
        else:
            file = self._fit_model(design, pool, rows, self._request.effort).write()
        if self._is_final:
            self._estimate(trial, file)  # a forest grows with its samples
        return file, pool

    def train_winner(self) -> tuple[_Trial, TrainedModelFile, WindowPool]:
        """Return the best design within the limits, with the results of `train_fully`.

        Raises:
            DoesNotFit: no model meets the limits.
        """
        # Full training may make a design outgrow a limit. The next best is then taken.
        for winner in self.rank_designs():
            file, pool = self.train_fully(winner)
            if winner.fits:
                return winner, file, pool
        excesses = {x: list_excesses(x.needs or _UNBUILDABLE, self._request) for x in self._trials}
        nearest = min((x for x in excesses if excesses[x]), key=lambda x: max(excesses[x]))
        raise DoesNotFit(
            f"no model meets the limits: the nearest, {nearest.design.name}, needs "
            f"{' and '.join(text for _, text in excesses[nearest])}. Raise the limits, or give "
            "shorter windows, fewer axes or a lower rate"
        )

    def describe_trials(self, winner: _Trial) -> tuple[TrainingCandidate, ...]:
        """Return the report of each design that was tried, the fastest first."""
        request = self._request
        return tuple(
            TrainingCandidate(
                name=trial.design.name,
                window=trial.design.window,
                score=round(trial.score, 4) if trial.fits else None,
                chosen=trial is winner,
                too_slow=not trial.fits and fits_in_memory(trial.needs or _UNBUILDABLE, request),
                **(trial.needs or _UNBUILDABLE).to_report_fields(),
            )
            for trial in sorted(self._trials, key=lambda candidate: candidate.cycles)
        )
