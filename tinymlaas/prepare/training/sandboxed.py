"""Trains a model in the sandbox, and relays the progress that the sandbox prints."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from pydantic import ValidationError

from tinymlaas import sandbox
from tinymlaas.contract.codes import Code
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import DoesNotFit, UsageError, one_line
from tinymlaas.contract.front_ends.sensor import (
    MAX_COLUMNS,
    MAX_HEADING_CHARS,
    KnownRecordings,
    Readings,
)
from tinymlaas.contract.job.training import TrainedModel, TrainingGoal
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.progress import Progress
from tinymlaas.data.samples import DataSet, encode_npz
from tinymlaas.models import class_names
from tinymlaas.models.column_names import join_names
from tinymlaas.models.known_recordings import encode_known_recordings
from tinymlaas.models.onnx.nodes import rename_in_graph
from tinymlaas.models.readings import encode_readings
from tinymlaas.prepare.training.fingerprints import encode_fingerprints, encode_rows
from tinymlaas.prepare.training.former_model import mark_new_recordings, split_off_former_model
from tinymlaas.prepare.training.packing import unpack_data_set
from tinymlaas.prepare.training.request import Design, TrainingRequest, TrainingResult
from tinymlaas.prepare.training.units import measure_means, measure_rms
from tinymlaas.prepare.training.verdict import add_verdict
from tinymlaas.system.seals import seal_model

WHO = "train"  # the name under which progress is reported
_STAGE = b"train: "  # begins each line of progress that the sandbox prints
# The most test windows that are returned, to verify the compiled module on.
_VERIFIED_WINDOWS = 32
_PROGRESS_STEPS = 20


@dataclass(frozen=True)
class TrainedFiles:
    """The files that a training has made. `facts` refers to them by their digests."""

    facts: TrainedModel
    model: bytes
    samples: bytes


def train(
    packed: bytes, goal: TrainingGoal, log: Path, progress: Progress, seconds: float
) -> TrainedFiles:
    """Train a model on the `packed` recordings in the sandbox, for at most `seconds`.

    Raises:
        Rejection: nothing can be learnt from them, or no model is within the limits.
        CompilerCrashed: it crashed, or went beyond a limit.
    """
    unfinished = bytearray()

    def relay(output: bytes) -> None:
        # What follows the last line end stays in `unfinished` until more output comes.
        *lines, unfinished[:] = (unfinished + output).split(b"\n")
        for line in (output_line for output_line in lines if output_line.startswith(_STAGE)):
            progress.stage(WHO, one_line(line[len(_STAGE) :][:100].decode(errors="replace")))

    # Training runs under the sandbox's limits for compressing a model.
    step = sandbox.WorkKind.COMPRESS
    return sandbox.call(
        train_in_process,
        packed,
        goal,
        step=step,
        seconds=seconds,
        log=log,
        what="training",
        hears=relay,
    )


def make_request(data: DataSet, goal: TrainingGoal) -> TrainingRequest:
    """Convert a training `goal` and its `data` into the `TrainingRequest` for the model search.

    Raises:
        UsageError: the design that is to be kept is unknown to this version, or options conflict.
    """
    # `asked` has the user's options for the training; the rest of `goal` is the board and limits.
    training = goal.asked
    if training.stream and (data.is_table or data.has_values):
        raise UsageError(
            "--stream detects events, so it does not go with --table or --regression. Leave out "
            "one of them"
        )
    if training.background and not training.stream:
        raise UsageError("--background is for a detector of events: add --stream")
    try:
        design = None if training.design is None else Design.model_validate(training.design)
    except ValidationError:
        raise UsageError("the module was trained by a newer tinymlaas: upgrade tinymlaas") from None
    return TrainingRequest(
        data,
        goal.target,
        goal.timing,
        max_flash_bytes=goal.flash_bytes,
        max_ram_bytes=goal.ram_bytes,
        max_cycles=goal.cycles,
        window=training.window,
        normal=training.normal,
        design=design,
        effort=training.effort,
        seed=training.seed,
        stream=training.stream,
        background=training.background,
        max_cycles_per_second=goal.cycles_per_second,
        capacity=goal.capacity,
        may_leak=training.untested,
    )


def train_in_process(packed: bytes, goal: TrainingGoal) -> TrainedFiles:
    """Train a model on the `packed` recordings; return it with its report and samples to verify.

    This is the sandbox's side of `train`. Progress is printed to standard output.

    Raises:
        UsageError: the recordings or options cannot be used, or no model meets the limits.
    """
    from tinymlaas.prepare.training.data_checks import find_only_class
    from tinymlaas.prepare.training.previews import make_preview
    from tinymlaas.prepare.training.streams.detector_search import train_detector
    from tinymlaas.prepare.training.train_and_test import train_model

    packed, former = split_off_former_model(packed)
    data = unpack_data_set(packed)
    if former is not None:
        data = mark_new_recordings(data, former)
    last_step = [-1]  # the last step that was printed, in a list so that `show` can change it

    def show(activity: str, share: float) -> None:
        if int(share * _PROGRESS_STEPS) > last_step[0]:
            last_step[0] = int(share * _PROGRESS_STEPS)
            print(f"{_STAGE.decode()}{share:.0%}, {activity}", flush=True)

    search = train_detector if goal.asked.stream else train_model
    try:
        result = search(replace(make_request(data, goal), former=former), show)
    except DoesNotFit as error:  # which would count as a crash outside the sandbox
        raise UsageError(*error.reasons) from None
    test_windows = result.test.x
    # A stream's samples are successive calls, so none may be skipped.
    step = 1 if goal.asked.stream else -(-len(test_windows) // _VERIFIED_WINDOWS)
    samples = encode_npz(test_windows[::step])
    report_fields: dict[str, object]
    report_fields = {"rate": data.rate, "resolution": data.resolution, "classes": result.classes}
    report_fields |= {"columns": data.axes, "rms": measure_rms(data)}
    report_fields |= {"held_out": _find_held_out(data, result), "regression": goal.asked.regression}
    report_fields |= {"normal": goal.asked.normal, "design": result.design.model_dump(mode="json")}
    report_fields["only_class"] = find_only_class(data, goal.asked) or None
    report_fields["trained_on"] = encode_fingerprints(data)
    report_fields["trained_rows"] = encode_rows(data)
    report_fields |= {"left_out": data.left_out or None, "ignored_split": goal.asked.ignore_split}
    wrong_answers = () if goal.asked.untested else result.wrong_answers
    report_fields["preview"] = make_preview(data, result.design.window, wrong_answers)
    report = add_verdict(
        result.report.model_copy(update=report_fields),
        result.notes,
        data.test_overlap,
        data.sensors.values(),
    )
    model = seal_model(_with_names(result, data, report.known_recordings))
    facts = {
        "model": sha256(model),
        "filename": f"trained.{result.format}",
        "samples": sha256(samples),
        "features": result.features,
        "meaning": result.meaning,
        "report": report.without_figures() if goal.asked.untested else report,
        "notes": result.notes,
        "recordings": former and sha256(packed),
    }
    return TrainedFiles(TrainedModel.model_validate(facts), model, samples)


def _find_held_out(data: DataSet, result: TrainingResult) -> str:
    """Return what the test held out: "parts" of one source, whole "files", or named "groups"."""
    if any(map(Code.CLASS_FROM_ONE_GROUP.matches, result.notes)):
        return "parts"
    are_files = len(data.groups) > 1 and not data.has_named_groups
    return "files" if are_files else "groups"


def _with_names(
    result: TrainingResult, data: DataSet, training_data: KnownRecordings | None
) -> bytes:
    """Return the model's file with its class names, axes, rate and fingerprints embedded."""
    known_mark = encode_known_recordings(training_data)
    readings = Readings(
        axes=result.design.axes,
        count=result.design.window,
        names=tuple(heading[:MAX_HEADING_CHARS] for heading in data.axes[:MAX_COLUMNS]),
        rate=data.rate,
        means=() if data.is_table else measure_means(data)[:MAX_COLUMNS],
    )
    names = class_names.encode_names(result.classes) + encode_readings(readings)
    # With the headings as the name of its input, a module finds its columns in any table.
    columns = join_names(data.axes) if data.is_table else ""
    if result.format is ModelFormat.ONNX:
        import onnx

        graph = onnx.load_from_string(result.model)
        graph.doc_string = names
        if known_mark:
            graph.metadata_props.add(key=known_mark.decode())
        if columns:
            (graph_input,) = graph.graph.input
            rename_in_graph(graph.graph, {graph_input.name: columns})
        return bytes(graph.SerializeToString(deterministic=True))
    from tinymlaas.models.tflite import editing

    model = editing.unpack(result.model)
    model.description = names
    if columns:
        main = model.subgraphs[0]
        main.tensors[main.inputs[0]].name = columns
    return editing.pack(model) + known_mark  # TFLite's readers ignore bytes at the end
