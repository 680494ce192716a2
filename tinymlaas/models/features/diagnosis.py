"""Compares a front end with the user's own features of a clip, and looks for what differs.

A front end is the preprocessing that turns a signal into features. `keys` are its settings, as a
features file has them. A trial computes the clip's features with one set of keys.

The search changes one setting at a time and goes on from the closest result so far. A change is
only called an explanation if the features that it gives were computed, and match.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from itertools import product
from math import inf

import numpy as np
from pydantic import ValidationError

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_keys import Definition, Features
from tinymlaas.contract.front_ends.feature_reports import TOLERANCE, FeatureChange, FeatureCheck
from tinymlaas.models.arrays import Array
from tinymlaas.models.features import alternatives
from tinymlaas.models.features.agreement import (
    Agreement,
    fit_line,
    layouts,
    measure_agreement,
    read_as_fed,
)
from tinymlaas.models.features.alternatives import Keys
from tinymlaas.models.features.extraction import extract_features, pad_or_trim

_EXACT = 2e-5  # an error this small is only float32 rounding
_PROGRESS = 0.98  # a change is pursued only if it shrinks the distance below this fraction
_MAX_FILTERED_RESIDUAL = 0.5  # of each feature's own line, if a filter may be the cause
# The search goes on from this many of the best changes to each trial.
_BRANCHES = 3
# The budget of a search, counted in FFT points. Each trial costs at least `_MIN_WORK`.
_MAX_WORK, _MIN_WORK = 90e6, 60e3
# The keys that only say how a compiled module arranges or streams its features. The search leaves
# them out, and takes the user's array in any order; the order is judged afterwards.
_OF_THE_MODULE = {"layout", "continuous", "delta_axis"}
_LAYOUTS = ("frames-first", "bands-first")
_DELTA_AXES = ("features", "first", "last")
# The default sample rates of libraries, and the argument that overrides each.
_DEFAULT_RATES = {
    22050: "sr={:g} to librosa's feature function",
    16000: "{:g} as the sample rate to the feature function",
}
# The change that removes all keys which scale or shift the features.
_AFFINE = dict.fromkeys(("scale", "offset", "mean", "std"))


@dataclass(frozen=True, eq=False)
class _Trial:
    """The features that one set of `keys` gives for the clip, compared with the user's.

    `found` is the full definition that the keys resolve to, and `result` is the comparison. That
    has four measures: `error`, the largest difference as a share of the range; `overall` and
    `by_column`, the residuals after fitting a scale and an offset to all values or to each feature;
    and `distance`, which combines the residuals and guides the search.
    """

    keys: Keys
    found: Definition
    result: Agreement

    @property
    def error(self) -> float:
        return inf if self.result.error is None else self.result.error


@dataclass(frozen=True)
class _Order:
    """The `layout` in which a module would be fed after `changes`, and the `error` then."""

    layout: str | None
    changes: tuple[FeatureChange, ...]
    error: float


def diagnose(
    features: Features, clip_at: Callable[[float], Array], rate: float, user_features: Array
) -> FeatureCheck:
    """Compare our features of a clip with the user's, and search for the cause if they differ.

    `user_features` is the array that the user's training code made of the clip. The clip was
    recorded at `rate` hertz, and `clip_at` returns its samples resampled to a given rate.

    Raises:
        UsageError: the clip has no features, or `user_features` cannot be those of one clip.
    """
    keys = features.model_dump(exclude=_OF_THE_MODULE)
    search = _SettingsSearch(
        keys, cache(clip_at), rate, layouts(user_features, features.definition.width)
    )
    first = search.first
    fed = next(_list_orders(features, first, user_features), None)
    error = fed.error if fed and not fed.changes else None
    report = FeatureCheck(
        matches=error is not None and error <= TOLERANCE,
        error=error,
        shape=first.result.ours.shape,
        their_shape=user_features.shape,
    )
    if fed and report.matches:
        # Also tell the user how closely fixed-point arithmetic would match.
        fixed = search.try_change(keys, {"arithmetic": "fixed"})
        fixed_order = fixed and next(_list_orders(features, fixed, user_features), None)
        hints = _layout_hints(features, fed, first)
        update = {"fixed_error": fixed_order.error if fixed_order else None, "notes": hints}
        return report.model_copy(update=update | {"layout": fed.layout})
    if first.error <= TOLERANCE:
        return _explain_with_order(report, features, first, user_features)
    if rate_note := search.diagnose_default_rate():
        return report.model_copy(update={"explained": True, "notes": (rate_note,)})
    # Values that a wrong scale pushes beyond `clip` would give the search nothing to go by.
    best = search.fit_scale_and_offset(first) if "clip" in keys else first
    if best.error > _EXACT:
        best = search.undo_needless_changes(search.find_closest_settings())
    # If the features still differ, try scaling as the cause, and then give hints.
    notes = [*_per_clip_scaling_notes(best.result)]
    if best.error > TOLERANCE and not notes:
        best = search.fit_scale_and_offset(best)
    if best.error > TOLERANCE and not notes:
        notes += _cause_hints(best.result, user_features)
        notes += _filter_hints(first)
        hardly_closer = first.error < inf and best.result.distance > first.result.distance / 2
        if hardly_closer or best.error == inf:
            best = first  # such settings would only mislead
        if best.found.sample_rate != rate:
            notes.append(
                f"resamplers differ: check with a clip that is at {best.found.sample_rate:,g} Hz"
            )
    changes = _diff(keys, best.keys)
    changed_error = best.result.error if changes else None
    report = report.model_copy(
        update={"changes": changes, "changed_error": changed_error, "notes": tuple(notes)}
    )
    if best.error > TOLERANCE:
        return report
    return _explain_with_order(report, features, best, user_features)


def _list_orders(features: Features, trial: _Trial, user_features: Array) -> Iterator[_Order]:
    """Yield each order in which the `trial`'s features can fill an input like the user's array.

    The order of the file `features` comes first. Where that is open, frames come first.
    """
    file_order = {"layout": features.layout, "delta_axis": features.delta_axis}
    delta_axes = (features.delta_axis, *(_DELTA_AXES if trial.found.deltas else ()))
    for delta_axis, layout in product(delta_axes, (features.layout, *_LAYOUTS)):
        order = {"layout": layout, "delta_axis": delta_axis}
        try:
            settled, reading = read_as_fed(
                Features.model_validate(trial.keys).model_copy(update=order), user_features
            )
        except UsageError:
            continue
        if (error := measure_agreement(trial.result.ours, [reading]).error) is not None:
            is_default = layout == _LAYOUTS[0] and features.layout is None
            changes = _diff(file_order, order | {"layout": None} if is_default else order)
            yield _Order(settled.layout, changes, error)


def _explain_with_order(
    report: FeatureCheck, features: Features, trial: _Trial, user_features: Array
) -> FeatureCheck:
    """Add to `report` the order in which the matching `trial` gives the user's array."""
    orders = _list_orders(features, trial, user_features)
    if order := next((order for order in orders if order.error <= TOLERANCE), None):
        update = {"changes": (*report.changes, *order.changes), "changed_error": order.error}
        return report.model_copy(update=update | {"explained": True, "layout": order.layout})
    note = (
        "your features have the right values, in an order that no layout gives: make the "
        "transposition the model's first layer"
    )
    return report.model_copy(update={"explained": True, "notes": (*report.notes, note)})


