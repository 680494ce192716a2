"""Reads what a sensor has recorded: a WAV file as clips, and numbers as steps or as real ones."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.features import FrontEnd
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.samples.naming import ANONYMOUS
from tinymlaas.models.samples.wav import Wav
from tinymlaas.models.user_files.npz import ArrayHeader

_NOTABLE = 0.01  # of the numbers


class Clips:
    """A recording as `Arrays`: clips of `length` samples, the last filled with silence."""

    names = (ANONYMOUS,)
    unlabelled = ""

    def __init__(self, wav: Wav, length: int | None) -> None:
        """Without a `length` the recording is one clip."""
        self.wav, self._length = wav, length or wav.frames
        self._count, self._steps = -(-wav.frames // self._length), False
        self.remarks: tuple[str, ...] = ()

    def fit(self, inputs: Sequence[TensorSpec], front_end: FrontEnd | None) -> None:
        """Prepare the clips for a model's `inputs`, and remark on how they are made.

        Raises:
            UsageError: the model takes no audio, or audio of another rate.
        """
        wav, spec = self.wav, inputs[0] if len(inputs) == 1 else None
        wave = spec is not None and spec.size == max(spec.shape, default=1)
        if spec is None or not wave or (front_end and front_end.features.kind == "motion"):
            raise UsageError(
                f"{wav.name}: is a recording, but the model does not take one channel of audio; "
                "for one that starts at its features, compile with --features FILE.toml"
            )
        wav.check_rate(front_end.features.sample_rate if front_end else None)
        self._steps = spec.dtype is DType.INT16 and spec.quantization is None
        silence = self._count * self._length - wav.frames
        said = (
            (not front_end, f"is recorded at {wav.rate:,} Hz; the model does not say its own rate"),
            (wav.channels > 1, f"its {wav.channels} channels were averaged"),
            (self._count > 1 < self._length, f"was cut into clips of {self._length:,} samples"),
            (silence, f"{silence:,} samples of silence were added at its end"),
        )
        self.remarks = tuple(f"{wav.name}: {text}" for holds, text in said if holds)

    def head(self, name: str) -> ArrayHeader:
        """See `Arrays.head`."""
        return ArrayHeader((self._count, self._length), np.dtype(np.float32), fortran=False)

    def get(self, name: str, rows: int | None = None) -> Array | None:
        """See `Arrays.get`."""
        if name != ANONYMOUS:
            return None
        count = self._count if rows is None else min(rows, self._count)
        samples = self.wav.mono(count * self._length)
        clips = np.pad(samples, (0, count * self._length - len(samples))).reshape(count, -1)
        if self._steps:
            return np.asarray(np.round(clips * 32768).clip(-32768, 32767), np.int16)
        return clips


def are_steps(rows: Array, front_end: FrontEnd) -> tuple[bool, str]:
    """Return whether `rows` are the sensor's integers and not real numbers, and a remark.

    Real audio lies between −1 and 1, so whole numbers beyond that are steps, as in a table.
    """
    found = front_end.features.definition
    if rows.dtype == np.int16:
        return True, ""
    beyond = (rows > 32768 * found.resolution) | (rows < -32768 * found.resolution)
    if found.kind != "motion" and (
        rows.dtype.kind == "i" or (beyond.any() and (rows == np.round(rows)).all())
    ):
        return True, ""
    if beyond.mean() <= _NOTABLE:
        return False, ""
    return False, (
        f"has {beyond.mean():.0%} of its numbers beyond ±{32768 * found.resolution:g}, where the "
        "sensor's range ends: they were clipped"
    )
