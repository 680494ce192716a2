"""Reads feature settings and recordings, and computes features exactly as a module would."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import ValidationError

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_keys import Features, known_keys
from tinymlaas.contract.front_ends.features import parse_features
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.front_ends.image_keys import ImageFeatures
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.toml_text import NotToml, load_toml
from tinymlaas.contract.wire import format_error
from tinymlaas.system.inputs import read_input

if TYPE_CHECKING:
    from numpy.typing import ArrayLike

    from tinymlaas.models.arrays import Array

MAX_TOML_BYTES = 1 << 16


def read_features(
    source: Features | ImageFeatures | Mapping[str, Any] | str | PathLike[str] | bytes,
) -> Features | ImageFeatures:
    """Parse feature-extraction settings from a TOML file, its bytes, or a mapping.

    Raises:
        UsageError: the file cannot be read, or a key is wrong; says which.
    """
    if isinstance(source, Features | ImageFeatures):
        return source
    name = "features"
    if isinstance(source, str | PathLike):
        name = Path(source).name
        source = read_input(Path(source), "features", MAX_TOML_BYTES)
    try:
        keys = _parse_toml(source) if isinstance(source, bytes) else source
        return parse_features(dict(keys) if isinstance(keys, Mapping) else keys)
    except NotToml as error:
        raise UsageError(f"{name} is not TOML: {error}. Correct the file") from None
    except ValidationError as error:
        raise UsageError(f"{name}: {_describe_unknown_key(error) or format_error(error)}") from None


def signal_features(source: Features | Mapping[str, Any] | str | PathLike[str] | bytes) -> Features:
    """Read feature settings with `read_features`, accepting only audio and motion features.

    Raises:
        UsageError: see `read_features`; or they are the features of an image.
    """
    features = read_features(source)
    if isinstance(features, ImageFeatures):
        raise UsageError(
            "features: these describe an image, but this is for audio and motion only; for an "
            "image, call tinymlaas.compute_features"
        )
    return features


def _describe_unknown_key(error: ValidationError) -> str | None:
    """Return a message on the first unknown key, with the nearest known one; None if all are."""
    for fault in error.errors():
        if fault["type"] == "extra_forbidden":
            key = str(fault["loc"][0])[:80]
            image = error.title == ImageFeatures.__name__
            near = get_close_matches(
                key, ImageFeatures.model_fields if image else known_keys(), n=1
            )
            page = "docs/reference/front-ends.md"
            hint = f'did you mean "{near[0]}"?' if near else f"{page} lists the keys"
            return f"unknown key {key!a}; {hint}"
    return None


def _parse_toml(data: bytes) -> Any:
    if len(data) > MAX_TOML_BYTES:
        raise UsageError(
            f"the features are larger than {MAX_TOML_BYTES:,} bytes, the limit for their TOML "
            "file. Check that it is the right file"
        )
    keys = load_toml(data)
    # The keys may stand at the top of the file, or in a single table [features].
    return keys["features"] if [*keys] == ["features"] else keys


def compute_features(
    features: Features | ImageFeatures | Mapping[str, Any] | str | PathLike[str],
    signal: ArrayLike | str | PathLike[str],
    *,
    columns: Sequence[str | int] | str | None = None,
) -> Array:
    """Return the features of clips as a module computes them: float32 [..., frames, width].

    Audio is [..., samples], as int16 or as floats from −1 to 1. Motion is [..., samples, axes], as
    the sensor's int16 or in real units; a `UserWarning` names the axes that had to be clipped.

    `signal` may also be the path of a sound file or of a sensor's log, or a DataFrame with a log.
    These are read as by `run`, whose notes, such as which `columns` were used, become warnings.

    For an image, `signal` has the bytes of frames, or is the path of a PNG or JPEG file, and the
    result is the model's input. If `features` is the path of a module with a camera, the result is
    quantised as in that module, byte for byte.

    Raises:
        UsageError: the features are malformed, or `signal` is not such samples.
    """
    import numpy as np

    from tinymlaas.data.samples import read_signal
    from tinymlaas.models.features.extraction import extract_features

    # `feeds` is the model's input tensor, whose quantisation is known only from a module.
    feeds = None
    if isinstance(features, str | PathLike) and Path(features).suffix.lower() == ".zip":
        camera = _read_image_front_end(Path(features))
        features = camera.features
        feeds = camera.feeds
    features = read_features(features)
    if isinstance(features, ImageFeatures):
        if columns is not None:
            raise UsageError(
                "columns do not apply to an image: they select from a sensor's log. Leave them out"
            )
        return _compute_image_features(features, signal, feeds)
    definition = features.definition
    if recording := read_signal(signal, definition, columns):
        signal = recording.samples
        for note in recording.notes:
            warnings.warn(note, stacklevel=2)
    elif columns is not None:
        raise UsageError(
            "columns are those of a file, and cannot be chosen from an array: give the file's "
            "path, or index the array"
        )
    return extract_features(definition, np.asarray(signal))


def _read_image_front_end(module: Path) -> ImageFrontEnd:
    from tinymlaas.module.archive import read_archive
    from tinymlaas.module.stored_zip import MAX_ARCHIVE_BYTES

    data = read_input(module, "module", MAX_ARCHIVE_BYTES)
    front_end = read_archive(data).manifest.front_end
    if not isinstance(front_end, ImageFrontEnd):
        raise UsageError(
            f"{module} takes no camera's frames, and only a module that does can be given as the "
            "features. Give the TOML file of the features instead"
        )
    return front_end


def _compute_image_features(
    features: ImageFeatures, signal: ArrayLike | str | PathLike[str], feeds: TensorSpec | None
) -> Array:
    import numpy as np

    from tinymlaas.models.features.image import preprocess

    if isinstance(signal, str | PathLike):
        from tinymlaas.data.samples import read_camera_frame

        signal = read_camera_frame(Path(signal), features)
    elif isinstance(signal, bytes):
        signal = np.frombuffer(signal, np.uint8)
    return preprocess(features, np.asarray(signal), feeds)


def read_wav(
    path: str | PathLike[str], sample_rate: float | None = None, *, resample: bool = False
) -> tuple[Array, int]:
    """Return the samples of a WAV, FLAC or Ogg file, as float32, and their rate.

    Full scale is −1 to 1, but Ogg, a WAV file of floats and resampling can give larger values.
    Channels are averaged.
    With `resample`, a file at another rate than `sample_rate` is converted as `tinymlaas run` does.

    Raises:
        UsageError: it cannot be read; or it has another rate than `sample_rate`, if that is given,
            and may not be resampled.
    """
    from tinymlaas.data.samples import read_sound_file

    if resample and (sample_rate is None or sample_rate % 1):
        raise UsageError("read_wav: resample=True needs a sample_rate in whole Hz")
    samples, rate = read_sound_file(Path(path), sample_rate if resample else None)
    if sample_rate is not None and sample_rate != rate and not resample:
        raise UsageError(
            f"{path}: is recorded at {rate:,} Hz, but the features are for {sample_rate:,g} Hz: "
            "give resample=True"
        )
    return samples, int(sample_rate or rate)
