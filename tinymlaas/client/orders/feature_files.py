"""Reads feature settings and recordings, and computes features exactly as a module would."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from functools import lru_cache
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import ValidationError

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.feature_keys import Features, known_keys
from tinymlaas.contract.front_ends.features import parse_features
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.front_ends.image_keys import ImageFeatures
from tinymlaas.contract.front_ends.scale_front_end import ScaleFeatures
from tinymlaas.contract.front_ends.sections import MAX_SECTIONS
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.toml_text import NotToml, load_toml
from tinymlaas.contract.wire import format_error
from tinymlaas.models import classical_libraries
from tinymlaas.system.inputs import read_input

if TYPE_CHECKING:
    from numpy.typing import ArrayLike

    from tinymlaas.models.arrays import Array

MAX_TOML_BYTES = 1 << 16
_MAX_SCALER_BYTES = 1 << 20
_MAX_COEFFICIENTS = 2 * MAX_SECTIONS + 1
_KEY_MODELS = {model.__name__: model for model in (ImageFeatures, ScaleFeatures)}


def read_features(
    source: Features | ImageFeatures | Mapping[str, Any] | str | PathLike[str] | bytes | Any,
) -> Features | ImageFeatures | ScaleFeatures:
    """Parse feature-extraction settings from a TOML file, its bytes, or a mapping.

    `source` may also be a fitted scaler of scikit-learn, or the path of a saved one.

    Raises:
        UsageError: the file cannot be read, or a key is wrong; says which.
    """
    return read_features_and_columns(source)[0]


def read_features_and_columns(
    source: Any,
) -> tuple[Features | ImageFeatures | ScaleFeatures, tuple[str, ...]]:
    """Return what `read_features` does, and the columns of the table that its scaler was fitted on.

    Raises:
        UsageError: see `read_features`.
    """
    if isinstance(source, Features | ImageFeatures | ScaleFeatures):
        return source, ()
    name = "features"
    columns: Sequence[str] = ()
    # A server passes on the content of a request, and never a path. So it loads no pickle.
    folder = None
    if isinstance(source, str | PathLike):
        name = Path(source).name
        folder = Path(source).parent
        source = read_input(Path(source), "features", _MAX_SCALER_BYTES)
        if classical_libraries.is_model_file(source):
            source = dict(_read_saved_scaler(source, name))
            columns = source.pop("columns")
    elif classical_libraries.is_model(source):
        source = {"scaler": source}
    try:
        keys = _parse_toml(source) if isinstance(source, bytes) else source
        if isinstance(keys, Mapping):
            keys = dict(keys)
            if (scaler := keys.pop("scaler", None)) is not None:
                numbers = _read_scaler_key(scaler, keys, folder)
                columns = numbers.pop("columns")
                keys = numbers | keys
            keys = _factor_filter(keys)
        return parse_features(keys), tuple(columns)
    except NotToml as error:
        raise UsageError(f"{name} is not TOML: {error}. Correct the file") from None
    except ValidationError as error:
        raise UsageError(f"{name}: {_describe_unknown_key(error) or format_error(error)}") from None


def _read_scaler_key(scaler: Any, keys: dict[str, Any], folder: Path | None) -> dict[str, Any]:
    """Return the keys of a `scaler` beside other `keys`. Only a file's `folder` allows a path."""
    if classical_libraries.is_model(scaler):
        from tinymlaas.prepare.frameworks.classical.scalers import read_scaler

        numbers = read_scaler(scaler)
    elif folder is not None and isinstance(scaler, str):
        data = read_input(folder / scaler, "scaler", _MAX_SCALER_BYTES)
        numbers = _read_saved_scaler(data, Path(scaler).name)
    else:
        raise UsageError(
            "features: scaler must be a fitted scaler, or its path in a features file on your own "
            "machine. Elsewhere, give its numbers as mean and std, or as scale and offset"
        )
    if conflicts := sorted(keys.keys() & {"mean", "std", "scale", "offset"}):
        raise UsageError(f"features: the scaler has the numbers, so remove {conflicts[0]}")
    return dict(numbers)


@lru_cache(maxsize=4)  # a job reads its features in several steps
def _read_saved_scaler(data: bytes, name: str) -> dict[str, Any]:
    from tinymlaas.prepare.frameworks.dispatch import read_scaler_file

    return read_scaler_file(data, name)


