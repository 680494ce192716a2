"""Reads the one recording, picture or array from which features are computed or checked."""

from __future__ import annotations

import io
from collections.abc import Sequence
from dataclasses import dataclass
from os import PathLike
from pathlib import Path
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.contract.front_ends.image_keys import ImageFeatures
from tinymlaas.contract.requests.options import Options, flag
from tinymlaas.contract.text import decode_text
from tinymlaas.data.samples.folders.sample_folders import MAX_PICTURE_BYTES
from tinymlaas.data.samples.formats.file_formats import open_arrays
from tinymlaas.data.samples.formats.picture_files import FrameConverter
from tinymlaas.data.samples.formats.python_objects import has_headings, pack_samples
from tinymlaas.data.samples.formats.sound import is_sound, is_sound_file, open_sound, resampled_note
from tinymlaas.data.samples.recordings import read_log
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection
from tinymlaas.data.samples.tables.table_text import MAX_TEXT_BYTES
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models.arrays import Array
from tinymlaas.system.inputs import read_input

_MAX_FEATURE_BYTES = 64 << 20


@dataclass(frozen=True)
class Signal:
    """The `samples` of a recording, `notes` for the user, and the rate of a sound file."""

    samples: Array
    notes: Sequence[str]
    sound_rate: int | None = None


def read_signal(
    source: Any,
    features: Definition,
    columns: Sequence[str | int] | str | None,
    max_samples: int | None = None,
) -> Signal | None:
    """Read up to `max_samples` of a sound file or a sensor's log; return None for an array.

    `source` is a path, or for motion also a DataFrame with headings.
    The samples are at the rate of the `features`: [samples] for audio, [samples, axes] for motion.

    Raises:
        UsageError: it cannot be read, or is no recording for these features.
    """
    is_motion = features.kind == "motion"
    if not isinstance(source, str | PathLike):
        if not (is_motion and has_headings(source)):
            return None
        table = pack_samples(source, "signal")
        data = table.data or b""
        name = table.name
    elif is_sound_file(path := Path(source)):
        if is_motion:
            raise UsageError(
                f"{path}: features of motion need a log or an array, not sound. Give a sensor's log"
            )
        samples, rate = read_sound_file(path, features.sample_rate, max_samples)
        if rate == features.sample_rate:
            return Signal(samples, (), rate)
        return Signal(samples, [f"{path}: {resampled_note(rate, features.sample_rate)}"], rate)
    else:
        data = read_input(path, "recording", MAX_TEXT_BYTES)
        name = path.name
    selected_columns = Options(columns=columns).checked(flag)["columns"]
    readings, remarks = read_log(
        data, name, ColumnSelection(features.axes, features.sample_rate, selected_columns)
    )
    # Audio has one channel, so its axis is dropped.
    return Signal(readings[:max_samples] if is_motion else readings[:max_samples, 0], remarks)


def read_readings(
    source: Any, columns: Sequence[str | int] | str | None
) -> tuple[Array, Sequence[str]]:
    """Return the numbers of an array, a DataFrame or a file, or its `columns`; and notes.

    Raises:
        UsageError: it cannot be read, or lacks these columns.
    """
    is_path = isinstance(source, str | PathLike)
    if columns is None:
        return read_feature_array(Path(source)) if is_path else np.asarray(source), ()
    if is_path:
        data = read_input(Path(source), "readings", MAX_TEXT_BYTES)
        name = Path(source).name
    elif has_headings(source):
        table = pack_samples(source, "signal")
        data = table.data or b""
        name = table.name
    else:
        raise UsageError("columns cannot be chosen from an array: index the array")
    selected_columns = Options(columns=columns).checked(flag)["columns"]
    return read_log(data, name, ColumnSelection(len(selected_columns), None, selected_columns))


def read_sound_file(
    path: Path, target_rate: float | None, max_samples: int | None = None
) -> tuple[Array, int]:
    """Return a file's samples at `target_rate`, and the rate that it was recorded at."""
    with open_sound(path) as sound:
        return sound.read_resampled(target_rate, max_samples), sound.rate


def read_camera_frame(path: Path, features: ImageFeatures) -> Array:
    """Return a PNG or JPEG file as a frame of the camera that the `features` describe."""
    data = read_input(path, "picture", MAX_PICTURE_BYTES)
    return FrameConverter(features).convert_file(data, str(path))


def read_feature_array(path: Path) -> Array:
    """Return the one array of real numbers in a file."""
    data = read_input(path, "features", _MAX_FEATURE_BYTES)
    if is_sound(data[:12]):
        raise UsageError(
            f"{path.name} is a recording, but an array of features is expected here: give the "
            "clip first, and then the file with its features"
        )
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
    if arrays.head(names[0]).bytes > _MAX_FEATURE_BYTES:
        raise UsageError(
            f"{path.name} holds more than {_MAX_FEATURE_BYTES >> 20} MiB: give one clip's features"
        )
    return np.asarray(arrays.get(names[0]))
