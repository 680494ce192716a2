"""Defines a module's record: what it means, and where it came from.

To add a fact, add a field to `BuildFacts` if it shapes the header or the code, and otherwise to
`JobFacts`. Readers ignore the fields that they do not know.
"""

from __future__ import annotations

from pydantic import JsonValue

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.front_ends.sensor import Readings, Sensor
from tinymlaas.contract.front_ends.stream import HeaderDetector
from tinymlaas.contract.models.evaluation import Meaning, TaskName
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.module.export_check import ExportCheck
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.contract.module.own_arithmetic import OwnArithmetic
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.tensors import DType, Quantization

RECORD_PATH = "record.json"
QUANTISED, COMPRESSED, DISTILLED = "quantised", "compressed", "distilled"


class OutputTask(Model):
    """The `meaning` of a module's first output, and its `task` if samples have shown that."""

    meaning: Meaning
    task: TaskName | None = None


class OriginStep(Model):
    """A step that has made a new model, whose SHA-256 is `result`.

    `kind` is ``quantised``, ``compressed`` or ``distilled``. `parameters` are those of the worker's
    task, with which `rebuild` repeats the step.
    """

    kind: str
    result: Sha256
    parameters: dict[str, JsonValue]


class Origin(Model):
    """The SHA-256 of each file that a job was given, and the `steps` to the model that was built.

    If the client has made `model` of another file, such as a pickle, that is `converted_from`. A
    farm takes the client's word for it, and for the `address` from which the file was fetched.
    """

    model: Sha256
    converted_from: Sha256 | None = omittable(None)
    calibration: Sha256 | None = omittable(None)
    data: Sha256 | None = omittable(None)
    student: Sha256 | None = omittable(None)
    steps: tuple[OriginStep, ...] = omittable(())
    address: str | None = omittable(None)


class UpdatableCode(Model):
    """The code of a module whose weights can be replaced, and how its model was prepared.

    `shapes`, `signature` and `classes` are those that the user gave. `operators` is a digest of the
    model's operators and their places. A model with a decision of its own chooses the class at
    `decided_class`, from `decision_threshold` on if it has one. `has_floats` says that the code
    computes in floating point, which C compilers round differently.

    With `has_test_sequence`, images of its weights hold a test sequence. An older module's do not,
    because its devices' slots may have no room for one.
    """

    code_id: Sha256
    operators: Sha256
    shapes: dict[str, tuple[int, ...]] = omittable({})
    signature: str | None = omittable(None)
    classes: tuple[str, ...] = omittable(())
    decided_class: int | None = omittable(None)
    decision_threshold: float | None = omittable(None)
    has_floats: bool = omittable(False)
    has_test_sequence: bool = omittable(False)


class TimeLimit(Model):
    """The `milliseconds` of an updatable module on its `board`, and the most that it may take."""

    milliseconds: float
    most_milliseconds: float
    board: DeviceProfile | None = omittable(None)

    def tighter(self, other: TimeLimit | None) -> TimeLimit:
        """Return the one of both limits that slower weights would break first."""
        return min(self, other or self, key=lambda each: each.most_milliseconds / each.milliseconds)


class ModuleLimits(Limits):
    """The limits of a module's job, to which later weights are held.

    Attributes:
        sequence: Whether labelled samples continue each other.
        milliseconds: The module's longest time, by which another limit on the time is judged.
        pace: The limit that its rate sets, which no option lifts.
    """

    sequence: bool = omittable(False)
    milliseconds: float | None = omittable(None)
    pace: TimeLimit | None = omittable(None)


class JobFacts(Model):
    """What only a job knows of its module. Jobs that differ in no more than this share builds.

    `headings` are those of the job's table of samples, and give the order of another's columns.
    `meanings` are those that were stated for outputs, by name or for all (``*``). `board` is the
    profile, if the job gave one in place of a board's name. Without an `origin`, the manifest's
    model is all that the job was given. `precisions` are the types of an updatable module's layers,
    if quantising has mixed them. With `training`, the job has trained the model on the recordings
    that it was `converted_from`, and the archive holds it. New weights must meet the
    `time_limit` and the `limits`, which modules of earlier versions lack.
    """

    headings: tuple[str, ...] = omittable(())
    task: OutputTask | None = omittable(None)
    meanings: dict[str, Meaning] = omittable({})
    board: DeviceProfile | None = omittable(None)
    origin: Origin | None = omittable(None)
    precisions: tuple[DType, ...] = omittable(())
    training: TrainingReport | None = omittable(None)
    time_limit: TimeLimit | None = omittable(None)
    limits: ModuleLimits | None = omittable(None)


class BuildFacts(Model):
    """What a build knows of its module.

    `classes` are the names in the header, and `own_classes` the model's, if these differ.
    `tensor_names` are the user's names for inputs and outputs, by those in the manifest. With
    `logit`, one score splits two classes at 0. With `from_float`, the model was quantised here and
    samples are in the float model's numbers. With `missing_values` they may hold NaN. `scales` are
    those of inputs and outputs that only an ONNX model's operators state. `export` says how the
    model was compared with its framework. The archive holds a model that was `compressed_from`
    another. `columns` are those of the input that hold categories of text, or are not used.
    `readings` say how the first input holds those of a sensor.
    """

    classes: tuple[str, ...] = omittable(())
    own_classes: tuple[str, ...] = omittable(())
    tensor_names: dict[str, str] = omittable({})
    logit: bool = omittable(False)
    from_float: bool = omittable(False)
    missing_values: bool = omittable(False)
    scales: dict[str, Quantization] = omittable({})
    sensor: Sensor | None = omittable(None)
    detector: HeaderDetector | None = omittable(None)
    anomaly_threshold: AnomalyThreshold | None = omittable(None)
    own_arithmetic: OwnArithmetic | None = omittable(None)
    export: ExportCheck | None = omittable(None)
    compressed_from: Sha256 | None = omittable(None)
    columns: tuple[InputColumn, ...] = omittable(())
    updatable: UpdatableCode | None = omittable(None)
    readings: Readings | None = omittable(None)


class ModuleRecord(JobFacts, BuildFacts):
    """``record.json`` of a module's archive: what the module means, and where it came from."""

    @property
    def code_id(self) -> str | None:
        """The SHA-256 of the module's code if its weights can be replaced, and otherwise None."""
        return self.updatable.code_id if self.updatable else None

    @property
    def job_facts(self) -> JobFacts:
        """The part of the record that was added after the build."""
        return JobFacts(**{name: getattr(self, name) for name in JobFacts.model_fields})

    @property
    def sources(self) -> dict[str, str]:
        """The SHA-256 of each file besides the built model, by its name in the provenance."""
        origin, own = self.origin, self.own_arithmetic
        found = {"compressed-from": self.compressed_from, "calibration": own and own.calibration}
        if origin is not None:
            found["converted-from"] = origin.converted_from
            if any(step.kind == QUANTISED for step in origin.steps):
                found["quantised-from"] = origin.model
            found["calibration"] = origin.calibration or found["calibration"]
            found |= {"data": origin.data, "student": origin.student}
        return {name: digest for name, digest in found.items() if digest}