def _factor_filter(keys: dict[str, Any]) -> dict[str, Any]:
    """Replace ``filter_b`` and ``filter_a`` by ``filter_sos``.

    The client does that once, since the last bits of a polynomial's roots depend on the machine.
    """
    if not keys.keys() & {"filter_b", "filter_a"}:
        return keys
    import numpy as np

    from tinymlaas.models.features.filtering import to_sections

    if "filter_sos" in keys:
        raise UsageError("features: give either filter_sos, or filter_b and filter_a")
    try:
        polynomials = keys.pop("filter_b"), keys.pop("filter_a", 1)
        b, a = (np.atleast_1d(np.asarray(numbers, np.float64)) for numbers in polynomials)
        if all(x.ndim == 1 and x.size <= _MAX_COEFFICIENTS for x in (b, a)) and b.any() and a[0]:
            with np.errstate(all="raise", under="ignore"):
                return keys | {"filter_sos": to_sections(b, a)}
    except (ArithmeticError, LookupError, TypeError, ValueError):
        pass
    raise UsageError(
        f"features: filter_b and filter_a must be lists of up to {_MAX_COEFFICIENTS} finite "
        "numbers, as scipy.signal.lfilter takes them. Only filter_a may be left out"
    )


def signal_features(
    source: Features | ImageFeatures | Mapping[str, Any] | str | PathLike[str] | bytes,
) -> Features:
    """Read feature settings with `read_features`, accepting only audio and motion features.

    Raises:
        UsageError: see `read_features`; or they are the features of an image, or a scaling.
    """
    features = read_features(source)
    if isinstance(features, ImageFeatures):
        raise UsageError(
            "features: these describe an image, but this is for audio and motion only; for an "
            "image, call tinymlaas.compute_features"
        )
    if isinstance(features, ScaleFeatures):
        raise UsageError(
            "features: these only scale, but this is for audio and motion. To scale an array, "
            "call tinymlaas.compute_features"
        )
    return features


def _describe_unknown_key(error: ValidationError) -> str | None:
    """Return a message on the first unknown key, with the nearest known one; None if all are."""
    for fault in error.errors():
        if fault["type"] == "extra_forbidden":
            key = str(fault["loc"][0])[:80]
            model = _KEY_MODELS.get(error.title)
            near = get_close_matches(key, model.model_fields if model else known_keys(), n=1)
            page = "docs/reference/front-ends.md"
            hint = f'did you mean "{near[0]}"?' if near else f"{page} lists the keys"
            return f"unknown key {key!a}; {hint}"
    return None


def _parse_toml(data: bytes) -> Any:
    if classical_libraries.is_model_file(data):
        raise UsageError(
            "features: a saved scaler is loaded only from a path on your own machine, as it can "
            'run code. Give its numbers instead, in a TOML file with kind = "scale"'
        )
    if len(data) > MAX_TOML_BYTES:
        raise UsageError(
            f"the features are larger than {MAX_TOML_BYTES:,} bytes, the limit for their TOML "
            "file. Check that it is the right file"
        )
    keys = load_toml(data)
    # The keys may stand at the top of the file, or in a single table [features].
    return keys["features"] if [*keys] == ["features"] else keys


def compute_features(
    features: Features | ImageFeatures | Mapping[str, Any] | str | PathLike[str] | Any,
    signal: ArrayLike | str | PathLike[str],
    *,
    columns: Sequence[str | int] | str | None = None,
) -> Array:
    """Return the features of clips as a module computes them: float32 [..., frames, width].

    Audio is [..., samples], as int16 or as floats from −1 to 1. Motion is [..., samples, axes], as
    the sensor's int16 or in real units; a `UserWarning` names the axes that had to be clipped.

    `signal` may also be the path of a sound file or of a sensor's log, or a DataFrame with a log.
    These are read as by `run`, whose notes, such as which `columns` were used, become warnings.

    For a scaling, `signal` is an array or a table whose first axis counts samples, and the result
    has its shape.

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
    if isinstance(features, ScaleFeatures):
        from tinymlaas.data.samples import read_readings
        from tinymlaas.models.features.scaling import Scaler, fit_to_samples

        readings, notes = read_readings(signal, columns)
        for note in notes:
            warnings.warn(note, stacklevel=2)
        return Scaler(fit_to_samples(features, readings)).scale(readings)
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
