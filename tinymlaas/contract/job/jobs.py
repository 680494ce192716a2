"""Defines a candidate to build and its outcome, as scheduler and workers exchange them."""

from __future__ import annotations

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.coded_model import CodedModel, Sentences
from tinymlaas.contract.device import CapabilityClass, Fpu, MemoryKind
from tinymlaas.contract.digest import Sha256, digest_of
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.features import AnyFrontEnd, GivenFeatures, front_end
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd, image_front_end
from tinymlaas.contract.front_ends.scale_front_end import scale_front_end, scale_hops
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import HeaderDetector, window_of
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.anomaly import AnomalyScore
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.requests.wire_options import BuildOptions
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.contract.tensors import DType, TensorSpec


class Inspection(CodedModel):
    """The result of inspecting a model.

    `source_digest` names the given file, `static_digest` the model with all dynamic dimensions
    fixed; they are equal if it has none. Both are stored as blobs. `notes` tell the user what was
    assumed, and what that costs. `signature` is the requested one. The weights of a `packable`
    model take so few values that a module is smaller if it holds them packed. A `binary`
    model names two classes itself, and has one score for both. A `converted` one was given as a
    model of Keras or TensorFlow. `signature_names` are those of inputs and outputs in a TFLite
    signature, by the tensors' own.
    """

    # The SHA-256 of the given file.
    source_digest: Sha256
    # The SHA-256 of the model with all dynamic dimensions fixed.
    static_digest: Sha256
    # The model's tensors, operators and size.
    summary: ModelSummary
    # What was assumed, and what that costs.
    notes: Sentences = omittable(())
    # The TFLite signature that was asked for.
    signature: str | None = omittable(None)
    # Whether packing the weights makes a module smaller.
    packable: bool | None = omittable(None)
    # Whether the model names two classes, and has one score for both.
    binary: bool | None = omittable(None)
    # Whether it was given as a model of Keras or TensorFlow.
    converted: bool | None = omittable(None)
    # What the signature calls each input and output, by the tensor's own name.
    signature_names: dict[str, str] = omittable({})
    # The integers to which the model rounds its first input, if that states no scale itself.
    rounded_input: TensorSpec | None = omittable(None)

    @property
    def first_input(self) -> TensorSpec:
        """The input that a front end fills, with its scale also if only ONNX operators state it."""
        spec = self.summary.inputs[0]
        rounded = self.rounded_input
        if rounded and (rounded.name, rounded.dtype) == (spec.name, spec.dtype):
            return spec.model_copy(update={"quantization": rounded.quantization})
        return spec

    def with_features(
        self, features: GivenFeatures | None, target: CapabilityClass | None = None
    ) -> Inspection:
        """Return the inspected model with feature extraction placed before its first input.

        The features are computed in fixed point if `target` has no FPU.

        Raises:
            UsageError: they cannot fill the model's first input.
        """
        summary = self.summary
        if features is None:
            return self
        if not summary.inputs:
            raise UsageError("features: the model has no input. Leave --features out")
        feeds = self.first_input
        if features.kind == "image":
            camera = image_front_end(features, feeds)
            ram = target.capacity(MemoryKind.RAM) if target else None
            if ram is not None and camera.input.nbytes >= ram:  # no smaller model would help
                raise UsageError(
                    f"features: a frame takes {camera.input.nbytes:,} B, and the board has {ram:,} "
                    "B of RAM. Have the camera deliver smaller frames, or add external RAM to the "
                    "board's profile"
                )
            return self._with_front_end(camera)
        if features.kind == "scale":
            stream = summary.stream
            model_input = stream.inputs[stream.input_positions[0]] if stream else summary.inputs[0]
            time_axis = stream.window.axis if stream and stream.window else 0
            scaling = scale_front_end(features, model_input)
            return self._with_front_end(scale_hops(scaling, feeds, time_axis))
        if summary.stream is not None and features.continuous is False:
            raise UsageError(
                "features: a stream is continuous, and this model is compiled as one: take out "
                "continuous = false from the --features settings"
            )
        # Variables are how converters keep a stream's state; an LSTM may well see whole clips.
        has_variables = any(use.name == "ASSIGN_VARIABLE" for use in summary.operators)
        window = window_of(summary.stream, None)
        width = features.definition.width
        is_hop_square = window and window.hop == width and summary.inputs[0].size == width**2
        if window and is_hop_square and features.layout is None:  # the axis of time tells it
            is_time_first = max(summary.inputs[0].shape[: window.axis], default=1) == 1
            layout = "frames-first" if is_time_first else "bands-first"
            features = features.model_copy(update={"layout": layout})
        extraction = front_end(
            features,
            feeds,
            continuous=has_variables or summary.stream is not None,
            fpu=target is None or target.core.hosted or target.fpu is not Fpu.NONE,
        )
        if features.filter_restarts is False and not extraction.continuous:
            raise UsageError(
                "features: with filter_restarts = false the filter runs through a whole recording, "
                "but this module takes separate clips. Compile it with --stream, or filter each "
                "clip by itself in training and remove filter_restarts"
            )
        # A flat input is one row of all frames, so its hop counts single features and not frames.
        is_flat = window is not None and window.hop == extraction.feeds.size != extraction.frames
        if is_flat and (stream := summary.stream) is not None:
            # Called only for its errors: the model's whole input may have an ambiguous layout,
            # although that of one hop is clear.
            front_end(features, stream.inputs[stream.input_positions[0]], continuous=True, fpu=True)
        if window is not None and not (
            0 in window.inputs and (is_flat or window.hop == extraction.frames)
        ):
            raise UsageError(
                f"features: the stream's axis of time, {window.axis}, does not count frames of "
                f"{features.definition.width} features: set --time-axis"
            )
        return self._with_front_end(extraction)

    def check_camera(self, *, accept_loss: bool) -> tuple[str, ...]:
        """Return a note, which may stop, if a camera's scaling does not suit the model's input."""
        camera = self.summary.front_end
        if not isinstance(camera, ImageFrontEnd):
            return ()
        if self.rounded_input and camera.feeds.dtype is DType.FLOAT32:
            camera = camera.model_copy(update={"feeds": self.rounded_input})
        return camera.check_pixel_range(accept_loss=accept_loss)

    def _with_front_end(self, extraction: AnyFrontEnd) -> Inspection:
        notes = (*self.notes, extraction.described)
        return self.model_copy(update={"summary": self.summary.behind(extraction), "notes": notes})