def _layout_hints(features: Features, order: _Order, trial: _Trial) -> tuple[str, ...]:
    """Return a note if the file has no `layout`, and a model's shape may not tell the right one."""
    frames, width = trial.result.ours.shape
    is_square = frames > 1 and frames in (width, trial.found.plane)
    if features.layout or not (is_square or order.layout == "bands-first"):
        return ()
    return (f'set layout = "{order.layout}": a square or flat input does not show the order',)


class _SettingsSearch:
    """Searches for the settings that reproduce the user's features of one clip.

    `first` is the trial of the features file as the user wrote it.
    """

    def __init__(
        self, keys: Keys, clip_at: Callable[[float], Array], rate: float, user_layouts: list[Array]
    ) -> None:
        self._clip_at = clip_at
        self._rate = rate
        self._theirs = user_layouts
        # The definitions and clip lengths that were tried.
        self._seen = set[tuple[Definition, int | None]]()
        # The FFT points computed so far, which count against `_MAX_WORK`.
        self._work = 0.0
        self.first = self._compute_trial(keys, Features.model_validate(keys).definition)

    def try_change(self, keys: Keys, change: Keys, *, only_new: bool = False) -> _Trial | None:
        """Apply `change` to `keys`, compute the features, and compare them with the user's.

        Return None if the changed keys are invalid, or, with `only_new`, if they were tried before.
        """
        keys = {key: value for key, value in (keys | change).items() if value is not None}
        try:
            definition = Features.model_validate(keys).definition
            if only_new and (definition, keys.get("samples")) in self._seen:
                return None
            return self._compute_trial(keys, definition)
        except (ValidationError, UsageError):
            return None

    def _compute_trial(self, keys: Keys, definition: Definition) -> _Trial:
        self._seen.add((definition, keys.get("samples")))
        clip = self._clip_at(definition.sample_rate)
        our_features = extract_features(
            definition, pad_or_trim(clip, keys.get("samples", len(clip)))
        )
        self._work += max(len(our_features) * definition.fft * definition.axes, _MIN_WORK)
        return _Trial(keys, definition, measure_agreement(our_features, self._theirs))

    def diagnose_default_rate(self) -> str | None:
        """Check whether the user's code forgot to pass the sample rate to its feature library.

        The library then builds its mel filters for its default rate, although the samples are at
        another one. We imitate that mistake for each rate in `_DEFAULT_RATES`. Return a note that
        tells the user what to pass if the features then match, and otherwise None.
        """
        keys = self.first.keys
        definition = self.first.found
        clip = self._clip_at(definition.sample_rate)
        rate = definition.sample_rate
        if definition.kind not in ("log-mel", "mfcc"):
            return None
        sizes = {"window": definition.window, "hop": definition.hop, "fft": definition.fft}
        for default, argument in _DEFAULT_RATES.items():
            # A clip given as an array has no rate and is never resampled. The sample_rate key may
            # then be what is wrong, and the ordinary search finds that.
            if len(self._clip_at(default)) == len(clip):
                continue
            unresampled = _SettingsSearch(keys, lambda _: clip, rate, self._theirs)
            for change in ({}, {"high": None}, sizes, sizes | {"high": None}):
                trial = unresampled.try_change(keys, change | {"sample_rate": default})
                if trial and trial.error <= TOLERANCE:
                    return (
                        f"your code takes the clip at {rate:,g} Hz but computes its filters for "
                        f"{default:,} Hz, the library's default. Computed in that way, the "
                        f"features match to {trial.error:.2g}. Pass {argument.format(rate)}, and "
                        "train again"
                    )
        return None

    def find_closest_settings(self) -> _Trial:
        """Search best-first for the feature settings closest to the user's, within `_MAX_WORK`."""
        best = self.first
        waiting = [self.first]
        while waiting and self._work < _MAX_WORK and best.error > _EXACT:
            current = waiting.pop()
            limit = _PROGRESS * current.result.distance
            better = [
                neighbour
                for neighbour in self._neighbours(current)
                if neighbour.result.distance < limit
            ]
            better.sort(key=self._rank)
            # Stop at a dead end if the best trial matches, at least up to a scale and an offset.
            if not better and min(best.error, best.result.by_column) <= TOLERANCE:
                break
            best = min([best, *better], key=self._rank)
            waiting = sorted([*waiting, *better[:_BRANCHES]], key=self._rank, reverse=True)
        return best

    def _rank(self, trial: _Trial) -> float:
        """Rank a trial by its distance from the user's features, plus a cost per change."""
        # Each changed key costs 3%. Adding `_EXACT` lets that decide between exact matches too.
        return (trial.result.distance + _EXACT) * 1.03 ** len(_diff(self.first.keys, trial.keys))

    def _neighbours(self, trial: _Trial) -> Iterator[_Trial]:
        """Yield the new trials that are one change away from `trial`, while the budget lasts."""
        samples = trial.keys.get("samples", len(self._clip_at(trial.found.sample_rate)))
        shapes = [(view.shape[0], view.shape[1]) for view in self._theirs]
        for change in alternatives.changes(trial.keys, trial.found, shapes, samples, self._rate):
            if self._work >= _MAX_WORK:
                return
            if neighbour := self.try_change(trial.keys, change, only_new=True):
                yield neighbour

    def fit_scale_and_offset(self, trial: _Trial) -> _Trial:
        """Fit `scale` and `offset`, or `mean` and `std`, to the user's features.

        Return the first fitted trial that matches, or `trial` itself if none does.
        """
        plain = self.try_change(trial.keys, _AFFINE | {"clip": None})
        if plain is None or plain.result.error is None:
            return trial
        our_features = plain.result.ours.astype(np.float64)
        user_features = plain.result.theirs
        inside = (user_features > user_features.min()) & (
            user_features < user_features.max()
        )  # the others may be clipped
        fits: list[Keys] = []
        if inside.any():
            scale, offset = map(_round, fit_line(our_features[inside], user_features[inside], None))
            both = {"scale": scale, "offset": offset}
            limits = (_round(user_features.min()), _round(user_features.max()))
            fits += [{"scale": scale}, {"offset": offset}, both, both | {"clip": limits}]
        # Fit a line to each feature: factor × x + addend = (x − mean) / std.
        factors, addends = fit_line(our_features, user_features, 0)
        if factors.min() > 0 and trial.result.by_column <= TOLERANCE:
            mean = tuple(map(_round, -addends / factors / plain.found.scale))
            fits += [{"mean": mean}, {"mean": mean, "std": tuple(map(_round, 1 / factors))}]
        fitted = (self.try_change(trial.keys, _AFFINE | fit) for fit in fits)
        return next(
            (
                fitted_trial
                for fitted_trial in fitted
                if fitted_trial and fitted_trial.error <= TOLERANCE
            ),
            trial,
        )

    def undo_needless_changes(self, trial: _Trial) -> _Trial:
        """Undo each changed feature setting that is not needed to match the user's features."""
        # A change that only imitates a scale or an offset on this clip would be wrong for the next.
        measures: tuple[Callable[[_Trial], float], ...] = (
            lambda candidate: candidate.error,
            lambda candidate: candidate.result.overall,
            lambda candidate: candidate.result.by_column,
        )
        # So judge by the strictest measure by which the trial matches, or else by its distance.
        matching_measures = (error_of for error_of in measures if error_of(trial) <= TOLERANCE)
        measure = next(matching_measures, lambda candidate: candidate.result.distance)
        for change in _diff(self.first.keys, trial.keys):
            reverted = self.try_change(trial.keys, {change.key: change.was})
            if reverted and measure(reverted) <= measure(trial) / _PROGRESS + _EXACT:
                trial = reverted
        return trial


