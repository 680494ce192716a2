"""Loads samples for a network that takes features, computing them if the file has raw signals.

`load` with `readings` may cut a log into windows itself, and with `spread` it takes its samples
from all over the file.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.features import GivenFeatures, front_end
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd, image_front_end
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd, scale_front_end
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.data.samples.formats.file_formats import open_arrays
from tinymlaas.data.samples.loading import MAX_OUT_BYTES, LoadResult, ModelTensors, load
from tinymlaas.data.samples.naming import LOGS, PICTURES
from tinymlaas.data.samples.recordings import load_windows
from tinymlaas.data.user_files.excerpts import ExcerptReader
from tinymlaas.models.arrays import Array

# A scaled channel has a root mean square below the first, and a deviation above the second.
_MAX_SCALED_SIZE = 3
_MIN_SCALED_SPREAD = 0.03


def load_as_features(
    file: ExcerptReader,
    name: str,
    tensors: ModelTensors,
    features: GivenFeatures | None,
    limit: int | None,
    stream: StreamRequest | None = None,
) -> LoadResult:
    """Load samples from a file, and convert raw sensor data to the network's `features`.

    At most `limit` samples are taken, from all over the file. For a `stream` the file may be a
    recording, which is cut into windows.

    The file does not say what it holds, so these interpretations are tried in order. If none
    fits, the error of the first is raised, unless the recording has a more specific one.

    - Without `features`: whole windows of the network's input, then one long recording.
    - With a scaling: the same, as readings that are not scaled yet.
    - With features of images: pictures or camera frames, then the network's input itself.
    - With other features: clips of raw signal, then finished features, then one long recording.

    A variable such as `as_signal` holds the error from reading the file in that way.

    Raises:
        UsageError: see `load`; or the features do not go with the network.
    """
    hop, axis = (stream.hop, stream.axis) if stream else (None, None)

    def has_logs() -> bool:
        """Return whether the file is a packed folder of logs, which can be read in no other way."""
        file.seek(0)
        # An .npz file is a ZIP file, which begins with "PK".
        packed = file.read(2) == b"PK"
        file.seek(0)
        return packed and LOGS in open_arrays(file, name).names

    def windows(
        of: ModelTensors, hop: int | None, axis: int | None, refusal: UsageError
    ) -> LoadResult:
        """Read the file as one long recording, and cut it into windows for the tensors `of`.

        `refusal` is the error of the first interpretation. It is raised if this one fails too.
        """
        if hop is None or limit is None or has_logs():
            raise refusal from None
        if len(of.inputs) != 1:
            advice = "with several inputs besides its state, calibration needs whole windows"
            raise UsageError(*refusal.reasons, advice) from None
        if (loaded_windows := load_windows(file, name, of, hop, axis, limit)) is None:
            raise refusal from None
        return loaded_windows

    if features is None or not tensors.inputs:
        try:
            # `step` is the number of values in a time step. Setting it tells `load` that the
            # samples are pieces of a recording. Audio has one value in a step, so the user's
            # --rate is then the sample rate of a sound file.
            window_tensors = tensors if hop is None else replace(tensors, step=1)
            return load(file, name, window_tensors, limit, spread=True, readings=False)
        except UsageError as as_windows:
            return windows(tensors, hop, axis, as_windows)
    if features.kind == "image":
        return _load_images(
            file, name, tensors, image_front_end(features, tensors.inputs[0]), limit
        )
    if features.kind == "scale":
        scaling = scale_front_end(features, tensors.inputs[0])
        unscaled = replace(tensors, inputs=(scaling.input, *tensors.inputs[1:]))
        return _scale(load_as_features(file, name, unscaled, None, limit, stream), scaling, name)
    from tinymlaas.models.features.extraction import Extractor

    # The flags are only defaults for settings that the user has left open. Each sample is a
    # separate clip, and no part of a continuous signal.
    clip_front_end = front_end(features, tensors.inputs[0], continuous=False, fpu=True)
    # Try the file as raw signals, then as finished features, and then as one long recording.
    signal_tensors = replace(
        tensors, inputs=(clip_front_end.input, *tensors.inputs[1:]), front_end=clip_front_end
    )
    try:
        # If `windows` can cut a log below, which needs a hop and a limit, `load` must not do it.
        loaded = load(
            file, name, signal_tensors, limit, spread=True, readings=hop is None or limit is None
        )
    except UsageError as as_signal:
        if has_logs():
            raise
        file.seek(0)
        try:
            return load(file, name, tensors, limit, spread=True, readings=False)
        except UsageError:
            # The stream's hop counts frames of features, and the recording's counts samples.
            # In a raw signal, time is axis 1.
            loaded = windows(signal_tensors, hop and hop * features.definition.hop, 1, as_signal)
    extractor = Extractor(clip_front_end)
    computed = np.stack([extractor([clip])[0] for clip in loaded.inputs[0]])
    return replace(loaded, inputs=[computed, *loaded.inputs[1:]])


def _scale(loaded: LoadResult, scaling: ScaleFrontEnd, name: str) -> LoadResult:
    """Scale the `loaded` readings of the file `name`, and warn if they seem scaled already."""
    from tinymlaas.models.features.scaling import Scaler, scale_to_reals

    def find_scaled_channels(samples: Array) -> Array:
        values = np.nan_to_num(samples.astype(np.float64)).reshape(-1, *scaling.split)
        sizes = np.sqrt((values**2).mean(axis=(0, 1, 3)))
        spreads = values.std(axis=(0, 1, 3))
        return np.asarray((sizes < _MAX_SCALED_SIZE) & (spreads > _MIN_SCALED_SPREAD))

    readings, *other_inputs = loaded.inputs
    before, after = map(find_scaled_channels, (readings, scale_to_reals(scaling, readings)))
    is_doubtful = before.mean() > 0.5 and after.sum() < before.sum()
    doubts = [about_file(name, Code.SCALED_TWICE())] if is_doubtful else []
    inputs = [Scaler(scaling).scale(readings), *other_inputs]
    return replace(loaded, inputs=inputs, remarks=[*loaded.remarks, *doubts])


def _load_images(
    file: ExcerptReader, name: str, tensors: ModelTensors, camera: ImageFrontEnd, limit: int | None
) -> LoadResult:
    """Read pictures or frames and compute the network's input; or else read that input itself."""
    from tinymlaas.models.features.image import ImageExtractor

    frame_tensors = replace(tensors, inputs=(camera.input, *tensors.inputs[1:]), camera=camera)
    # Camera frames may be much larger than the network's input, so their bytes are limited too.
    # They are only an intermediate form, and may take twice the limit for returned samples.
    max_frames = 2 * MAX_OUT_BYTES // frame_tensors.sample_bytes
    try:
        loaded = load(
            file, name, frame_tensors, limit and min(limit, max(max_frames, 1)), spread=True
        )
    except UsageError as as_frames:
        file.seek(0)
        # Picture files cannot be the network's input itself. One row is enough to get the names.
        if PICTURES in open_arrays(file, name, 1).names:
            raise
        file.seek(0)
        try:
            return load(file, name, tensors, limit, spread=True, readings=False)
        except UsageError:
            raise as_frames from None
    extractor = ImageExtractor(camera)
    computed = np.stack([extractor([frame])[0] for frame in loaded.inputs[0]])
    return replace(loaded, inputs=[computed, *loaded.inputs[1:]])
