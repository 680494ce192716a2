"""Compares a module's feature extraction with the features that training code made from a clip."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tinymlaas.client.orders.feature_files import read_features, signal_features
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_keys import Definition, Features
from tinymlaas.contract.front_ends.feature_reports import FeatureCheck
from tinymlaas.contract.front_ends.scale_front_end import ScaleFeatures
from tinymlaas.contract.python_interface import python_interface

if TYPE_CHECKING:
    from numpy.typing import ArrayLike

    from tinymlaas.models.arrays import Array

MAX_CLIP_SAMPLES = 1 << 21


@python_interface
def check_features(
    features: Features | Mapping[str, Any] | str | PathLike[str],
    clip: ArrayLike | str | PathLike[str],
    expected: ArrayLike | str | PathLike[str],
    *,
    columns: Sequence[str | int] | str | None = None,
) -> FeatureCheck:
    """Compare tinymlaas's features of a clip with `expected`, and name the differing settings.

    `clip` and `columns` are as for `compute_features`. `expected` is what your training code made
    of the clip, as the model takes it: an array, or a file with one (.npy, .npz or CSV).

    Raises:
        UsageError: the features are malformed, or `clip` or `expected` are not those of one clip.
    """
    import numpy as np

    from tinymlaas.data.samples import read_feature_array, read_readings
    from tinymlaas.models.features.diagnosis import diagnose
    from tinymlaas.models.features.scale_diagnosis import diagnose_scaling

    def read_expected() -> Array:
        if isinstance(expected, str | PathLike):
            return read_feature_array(Path(expected))
        return np.asarray(expected)

    settings = read_features(features)
    notes = list[str]()
    if isinstance(settings, ScaleFeatures):
        readings, remarks = read_readings(clip, columns)
        notes += remarks
        report = diagnose_scaling(settings, readings, read_expected())
    else:
        settings = signal_features(settings)
        clip_at, rate = _load_clip(clip, settings.definition, columns, notes)
        report = diagnose(settings, clip_at, rate, read_expected())
    return report.model_copy(update={"notes": (*notes, *report.notes)})


def _load_clip(
    clip: ArrayLike | str | PathLike[str],
    definition: Definition,
    columns: Sequence[str | int] | str | None,
    notes: list[str],
) -> tuple[Callable[[float], Array], float]:
    """Return a function from a rate in Hz to the clip's samples, and the clip's own rate.

    Only a sound file is resampled; any other clip is taken to be at the rate of the features. Notes
    on reading a file are appended to `notes`.

    Raises:
        UsageError: `clip` cannot be read, is not a single clip, or is too long.
    """
    import numpy as np

    from tinymlaas.data.samples import read_signal, read_sound_file

    if recording := read_signal(clip, definition, columns, MAX_CLIP_SAMPLES + 1):
        signal = recording.samples
        notes += recording.notes
    else:
        signal = np.asarray(clip)
        signal = signal if definition.kind == "motion" else signal.squeeze()
    if signal.ndim != (2 if definition.kind == "motion" else 1):
        raise UsageError(f"give the samples of one clip, not an array of {list(signal.shape)}")
    if signal.size > MAX_CLIP_SAMPLES:
        raise UsageError(
            f"the clip has more than {MAX_CLIP_SAMPLES:,} samples: a second is enough. Give a "
            "shorter clip"
        )
    if recording and recording.sound_rate and isinstance(clip, str | PathLike):
        return lambda rate: read_sound_file(Path(clip), rate)[0], recording.sound_rate
    return lambda _: signal, definition.sample_rate