def _diff(old: Keys, new: Keys) -> tuple[FeatureChange, ...]:
    return tuple(
        FeatureChange(key=key, value=new.get(key), was=old.get(key))
        for key in Features.model_fields
        if old.get(key) != new.get(key)
    )


def _round(value: Array) -> float:
    return float(f"{float(value):.6g}")


def _per_clip_scaling_notes(result: Agreement) -> Iterator[str]:
    """Yield a note if the user's code scales a clip by numbers that it takes from that clip."""
    if result.error is None or result.error <= TOLERANCE or result.by_column > 10 * TOLERANCE:
        return
    user_features = result.theirs
    scaling = None
    for axis, scope in ((0, "each feature"), (None, "all features")):
        centred = np.allclose(user_features.mean(axis), 0, atol=1e-3)
        if centred and np.allclose(user_features.std(axis), 1, atol=0.05):
            scaling = f"scales {scope} of a clip to a mean of 0 and a deviation of 1"
            break
    ends = [user_features.min(), user_features.max()]
    if (
        np.allclose(ends, [0, 1], atol=1e-5)
        and (user_features <= ends[0]).sum() == (result.ours <= result.ours.min()).sum()
    ):
        scaling = "scales each clip to the range from 0 to 1"
    if scaling:
        yield (
            f"your code {scaling}, which no feature setting can reproduce: make that the model's "
            "first layer, or train with a fixed mean and std"
        )


