"""Writes the features of a folder of recordings to an ``.npz`` file, for training."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tinymlaas.contract.errors import Failure, UsageError
from tinymlaas.contract.front_ends.feature_keys import Definition, Features
from tinymlaas.contract.front_ends.feature_reports import WrittenFeatures
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.text import path_text
from tinymlaas.system import guardian
from tinymlaas.tools.features.extraction import read_recording, signal_features
from tinymlaas.tools.python_interface import python_interface

if TYPE_CHECKING:
    from tinymlaas.models.arrays import Array

_AT_ONCE = 1 << 20  # samples
_MAX_SAMPLES = 1 << 24
_REPORTED_FILES = 2000


@python_interface
def write_features(
    features: Features | Mapping[str, Any] | str | PathLike[str],
    folder: str | PathLike[str],
    output: str | PathLike[str],
    *,
    columns: Sequence[str | int] | str | None = None,
    progress: Progress | None = None,
) -> WrittenFeatures:
    """Write the features of all recordings in `folder` to `output`, whole or not at all.

    It gets the arrays ``x`` and ``files``; and ``labels`` and ``classes`` if the recordings have
    classes, as from their folders. A WAV file is one clip; a log of motion is cut into clips.

    Raises:
        UsageError: the features are malformed, or a recording cannot be read.
        Failure: `output` cannot be written.
    """
    from tinymlaas.samples.readers.zipped_folders import unpack_if_zipped

    described = signal_features(features)
    with unpack_if_zipped(Path(folder)) as source:
        return _write_folder(described, source, Path(output), columns, progress)


def _write_folder(
    described: Features,
    source: Path,
    target: Path,
    columns: Sequence[str | int] | str | None,
    progress: Progress | None,
) -> WrittenFeatures:
    import numpy as np

    from tinymlaas.samples.readers import data_sets

    motion = described.kind == "motion"
    if not source.is_dir():
        raise UsageError(f"{source} is not a folder of recordings")
    notes = list[str]()
    source = data_sets.choose_split(source, notes, training=True)
    files = (
        data_sets.list_logs(source)
        if motion
        else data_sets.list_sample_files(source, data_sets.WAV)
    )
    if not files:
        raise UsageError(f"{source} has no {'CSV' if motion else 'WAV'} files")
    if target.is_dir() or target.suffix.lower() != ".npz":
        raise UsageError(f"cannot write {target}: give the name of a file that ends in .npz")
    labels, clips = data_sets.folder_labels(source, files), _ClipReader(described, files, columns)
    if labels is None and (named := data_sets.label_loose_files(source, files, None, notes)):
        labels = data_sets.to_labels([named[file] for file in files])
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        with guardian.scratch_folder("features", target.parent) as scratch:
            # The features go through a file, so that a data set need not fit into memory.
            with (scratch / "x").open("wb") as file:
                for part in clips.features(progress or Silent(), source.resolve().name):
                    x = _to_model_input_layout(part, described)
                    file.write(x.tobytes())
            shape = (len(clips.owners), *x.shape[1:])
            names = [path_text(file.relative_to(source).as_posix()) for file in files]
            arrays: dict[str, Any] = {"files": np.array(names)[clips.owners]}
            if labels is not None and labels.dtype.kind == "U":
                classes, labels = np.unique(labels, return_inverse=True)
                arrays["classes"] = np.array([*map(path_text, classes.tolist())])
            if labels is not None:
                arrays["labels"] = labels[clips.owners]
            x_on_disk = np.memmap(scratch / "x", np.float32, "r", shape=shape)
            np.savez(scratch / "all.npz", x=x_on_disk, **arrays)
            del x_on_disk
            os.replace(scratch / "all.npz", target)
    except OSError as error:
        raise Failure(f"cannot write {target}: {error.strerror or error}") from None
    return WrittenFeatures(
        path=path_text(str(target)),
        shape=shape,
        samples=clips.samples,
        classes=tuple(map(str, arrays.get("classes", ()))),
        notes=(*notes, *clips.notes.summarise()),
    )


class _ClipReader:
    """Reads `files` as clips of one length, and computes their features.

    `samples` is the length of a clip. As `features` is iterated, `owners` collects for each clip
    the index of the file that it came from.
    """

    def __init__(
        self, features: Features, files: Sequence[Path], columns: Sequence[str | int] | str | None
    ) -> None:
        from tinymlaas.samples.readers.data_sets import FileNotes

        self._found, self._files, self._columns = features.definition, files, columns
        self.notes = FileNotes()
        self.owners: list[int] = []
        motion = features.kind == "motion"
        self._stated = motion or features.samples is not None
        self.samples = features.samples or (
            self._found.window if motion else _median_length(files, self._found)
        )
        if not self._found.frames(self.samples):
            raise UsageError(
                f"clips of {self.samples:,} samples are too short for a frame of features"
            )

    def features(self, progress: Progress, name: str) -> Iterator[Array]:
        """Yield the features of all clips in batches, each as float32 [clips, frames, width]."""
        total, motion = len(self._files), self._found.kind == "motion"
        step = 1 if motion else max(_AT_ONCE // self.samples, 1)
        for first in range(0, total, step):
            if total > _REPORTED_FILES and first % _REPORTED_FILES < step:
                progress.stage(name, f"file {first + 1:,} of {total:,}")
            numbers = range(first, min(first + step, total))
            yield self._log_features(first) if motion else self._compute_audio_features(numbers)
        if total > _REPORTED_FILES:
            progress.end(name, "done")
        if not self.owners:
            raise UsageError(f"no log in {name} has the {self.samples:,} readings of a clip")

    def _compute_audio_features(self, numbers: range) -> Array:
        import numpy as np

        from tinymlaas.samples.features.extraction import extract_features, pad_or_trim

        clips = []
        for number in numbers:
            signal = self._read(number, self.samples + 1)
            if len(signal) != self.samples:
                how = "cut" if len(signal) > self.samples else "filled with silence"
                hint = "" if self._stated else ", the median; the key samples sets another length"
                self._add_note(number, f"was {how} to {self.samples:,} samples{hint}")
            clips.append(pad_or_trim(signal, self.samples))
        self.owners += numbers
        return extract_features(self._found, np.stack(clips))

    def _log_features(self, number: int) -> Array:
        import warnings

        import numpy as np

        from tinymlaas.samples.features.extraction import extract_features

        found, signal = self._found, self._read(number, None)
        frames = found.frames(self.samples)
        if len(signal) < self.samples:
            self._add_note(number, f"was left out: a clip has {self.samples:,} readings")
            return np.empty((0, frames, found.width), np.float32)
        with warnings.catch_warnings(record=True) as clipped:
            warnings.simplefilter("always")
            try:
                rows = extract_features(found, signal)
            except UsageError as error:
                raise UsageError(f"{self._files[number]}: {error.reasons[0]}") from None
        for warning in clipped:
            self._add_note(number, str(warning.message))
        count = len(rows) // frames
        self.owners += [number] * count
        return rows[: count * frames].reshape(count, frames, found.width)

    def _read(self, number: int, most: int | None) -> Array:
        path = self._files[number]
        signal, remarks = read_recording(path, self._found, self._columns, most)
        for remark in remarks:
            self._add_note(number, remark.removeprefix(f"{path}: ").removeprefix(f"{path.name}: "))
        return signal

    def _add_note(self, number: int, text: str) -> None:
        self.notes.add(str(self._files[number]), text)


def _median_length(files: Sequence[Path], found: Definition) -> int:
    from tinymlaas.samples.readers.wav import open_wav

    seconds = []
    for file in files:
        with open_wav(file) as wav:
            seconds.append(wav.frames / wav.rate)
    samples = round(sorted(seconds)[len(seconds) // 2] * found.sample_rate)
    if samples > _MAX_SAMPLES:
        raise UsageError(
            f"the recordings have {samples:,} samples, and a clip has at most {_MAX_SAMPLES:,}: "
            "cut them into clips, or set the key samples"
        )
    return samples


def _to_model_input_layout(clips: Array, features: Features) -> Array:
    """Return [clips, frames, width] with the axes that the features state for the model's input."""
    bands_first = features.layout == "bands-first"
    if not features.deltas or features.delta_axis in (None, "features"):
        return clips.swapaxes(1, 2) if bands_first else clips
    planes = clips.reshape(*clips.shape[:2], 1 + features.deltas, -1)
    axes = (3, 1) if bands_first else (1, 3)
    return planes.transpose(0, *((2, *axes) if features.delta_axis == "first" else (*axes, 2)))