class ModuleSettings(BuildOptions):
    """What an order asks of every module, whichever compiler builds it."""

    classes: tuple[str, ...] = omittable(())
    anomaly: AnomalyScore | None = omittable(None)
    sensor: Sensor | None = omittable(None)
    detector: HeaderDetector | None = omittable(None)
    logit: bool = omittable(False)
    open_split: bool = omittable(False)
    box_meanings: dict[str, Meaning] = omittable({})

    def action_facts(self) -> dict[str, object]:
        """Return the settings' part of an action digest; those with their default have none."""
        facts = self.model_dump(mode="json", exclude={"anomaly"})
        return facts | ({"normal samples": self.anomaly.samples} if self.anomaly else {})


class CandidateJob(Model):
    """One candidate to build. `action_digest` hashes everything that can change the result.

    If the model was `compressed_from` another, the module includes it, since the user does not have
    it. With `logit`, the header splits two `classes` at 0 instead of 0.5. `calibration` is
    the file of samples for a compiler that quantises the model itself.
    """

    # The digest of everything that can change the result.
    action_digest: Sha256
    # What the compiler is given.
    task: CompileTask
    compiler: str
    # The SHA-256 of the given model file.
    source_digest: Sha256
    # The SHA-256 of the model with all dynamic dimensions fixed.
    static_digest: Sha256
    # The input shapes that the user has fixed, by name.
    shapes: dict[str, tuple[int, ...]] = {}
    # The TFLite signature to compile.
    signature: str | None = omittable(None)
    # The names of the classes, for the header.
    classes: tuple[str, ...] = omittable(())
    # The SHA-256 of the original, if the model is a compressed one.
    compressed_from: Sha256 | None = omittable(None)
    # The settings of an anomaly score in the header.
    anomaly: AnomalyScore | None = omittable(None)
    # The sensor's rate, and the columns of its tables.
    sensor: Sensor | None = omittable(None)
    # The settings of a detector in the header.
    detector: HeaderDetector | None = omittable(None)
    # Whether the header splits two classes at 0, and not at 0.5.
    logit: bool = omittable(False)
    # Whether nothing says where one linear output splits two classes.
    open_split: bool = omittable(False)
    # The stated meanings of the outputs, if the model may be an object detector.
    box_meanings: dict[str, Meaning] = omittable({})
    # The SHA-256 of the samples, for a compiler that quantises the model itself.
    calibration: Sha256 | None = omittable(None)
    # As in `Inspection`.
    signature_names: dict[str, str] = omittable({})


class SizeLimits(Model):
    """A job's limits on a module's flash and RAM, in bytes; None is no limit."""

    flash_bytes: int | None = None
    ram_bytes: int | None = None

    def action_digest(self, job: CandidateJob) -> str:
        """Return the name of the build of `job` that stops once it exceeds these limits.

        Only a build that has stopped is stored under it. One that keeps the limits is stored under
        the job's own digest, so jobs with different limits share their modules.
        """
        return digest_of({"build": job.action_digest, "limits": self.model_dump(mode="json")})


def compressed_action_digest(action_digest: str, original: str) -> str:
    """Return the cache key of a build whose module includes a model compressed from `original`.

    Files that differ in a comment are compressed to the same bytes, but their provenance differs.
    """
    return digest_of({"with its model": action_digest, "compressed from": original})


class VariantEstimate(Model):
    """A compiler's estimate, without a build, for a candidate that has other `options`.

    `extra_cycles` are those that its kernels take more than the built candidate's, without waits
    for memory. If it `may_wait_less`, it has clearly less code or constants to read from flash.
    Its sizes are given only if it has `extra_cycles`.
    """

    options: dict[str, str]
    # Whether it would have the code of the built candidate.
    same_code: bool = False
    # A lower bound of its cycles for one inference.
    cycles_at_least: int = 0
    too_large_to_run: bool = False
    # The cycles that its kernels take more than the built candidate's, without waits.
    extra_cycles: int = omittable(0)
    # Whether it has clearly less to read from flash.
    may_wait_less: bool = omittable(False)
    # Its estimated flash; 0 without `extra_cycles`.
    flash_bytes: int = omittable(0)
    # Its estimated RAM; 0 without `extra_cycles`.
    ram_bytes: int = omittable(0)


class Outcome(Model):
    """The result of building a candidate, stored under its report's action digest.

    `archive_digest` names the module archive; it is None for a rejected candidate. `variants`
    are estimates of other candidates, by which a race may leave these out.
    """

    report: CandidateReport
    archive_digest: Sha256 | None = None
    variants: tuple[VariantEstimate, ...] = omittable(())

    def is_valid_for(self, pool: str, action_digest: str) -> bool:
        """Return whether a stored build outcome is consistent, and is for this pool and build."""
        report = self.report
        same = (report.action_digest, report.module_digest) == (action_digest, self.archive_digest)
        return same and pool == report.compiler
