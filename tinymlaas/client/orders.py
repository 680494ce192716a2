"""Makes an order from the arguments of `submit` and `compile`, and reads the files it names."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Protocol

from pydantic import ValidationError

from tinymlaas.client.model_files import read_model
from tinymlaas.client.saved_models import saved_by_keras
from tinymlaas.client.uploads import Upload
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.messages import (
    MAX_FILE_BYTES,
    Calibration,
    CompileOrder,
    Payload,
    reference,
)
from tinymlaas.contract.names import chosen_name, module_name
from tinymlaas.contract.quantisation import Activations
from tinymlaas.contract.race import Race
from tinymlaas.contract.report import Objective
from tinymlaas.contract.wire import faults
from tinymlaas.models.user_files.excerpts import UserFile
from tinymlaas.system.inputs import read_input

_FILE_NAME = 80
_LONGEST = timedelta(days=36_500)  # that a message takes for a deadline
_MODEL = "model"
_ANY_TENANT = "default"
# Samples of an array that are sent: one more than are used, so that a note says so.
_CALIBRATED_WITH = 1001


class ModelProto(Protocol):
    """An ONNX model in memory, as `onnx.load` gives one."""

    def SerializeToString(self) -> bytes:
        """Return the model's file."""


Source = bytes | str | Path | ModelProto | UserFile
Samples = Any
"""A file or its bytes, a NumPy array, or arrays by name: ``{"x": samples, "labels": classes}``."""
Deadline = datetime | timedelta


@dataclass(frozen=True)
class Wish:
    """The arguments of `submit` besides the model; the fields are those of `CompileOrder`.

    `name` None is made of the model's file name. With a `calibration` the model races quantised
    too, or, `quantised_only`, in no other form. `budget` is in seconds of building, from when that
    is begun; with `first` the first candidate that may win ends the job. `data` are labelled
    samples to judge candidates by. `signature` chooses one of a TFLite model's. With
    `sequence`, a module with state is not reset between the samples of `data`.
    """

    board: str | None = None
    device: DeviceProfile | None = None
    name: str | None = None
    compiler: str = "auto"
    objective: Objective | str = Objective.LATENCY
    race: Race | None = None
    first: bool = False
    budget: float | None = None
    shapes: Mapping[str, Sequence[int]] | None = None
    options: Mapping[str, str] | None = None
    calibration: Samples | None = None
    activations: Activations | str = Activations.INT8
    quantised_only: bool = False
    data: Samples | None = None
    priority: int = 4
    deadline: Deadline | None = None
    signature: str | None = None
    sequence: bool = False


def order_of(
    tenant: str, model: Source, arguments: Wish
) -> tuple[CompileOrder, list[bytes | Upload]]:
    """Return the order of `tenant`, and the files that must be in the store before it is sent.

    Raises:
        UsageError: a file cannot be read, or an argument is malformed; the message says which.
    """
    files = _files(model, arguments, _for_farm)

    def sent(file: UserFile, name: str) -> Payload:
        if file.data is None:
            return _referred(tenant, file, name)
        return Payload.of(file.data, tenant, name)

    order = _order(tenant, arguments, files, sent)
    payloads = zip(order.payloads(), files, strict=True)
    return order, [
        file if isinstance(file, Upload) else file.data or b""
        for payload, file in payloads
        if payload.inline is None
    ]


def form_order(model: Source, arguments: Wish) -> tuple[CompileOrder, list[bytes]]:
    """Return an order for the HTTP API, where a token names the tenant, and all its files.

    Raises:
        UsageError: see `order_of`.
    """
    files = _files(model, arguments, _for_farm)
    order = _order(_ANY_TENANT, arguments, files, functools.partial(_referred, _ANY_TENANT))
    return order, [file.data or b"" for file in files]


def own_order(tenant: str, model: Source, arguments: Wish) -> tuple[CompileOrder, list[UserFile]]:
    """Return an order for this machine, and its files, which are read as they are needed.

    Raises:
        UsageError: see `order_of`.
    """
    files = _files(model, arguments, _for_here)
    return _order(tenant, arguments, files, functools.partial(_referred, tenant)), files


def _referred(tenant: str, file: UserFile, name: str) -> Payload:
    return Payload(digest=file.digest, reference=reference(tenant, file.digest), filename=name)


def _files(
    model: Source, arguments: Wish, samples: Callable[[Samples, str, bool], UserFile]
) -> list[UserFile]:
    """Return the model, and the samples to calibrate with and to judge by, as far as given."""
    found = [_read(model, _MODEL)]
    if arguments.quantised_only and arguments.calibration is None:
        raise UsageError("--int8 needs samples to quantise with: give --calibration FILE.npz")
    if arguments.sequence and arguments.data is None:
        raise UsageError("--sequence is about labelled samples: give --data FILE.npz")
    if arguments.calibration is not None:
        found.append(samples(arguments.calibration, "calibration file", False))
    if arguments.data is not None:
        found.append(samples(arguments.data, "data", True))
    return found


