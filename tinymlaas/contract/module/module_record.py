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
from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.evaluation import Meaning, TaskName
from tinymlaas.contract.models.graph_facts import GraphFacts
from tinymlaas.contract.models.head_description import HeadDescription
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.module.export_check import ExportCheck
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.contract.module.own_arithmetic import OwnArithmetic
from tinymlaas.contract.module.timing import InputCosts
from tinymlaas.contract.module.training_report import TrainingReport
from tinymlaas.contract.prepared import SampleRole
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.tensors import DType, Quantization

RECORD_PATH = "record.json"
QUANTISED = "quantised"
COMPRESSED = "compressed"
DISTILLED = "distilled"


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

    `converted_from` is the file that the client converted into `model`, such as a pickle. `address`
    is where the client downloaded it. `user_files` has the samples as they were before the client
    packed them. A farm cannot check these three.
    """

    model: Sha256
    converted_from: Sha256 | None = omittable(None)
    calibration: Sha256 | None = omittable(None)
    data: Sha256 | None = omittable(None)
    student: Sha256 | None = omittable(None)
    steps: tuple[OriginStep, ...] = omittable(())
    address: str | None = omittable(None)
    user_files: dict[SampleRole, Sha256] = omittable({})


class UpdatableCode(Model):
    """The code of a module whose weights can be replaced, and how its model was prepared.

    - `shapes`, `signature`, `classes`: as the user gave them.
    - `operators`: a digest of the model's operators and their positions.
    - `decided_class`, `decision_threshold`: the class index and threshold of a decision built into
      the model.
    - `has_floats`: the code uses floating point, which C compilers round differently.
    - `has_test_sequence`: its weights images hold a test sequence. False for older modules, whose
      devices may lack room for one.
    - `saturates`: its floats stop at the largest one, as TFLite's do. False for ONNX models, and
      for older modules.
    """

    # Identifies the code; an image of weights names it.
    code_id: Sha256
    # A digest of the model's operators and their positions.
    operators: Sha256
    # The input shapes that the user has fixed.
    shapes: dict[str, tuple[int, ...]] = omittable({})
    # The TFLite signature that the user has named.
    signature: str | None = omittable(None)
    # The class names that the user has given.
    classes: tuple[str, ...] = omittable(())
    # The class index of a decision that is built into the model.
    decided_class: int | None = omittable(None)
    decision_threshold: float | None = omittable(None)
    # Whether the code uses floating point.
    has_floats: bool = omittable(False)
    # Whether its images of weights hold a test sequence.
    has_test_sequence: bool = omittable(False)
    # Whether its floats stop at the largest one.
    saturates: bool = omittable(False)


class TimeLimit(Model):
    """An updatable module's inference time on its `board`, and the limit for later weights."""

    milliseconds: float
    most_milliseconds: float
    board: DeviceProfile | None = omittable(None)

    @property
    def allows_two_inferences(self) -> bool:
        """Whether the limit has room for the two modules that a device runs during an update."""
        return 2 * self.milliseconds <= self.most_milliseconds

    def tighter(self, other: TimeLimit | None) -> TimeLimit:
        """Return whichever of this limit and `other` leaves less relative headroom."""
        return min(
            self, other or self, key=lambda limit: limit.most_milliseconds / limit.milliseconds
        )


class ModuleLimits(Limits):
    """The limits that a module was compiled with. Later weights must meet them too.

    Attributes:
        sequence: Whether the labelled samples form one sequence.
        milliseconds: The module's worst inference time, for checking a new time limit.
        pace: The time limit that follows from the sample rate. No option overrides it.
    """

    sequence: bool = omittable(False)
    milliseconds: float | None = omittable(None)
    pace: TimeLimit | None = omittable(None)


