"""Defines what the converter of a training framework is given, and what it returns."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.data.user_files.excerpts import UserFile

_MAX_COMPARED_BYTES = 64 << 20  # of a file of samples


@dataclass(frozen=True)
class SampleFile:
    """A file of the user's samples, on which a conversion is compared with its framework."""

    name: str
    data: bytes


@dataclass(frozen=True)
class UserSamples:
    """A job's files of samples, the `sensor`'s columns of tables, and the given input `shapes`.

    `first` has the inputs of one sample by name, as batches of one, if the samples are
    arrays in memory. `quantises` says that the job has calibration samples.
    With `features` the files may hold a sensor's readings, and with a `stream` a recording.
    """

    files: tuple[SampleFile, ...] = ()
    sensor: Sensor | None = None
    shapes: Mapping[str, tuple[int, ...]] = field(default_factory=dict)
    first: Mapping[str, Any] = field(default_factory=dict)
    quantises: bool = False
    features: GivenFeatures | None = None
    stream: StreamRequest | None = None

    @staticmethod
    def from_files(
        files: Iterable[UserFile],
        sensor: Sensor | None,
        shapes: Mapping[str, tuple[int, ...]],
        features: GivenFeatures | None = None,
        stream: StreamRequest | None = None,
    ) -> UserSamples:
        """Read each of the `files` once, except those that are too large to be passed whole."""
        small = {file.digest: file for file in files if file.size <= _MAX_COMPARED_BYTES}.values()
        # A whole file is a single piece, which is (offset, bytes).
        read = tuple(SampleFile(file.name, file.whole().pieces[0][1]) for file in small)
        return UserSamples(read, sensor, shapes, features=features, stream=stream)


NO_SAMPLES = UserSamples()


@dataclass(frozen=True)
class Conversion:
    """A model in a format that a job takes, and on how many of the user's `samples` it was checked.

    A converter that has compared `model` with its framework says so with `export_mark.add_mark`.
    `meanings` are those of outputs, by name, that the framework knows; see the option `meanings`.
    `layer_names` are the user's names for ONNX nodes, by a node's name and by its kind and index,
    as in ``Conv 0``; the key "" stands for all others. They stay on the user's machine.
    `notes` are for the user, as when the comparison was weak.
    For those of Keras see `keras_names`. A traced model `is_keras`, and takes calibration samples
    as a Keras file does, unless it `is_quantised` by its training.
    It `is_reusable` unless it depends on the user's code, which can change without the file.
    """

    model: bytes
    samples: int = 0
    meanings: tuple[tuple[str, str], ...] = ()
    layer_names: tuple[tuple[str, str], ...] = ()
    notes: tuple[str, ...] = ()
    is_keras: bool = False
    is_quantised: bool = False
    is_reusable: bool = False
