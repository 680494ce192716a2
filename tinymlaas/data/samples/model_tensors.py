"""Describes the model that samples are read for, and what it takes from a table."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from tinymlaas.contract.front_ends.features import AnyFrontEnd, FrontEnd
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.front_ends.sensor import Sensor, TrainedWindows
from tinymlaas.contract.models.heads import Head
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples.formats.clips import CutSettings
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection
from tinymlaas.data.samples.tables.text_columns import TextColumns
from tinymlaas.models import column_names
from tinymlaas.models.class_names import index_by_output

_FASTEST_AUDIO = 400_000  # Hz; recorders for bats reach 384 kHz


@dataclass(frozen=True)
class ModelTensors:
    """Describes the model that samples are loaded for: its inputs, outputs and classes.

    Attributes:
        inputs: The model's inputs.
        output: Its first output; `further_outputs` has the rest.
        beside_float: Whether we quantised the model from a float one, so users give real numbers.
        quantised: What the user says about integers of the input's type. True means that they are
            quantised already, and False that they are real values.
        classes: The model's class names, if it has any.
        front_end: If set, the first input takes a sensor's raw samples.
        gaps: Whether the model handles missing values, which samples give as NaN.
        sensor: The columns and the rate that the user gave.
        step: The number of values in one time step, if samples are pieces of a recording.
        camera: If set, the first input takes this camera's frames.
        any_labels: Whether labels may be other than the model's classes. They are then returned as
            indices into the file's own `words`.
        known_headings: If no columns are named, those with these headings are read in this order.
        tells_position: Whether to add a remark if columns are read by position.
        columns: The input columns that hold text categories or are unused.
        keeps_foreign: Whether samples with an unknown label are kept, and labelled `UNJUDGED`.
        is_test: Whether the samples give a figure, which must then cover all their classes.
        leaves_out_classes: Whether the user allows a figure without some classes.
        background: The labels that the training of a stream took as no events.
        min_take_share: The share of a window that a take (one continuous recording, such as a
            gesture) must fill. Its last reading is repeated for the rest.
        predicts_values: Whether it is known to be a regression, so that no label is a class.
        is_raw_window: Whether `train` made the model for windows of [readings, axes].
        trained_rate: The rate of those readings in hertz, if it is known.
        has_nominal_rate: Whether the front end's rate only scales its features. The sensor's is
            then `trained_rate`.
        normal_class: For a trained anomaly detector, the user's name for the class that is normal.
        needs_clock: Whether events are marked by a log's time stamps, so that `Samples.clock` is
            wanted.
    """

    inputs: Sequence[TensorSpec]
    output: TensorSpec | None = None
    beside_float: bool = False
    quantised: bool | None = None
    further_outputs: Sequence[TensorSpec] = ()
    classes: Sequence[str] = ()
    front_end: FrontEnd | None = None
    gaps: bool = False
    sensor: Sensor | None = None
    step: int | None = None
    camera: ImageFrontEnd | None = None
    any_labels: bool = False
    head: Head | None = None
    known_headings: tuple[str, ...] = ()
    tells_position: bool = False
    columns: Sequence[InputColumn] = ()
    keeps_foreign: bool = False
    is_test: bool = False
    leaves_out_classes: bool = False
    background: Sequence[str] = ()
    min_take_share: float = 1
    is_raw_window: bool = False
    trained_rate: float | None = None
    has_nominal_rate: bool = False
    predicts_values: bool = False
    normal_class: str | None = None
    needs_clock: bool = False

    @classmethod
    def of(
        cls,
        inputs: Sequence[TensorSpec],
        outputs: Sequence[TensorSpec],
        classes: Sequence[str] = (),
        *,
        beside_float: bool = False,
        quantised: bool | None = None,
        front_end: AnyFrontEnd | None = None,
        gaps: bool = False,
        sensor: Sensor | None = None,
        columns: Sequence[InputColumn] = (),
        is_test: bool = False,
    ) -> ModelTensors:
        """Describe a model for loading samples, given its `inputs` and all its `outputs`."""
        first = outputs[0]
        further = outputs[1:]
        tensors = cls(inputs, first, beside_float, quantised, further, classes, None, gaps, sensor)
        tensors = replace(tensors, columns=columns).with_windows(sensor.windows if sensor else None)
        leaves_out_classes = sensor is not None and sensor.leaves_out_classes
        tensors = replace(tensors, is_test=is_test, leaves_out_classes=leaves_out_classes)
        if isinstance(front_end, ImageFrontEnd):
            return replace(tensors, camera=front_end)
        # Readings that a module only scales are read as those of a float model.
        return replace(tensors, front_end=front_end) if isinstance(front_end, FrontEnd) else tensors

    def with_windows(self, windows: TrainedWindows | None) -> ModelTensors:
        """Return a copy that cuts recordings as the model's training did, if that is known."""
        if windows is None:
            return self
        return replace(
            self,
            gaps=False,  # a forest takes NaN, but in a log that is a damaged line
            is_raw_window=windows.is_raw,
            trained_rate=windows.rate,
            min_take_share=windows.min_take_share,
            normal_class=windows.normal_class,
        )

    def with_columns(
        self, columns: Sequence[str] | None, known_headings: Sequence[str] = ()
    ) -> ModelTensors:
        """Return a copy that reads the named `columns`, or else orders them by `known_headings`."""
        if not columns:
            return replace(self, known_headings=tuple(known_headings), tells_position=True)
        return self.with_sensor(Sensor(columns=tuple(columns)))

    def with_sensor(self, overrides: Sensor | None) -> ModelTensors:
        """Return a copy whose sensor settings are replaced by those that are set in `overrides`."""
        if overrides is None:
            return self
        changes = {name: value for name, value in overrides if value}
        return replace(
            self,
            sensor=(self.sensor or overrides).model_copy(update=changes),
            leaves_out_classes=self.leaves_out_classes or overrides.leaves_out_classes,
        )

    @property
    def needs_all_classes(self) -> bool:
        """Whether a class that is unknown to the model, or has no samples, is an error."""
        return self.is_test and not (self.leaves_out_classes or self.any_labels)

    @property
    def averages_channels(self) -> bool:
        """Whether the user allows to average channels that may be a sensor's axes."""
        return self.sensor is not None and self.sensor.averages_channels

    @property
    def sample_bytes(self) -> int:
        """The size in bytes of one sample, summed over all inputs."""
        return sum(spec.nbytes for spec in self.inputs)

    @property
    def rate(self) -> float | None:
        """The sample rate in hertz that the model's first input expects, if it is known."""
        if self.has_nominal_rate:
            return self.trained_rate
        if self.front_end is not None:
            return self.front_end.features.sample_rate
        return self.sensor.rate if self.sensor else None

    def audio_rate(self, cut: CutSettings) -> float | None:
        """Return the audio sample rate in hertz that the model expects, if it is known."""
        if self.front_end is not None or self.rate is None or not self.inputs:
            return self.rate
        if cut.window is not None:
            # The rate counts time steps, each of which holds this many audio samples.
            return self.rate * (self.inputs[0].size // cut.window.hop)
        # Without a window, the rate of a stream counts its calls.
        step = self.inputs[0].size if cut.stream else self.step
        if step is None:
            return None
        # If the product exceeds every audio rate, the user gave samples a second and not calls.
        return self.rate if self.rate * step > _FASTEST_AUDIO else self.rate * step

    def table_signal(self, *, readings: bool = True) -> ColumnSelection:
        """Return the columns and rate to read from a CSV table for this model.

        With `readings`, a row may be one time step of a log; otherwise it is a whole sample.
        """
        columns = self.sensor.columns if self.sensor else None
        width = self.step
        input_headings = column_names.find_wanted(self.inputs)
        selection = ColumnSelection(
            columns=columns,
            named=input_headings,
            known_headings=self.known_headings,
            tells_position=self.tells_position,
            text_columns=TextColumns(self.columns, columns or input_headings)
            if self.columns
            else None,
            label=self.sensor.label if self.sensor else None,
            group=self.sensor.group if self.sensor else None,
            compares_clock=self.needs_clock,
        )
        if not readings or len(self.inputs) != 1:
            return replace(selection, apart=len(self.inputs) > 1)
        # Find the number of values in one reading, from whatever is known about the model.
        if width is None and self.front_end is not None:
            features = self.front_end.features.definition
            width = features.axes if features.kind == "motion" else None
        elif width is None and self.is_raw_window:
            width = self.inputs[0].shape[-1]
        elif width is None and self.rate is not None:  # a stream that has only state
            width = self.inputs[0].size
        rate = self.rate or self.trained_rate
        return replace(selection, width=width, rate=rate, min_take_share=self.min_take_share)

    def log_signal(self, cut: CutSettings) -> ColumnSelection:
        """Return the columns and the rate to read from each sensor log of a folder.

        The number of values in a time step is left open if the model does not determine it.
        """
        step = None
        if cut.window or cut.stream:
            step = self.inputs[0].size // (cut.window.hop if cut.window else 1)
        elif self.front_end is not None:
            step = self.front_end.features.definition.axes
        columns = self.sensor.columns if self.sensor else None
        return ColumnSelection(
            step,
            self.rate or self.trained_rate,
            columns,
            known_headings=self.known_headings,
            tells_position=self.tells_position,
            label=self.sensor.label if self.sensor else None,
            group=self.sensor.group if self.sensor else None,
        )

    @property
    def column_order(self) -> tuple[str, ...]:
        """The headings in whose order the model takes a table of samples, if they are known."""
        is_log = self.step or self.rate or self.front_end  # its axes may have been sorted
        if is_log or (self.sensor and self.sensor.columns):
            return ()
        return column_names.find_wanted(self.inputs) or self.known_headings

    @property
    def outputs(self) -> tuple[TensorSpec, ...]:
        """All of the model's outputs; empty while the model is not yet known."""
        return () if self.output is None else (self.output, *self.further_outputs)

    def class_names(self, labelled_output: int) -> Sequence[str]:
        """Return the class names, indexed by the class numbers of output `labelled_output`."""
        return index_by_output(self.classes, self.outputs[labelled_output])