class JobFacts(Model):
    """The part of a module's record that the job adds. Jobs that differ only here share builds.

    - `headings`: the sample table's headings, which order the columns of later tables.
    - `meanings`: the outputs' stated meanings, by name or for all (``*``).
    - `board`: the board's profile, if the job gave one instead of a name.
    - `origin`: missing if the job got only the manifest's model.
    - `precisions`: each layer's type, for a mixed-precision updatable module.
    - `training`: the report, if the job trained the model. The archive then holds the model, and
      `converted_from` names the recordings.
    - `time_limit`, `limits`: what new weights must meet. Older modules lack them.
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
    """The part of a module's record that the build writes.

    - `classes`: the class names in the header.
    - `own_classes`: the model's class names, if they differ.
    - `tensor_names`: maps the manifest's tensor names to the user's.
    - `logit`: one score separates two classes at 0.
    - `open_split`: nothing says where that score splits them, so the header has no best class.
    - `from_float`: tinymlaas quantised the model, so samples are in the float model's units.
    - `missing_values`: samples may hold NaN.
    - `scales`: input and output scales that only an ONNX model's operators state.
    - `export`: how the model was compared with its framework.
    - `compressed_from`: the original's digest, if the archive holds a compressed model.
    - `columns`: the input columns that hold text categories or are unused.
    - `readings`: the layout of sensor readings in the first input.
    - `bounded_sums`: the model is quantised ONNX, and no sum can overflow. Older modules lack it.
    - `emulated`: its compiler has said that it computes quantised layers in float.
    - `stack_is_bound`: true if the stated stack is computed from the code, and false if it is the
      deepest of all generated inputs. Older modules lack it, and state that of the golden inputs.
    - `input_costs`: how the time of an inference varies over the generated inputs.
    - `box_meanings`, `box_words`, `box_heads`: what the user has said of a detector's outputs.
    - `box_layout`: how the header's ``NAME_boxes`` reads a detector's outputs.
    - `graph_facts`: what the file of a detector without a `box_layout` says, for its metrics.
    """

    classes: tuple[str, ...] = omittable(())
    own_classes: tuple[str, ...] = omittable(())
    tensor_names: dict[str, str] = omittable({})
    logit: bool = omittable(False)
    open_split: bool = omittable(False)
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
    bounded_sums: bool = omittable(False)
    stack_is_bound: bool | None = omittable(None)
    input_costs: InputCosts | None = omittable(None)
    box_meanings: dict[str, Meaning] = omittable({})
    box_words: str | None = omittable(None)
    box_heads: HeadDescription | None = omittable(None)
    box_layout: BoxLayout | None = omittable(None)
    emulated: bool = omittable(False)
    graph_facts: GraphFacts | None = omittable(None)


class ModuleRecord(JobFacts, BuildFacts):
    """``record.json`` of a module's archive: what the module means, and where it came from."""

    @property
    def code_id(self) -> str | None:
        """The SHA-256 of the module's code if its weights can be replaced, and otherwise None."""
        return self.updatable.code_id if self.updatable else None

    @property
    def known_headings(self) -> tuple[str, ...]:
        """The headings of the tables that the module was compiled with or trained on."""
        return self.headings or (self.training.columns if self.training else ())

    @property
    def holds_user_data(self) -> bool:
        """Whether it has some of the data that it was trained on, as before 0.6.0."""
        return self.training is not None and self.training != self.training.without_user_data()

    @property
    def job_facts(self) -> JobFacts:
        """The part of the record that was added after the build."""
        return JobFacts(**{name: getattr(self, name) for name in JobFacts.model_fields})

    @property
    def sources(self) -> dict[str, str]:
        """The SHA-256 of each file besides the built model, by its name in the provenance."""
        origin = self.origin
        arithmetic = self.own_arithmetic
        digests = {
            "compressed-from": self.compressed_from,
            "calibration": arithmetic and arithmetic.calibration,
        }
        if origin is not None:
            digests["converted-from"] = origin.converted_from
            if any(step.kind == QUANTISED for step in origin.steps):
                digests["quantised-from"] = origin.model
            digests["calibration"] = origin.calibration or digests["calibration"]
            digests |= {"data": origin.data, "student": origin.student}
        return {name: digest for name, digest in digests.items() if digest}