def _filter_hints(trial: _Trial) -> Iterator[str]:
    """Yield a hint if the user's code may filter the samples otherwise than the features do."""
    if trial.result.error is None or trial.found.kind == "motion":
        return
    if trial.found.filter_sos:
        yield Code.FILTER_MAY_DIFFER()
    # A filter changes each band by about the same factor in all frames.
    elif trial.result.by_column < min(trial.result.overall, _MAX_FILTERED_RESIDUAL):
        yield Code.MAY_BE_FILTERED()


def _cause_hints(result: Agreement, user_features: Array) -> Iterator[str]:
    """Yield a hint at the cause, guessed from which frames and features still differ."""
    if result.error is None:
        yield (
            "no usual setting gives the shape of your features: were they computed from this clip?"
        )
        return
    wrong = np.abs(result.ours - result.theirs) > TOLERANCE * np.ptp(result.theirs)
    edge_frames = max(len(wrong) // 10, 1)
    columns = np.flatnonzero(wrong.any(axis=0))
    if len(wrong) > 2 * edge_frames and not wrong[edge_frames:-edge_frames].any():
        yield "only the first or last frames differ: look at how your code pads the clip"
    elif len(columns) <= wrong.shape[1] // 10:
        yield f"only these features differ, counted from 0: {', '.join(map(str, columns[:20]))}"
    elif result.theirs[wrong].max() < np.median(result.theirs):
        yield "only quiet values differ: look at log_floor, top_db, dither and resampling"
    elif user_features.dtype.kind != "f":
        yield "your features are integers: if they are quantised, give the real values instead"
    elif result.by_column > 0.5:
        yield (
            "your features hardly resemble ours: were they computed from this clip, without "
            "augmentation?"
        )
    else:
        yield "look for an unusual value of low, high or window, and for dither or resampling"