def _order(
    tenant: str,
    arguments: Wish,
    files: Sequence[UserFile],
    payload: Callable[[UserFile, str], Payload],
) -> CompileOrder:
    """Return the order for `files`, each as the `payload` that is made of it under a name."""
    model, *samples = files
    facts: dict[str, Any] = {
        "tenant": tenant,
        "name": chosen_name(arguments.name)
        if arguments.name
        else module_name(Path(model.name).stem),
        "model": payload(model, _plain(model.name, "model")),
        "board": arguments.board,
        "device": arguments.device,
        "compiler": arguments.compiler,
        "objective": arguments.objective,
        "race": arguments.race or Race(),
        "first": arguments.first,
        "budget": arguments.budget,
        "shapes": {name: tuple(shape) for name, shape in (arguments.shapes or {}).items()},
        "options": dict(arguments.options or {}),
        "priority": arguments.priority,
        "deadline": _moment(arguments.deadline),
        "signature": arguments.signature,
        "sequence": arguments.sequence,
    }
    if arguments.data is not None:
        labelled = samples.pop()
        facts["data"] = payload(labelled, _plain(labelled.name, "data.npz"))
    try:
        if arguments.calibration is not None:
            facts["calibration"] = Calibration.model_validate(
                {
                    "samples": payload(samples[0], _plain(samples[0].name, "calibration.npz")),
                    "activations": arguments.activations,
                    "only": arguments.quantised_only or _of_keras(model),
                }
            )
        return CompileOrder.model_validate(facts)
    except ValidationError as error:
        raise UsageError(faults(error)) from None


def _of_keras(model: UserFile) -> bool:
    beginning = model.beginning if isinstance(model, Upload) else model.data or b""
    return saved_by_keras(beginning, model.name)


def _for_farm(source: Samples, what: str, judged: bool) -> UserFile:
    """Return samples that a farm takes; `judged` ones need labels.

    Raises:
        UsageError: they cannot be read, or hold what can be samples of no model.
    """
    if isinstance(source, UserFile):  # an upload, which only a worker's sandbox may parse
        return _read(source, what)
    if isinstance(source, bytes | bytearray | memoryview):
        return _read(bytes(source), what)
    from tinymlaas.models.samples import check_file, packed

    if isinstance(source, str | Path):
        _check_size(Path(source), what)
        file = _read(source, what)
    else:
        file = _read(packed(source, None if judged else _CALIBRATED_WITH), what)
    check_file(file.data or b"", file.name or what, need_labels=judged)
    return file


def _for_here(source: Samples, what: str, judged: bool) -> UserFile:
    """Return samples that stay where they are; what they hold is checked in the sandbox.

    Raises:
        UsageError: they cannot be read.
    """
    from tinymlaas.models.samples import MAX_SAMPLES_BYTES, packed

    if isinstance(source, str | Path):
        return UserFile.at(Path(source), what, MAX_SAMPLES_BYTES)
    if isinstance(source, bytes | bytearray | memoryview):
        return UserFile.of(bytes(source), f"{what}.npz")
    return UserFile.of(packed(source, None if judged else _CALIBRATED_WITH), f"{what}.npz")


def _check_size(path: Path, what: str) -> None:
    """Refuse a file of samples that a farm does not take, and say how it gets smaller."""
    if path.is_file() and path.stat().st_size > MAX_FILE_BYTES:
        raise UsageError(
            f"the {what} {path} is larger than {MAX_FILE_BYTES:,} bytes, which a farm takes; 1,000 "
            'samples are enough: np.savez("samples.npz", x=x[:1000], labels=labels[:1000])'
        )


def _read(source: Source, what: str) -> UserFile:
    """Return a file, which has the name "" where it comes without one."""
    if isinstance(source, str | Path):
        path = Path(source)
        read = read_model if what == _MODEL else functools.partial(read_input, what=what)
        return UserFile.of(read(path, limit=MAX_FILE_BYTES), path.name)
    if isinstance(source, UserFile):
        file = source
    elif isinstance(source, bytes | bytearray | memoryview):
        file = UserFile.of(bytes(source), "")
    else:
        file = UserFile.of(source.SerializeToString(), "")
    if file.size > MAX_FILE_BYTES:
        raise UsageError(f"the {what} is larger than {MAX_FILE_BYTES:,} bytes")
    return file


def _plain(name: str, otherwise: str) -> str:
    """Return `name` with nothing in it but what the contract lets a file name have."""
    plain = re.sub(r"[^A-Za-z0-9_.-]", "_", name)[-_FILE_NAME:].lstrip(".-")
    return plain or otherwise


def deadline_seconds(deadline: Deadline | None) -> float | None:
    """Return how long a job has from when the farm takes it, if that is how `deadline` is given.

    Raises:
        UsageError: it is over already.
    """
    if not isinstance(deadline, timedelta):
        return None
    if deadline <= timedelta():
        raise UsageError("the deadline must be after now")
    return min(deadline, _LONGEST).total_seconds()


def _moment(deadline: Deadline | None) -> datetime | None:
    if isinstance(deadline, timedelta):
        return datetime.now(UTC) + min(deadline, _LONGEST)
    if deadline is not None and deadline.tzinfo is None:
        raise UsageError("the deadline needs a time zone, as in 2026-01-31T12:00:00Z")
    return deadline
