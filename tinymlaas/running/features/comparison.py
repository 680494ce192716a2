"""Compares a module's feature extraction with the features that training code made from a clip."""

from __future__ import annotations

import io
from collections.abc import Callable, Mapping, Sequence
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_keys import Definition, Features
from tinymlaas.contract.front_ends.feature_reports import FeatureCheck
from tinymlaas.contract.python_interface import python_interface
from tinymlaas.contract.text import decode_text
from tinymlaas.inputs.feature_files import is_log, read_recording, signal_features
from tinymlaas.system.inputs import read_input

if TYPE_CHECKING:
    from numpy.typing import ArrayLike

    from tinymlaas.models.arrays import Array

MAX_CLIP_SAMPLES = 1 << 21
MAX_FILE_BYTES = 64 << 20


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
    of the clip, with its axes in any order: an array, or a file with one (.npy, .npz or CSV).

    Raises:
        UsageError: the features are malformed, or `clip` or `expected` are not those of one clip.
    """
    import numpy as np

    from tinymlaas.features.diagnosis import diagnose

    feature_settings = signal_features(features)
    definition = feature_settings.definition
    notes = list[str]()
    clip_at, rate = _load_clip(clip, definition, columns, notes)
    expected_array = (
        _read_array(Path(expected)) if isinstance(expected, str | PathLike) else expected
    )
    report = diagnose(feature_settings, clip_at, rate, np.asarray(expected_array))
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

    from tinymlaas.samples import is_sound_file, open_sound

    path = Path(clip) if isinstance(clip, str | PathLike) else None
    if path or is_log(clip, definition):
        signal, remarks = read_recording(clip, definition, columns, MAX_CLIP_SAMPLES + 1)
        notes += remarks
    else:
        signal = np.asarray(clip)
        signal = signal if definition.kind == "motion" else signal.squeeze()
    if signal.ndim != (2 if definition.kind == "motion" else 1):
        raise UsageError(f"give the samples of one clip, not an array of {list(signal.shape)}")
    if signal.size > MAX_CLIP_SAMPLES:
        raise UsageError(f"the clip has more than {MAX_CLIP_SAMPLES:,} samples: a second is enough")
    if path is None or not is_sound_file(path):
        return lambda _: signal, definition.sample_rate

    def resampled(rate: float) -> Array:
        with open_sound(path) as wav:
            return wav.read_resampled(rate)

    with open_sound(path) as wav:
        return resampled, wav.rate


def _read_array(path: Path) -> Array:
    """Return the one array of real numbers in a file."""
    import numpy as np

    from tinymlaas.samples import is_sound, open_arrays
    from tinymlaas.user_files.excerpts import Excerpt, ExcerptReader

    data = read_input(path, "features", MAX_FILE_BYTES)
    if is_sound(data[:12]):
        raise UsageError(f"{path.name} is a recording: give the clip first, and then its features")
    if path.suffix.lower() in (".csv", ".txt"):
        try:
            text = decode_text(data)
            if text.strip():
                return np.loadtxt(io.StringIO(text), delimiter="," if "," in text else None)
        except ValueError:
            pass  # it has headings or another dialect, which the reader of samples knows
    arrays = open_arrays(ExcerptReader(Excerpt.whole(data)), path.name)
    names = [name for name in arrays.names if name == "x" or len(arrays.names) == 1]
    if not names:
        raise UsageError(f'{path.name} has several arrays: name the one with the features "x"')
    if arrays.head(names[0]).bytes > MAX_FILE_BYTES:
        raise UsageError(
            f"{path.name} holds more than {MAX_FILE_BYTES >> 20} MiB: give one clip's features"
        )
    return np.asarray(arrays.get(names[0]))
