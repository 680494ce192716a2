"""Finds the hits in a stream's scores, as ``<name>_detect`` of its header does on a device.

A stream gives one row of scores for each *hop*, which is one call. A *hit* is a detected event: a
hop at which a class's smoothed score reaches the threshold.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import (
    MAX_SMOOTHED,
    Detector,
    Hit,
    scores_index,
    window_of,
)
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.data.evaluate.hits import SmoothedScores, StreamScores
from tinymlaas.models.arrays import Array


def check_module(detector: Detector, manifest: ModuleManifest, classes: Sequence[str]) -> list[int]:
    """Check that a module supports event detection; return the indices of ignored classes.

    Raises:
        UsageError: the module has no detector, or no such class.
    """
    outputs = [output.spec for output in manifest.outputs]
    if not manifest.is_streaming or (number := scores_index(outputs)) is None:
        raise UsageError(
            "--threshold needs a module with class scores, compiled with --stream or --state. "
            "Leave out --threshold, or compile the model that way"
        )
    return detector.ignored(outputs[number].size, classes)


def as_scores(values: Array, manifest: ModuleManifest, starts: Sequence[int] = ()) -> StreamScores:
    """Return the `values` of the module's scores, for files that begin at the hops `starts`."""
    number = scores_index([output.spec for output in manifest.outputs]) or 0
    quantization = manifest.outputs[number].spec.quantization
    window = window_of(manifest.stream, manifest.front_end)
    return StreamScores(
        values,
        np.array(starts or [0]),
        filling=window.hops - 1 if window else 0,
        scale=quantization.scale if quantization else 1.0,
        zero_point=quantization.zero_point if quantization else 0,
    )


def hits(
    outputs: Sequence[Sequence[Array]],
    detector: Detector,
    manifest: ModuleManifest,
    classes: Sequence[str] = (),
    starts: Sequence[int] = (),
) -> list[Hit]:
    """Return the events that the detector finds in a stream's `outputs` after a reset.

    The detector begins anew at each of the hops `starts`, where another file begins.

    Raises:
        UsageError: see `check_module`.
    """
    ignored = check_module(detector, manifest, classes)
    number = scores_index([output.spec for output in manifest.outputs]) or 0
    values = np.array([sample[number].ravel() for sample in outputs])
    smoothed = SmoothedScores(as_scores(values, manifest, starts), detector.smooth, ignored)
    hops = smoothed.find_hits(detector.threshold, detector.pause)
    front_end = manifest.front_end
    columns = (hops.tolist(), smoothed.best[hops].tolist(), smoothed.best_means(hops).tolist())
    return [
        Hit(
            hop=hop,
            class_number=best,
            name=classes[best] if len(classes) == values.shape[1] else None,
            score=score,
            seconds=(hop + 1) * front_end.samples / front_end.features.sample_rate
            if front_end is not None and front_end.continuous
            else None,
        )
        for hop, best, score in zip(*columns, strict=True)
    ]


def detector_warnings(
    outputs: Sequence[Sequence[Array]],
    detector: Detector,
    manifest: ModuleManifest,
    starts: Sequence[int] = (),
) -> list[str]:
    """Return warnings on detector settings that can never fire, or that firmware cannot use."""
    number = scores_index([output.spec for output in manifest.outputs]) or 0
    spec = manifest.outputs[number].spec
    messages = []
    quantization = spec.quantization
    option = f"--threshold {detector.threshold:g}"
    scale, zero = (quantization.scale, quantization.zero_point) if quantization else (1.0, 0)
    scores = np.array([sample[number].ravel() for sample in outputs], np.float64)
    highest = (np.fmax.reduce(scores, axis=None, initial=-np.inf) - zero) * scale
    if (
        quantization
        and (top := (np.iinfo(spec.dtype.value).max - zero) * scale) < detector.threshold
    ):
        messages.append(f"no score can reach {option}: this module's scores end at {top:.4g}")
    elif highest < detector.threshold:
        messages.append(f"no score reached {option}: the highest was {highest:.4g}")
    window = window_of(manifest.stream, manifest.front_end)
    shortest = min(end - first for first, end in pairwise([0, *starts[1:], len(scores)]))
    if shortest < (needed := (window.hops if window else 1) + detector.smooth - 1):
        which = "the shortest recording" if len(starts) > 1 else "the recording"
        messages.append(
            f"{which} has {shortest:,} hops; filling the window and smoothing take "
            f"{needed:,} before there can be a hit"
        )
    if detector.smooth > MAX_SMOOTHED:
        messages.append(
            f"the firmware's detector smooths over at most {MAX_SMOOTHED} hops, unless you define "
            f"{manifest.name.upper()}_MOST_SMOOTHED as {detector.smooth} before its header"
        )
    return messages
