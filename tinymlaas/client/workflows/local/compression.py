"""Compresses a model file on this machine, and writes the smaller model.

A `Form` is one compressed variant; the `plain` one has all channels and 8 bits. A student is a
smaller network that is trained to imitate the model. A model is damaged if it is measurably less
accurate than its original.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from tinymlaas.client.orders.class_files import classes_of
from tinymlaas.client.orders.data_set_summary import load_index
from tinymlaas.client.orders.known_samples import leave_out_known_data
from tinymlaas.client.orders.model_files import read_model
from tinymlaas.contract.device import DeviceProfile, MemoryKind
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compressed_modules import describe_student, loss_text, percent
from tinymlaas.contract.module.compression import CompressionReport, Form, Goal
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.requests.combinations import FASTEST_NEEDS_LATENCY, IMAGE_IS_NO_STREAM
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.text import path_text
from tinymlaas.data.samples import open_samples
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.models.state_pairs import may_declare_state
from tinymlaas.prepare.compression import judging, sandboxed
from tinymlaas.prepare.compression.request import (
    CompressedVariant,
    CompressionRequest,
    CompressionResult,
)
from tinymlaas.sandbox.configuration import configure_sandbox

_FORMATS = {".tflite": ModelFormat.TFLITE, ".onnx": ModelFormat.ONNX}
_MAX_EFFORT = 50
_MAX_LISTED_LOSSES = 3


def make_compression_request(
    model: Path,
    board: DeviceProfile,
    options: Options,
    output: Path,
    student: Path | None,
    effort: float,
    front: bool,
) -> CompressionRequest:
    """Read the files and validated `options` of `tinymlaas compress` into a request.

    `output` is where the compressed model will be written. With `front`, smaller variants than
    needed are made too, to show what size costs in loss.

    Raises:
        UsageError: a file is not there or cannot be written, or an option makes no sense.
    """
    if (calibration := options.calibration) is None:
        raise UsageError(
            "compressing needs samples to fit the smaller model with: give --calibration"
        )
    if output.suffix.lower() not in _FORMATS:
        raise UsageError(f"-o {output}: name a file that ends in .tflite or .onnx")
    if not 0 <= effort <= _MAX_EFFORT or (student and not effort):
        least = "above 0, as a student must be trained," if student else "from 0"
        raise UsageError(f"--effort {effort:g}: give a number {least} up to {_MAX_EFFORT}")
    objective = options.objective
    # Of several weighted objectives, the one with the largest weight counts.
    if isinstance(objective, dict):
        objective = max(objective, key=objective.__getitem__)
    limits = {
        "flash_bytes": options.max_flash,
        "ram_bytes": options.max_ram,
        "instructions": options.max_instructions,
    }
    if options.fastest and options.objective != "latency":
        raise UsageError(FASTEST_NEEDS_LATENCY)
    aims = {"max_loss": options.max_loss, "objective": str(objective), "fastest": options.fastest}
    goal = Goal.model_validate(limits | aims)
    cycles = _to_cycles(options["max_time"], board)
    features = None
    if options.features is not None:
        from tinymlaas.client.orders.feature_files import read_features

        features = read_features(options.features)
    content = read_model(model, DEFAULT_LIMITS.file_bytes)
    file, options = leave_out_known_data(UserFile.of(content, model.name), options)
    prepared = file.prepared or Prepared()
    calibration_file = open_samples(
        calibration, "calibration file", training=True, pattern=options.file_pattern
    )
    classes = classes_of(options.classes, options.classes_encoding) if options.classes else ()
    data = options.data and open_samples(
        options.data,
        "data file",
        classes=classes or None,
        pattern=options.file_pattern,
        index=load_index(options.index),
    )
    shapes = options.shapes if isinstance(options.shapes, dict) else None
    return CompressionRequest(
        model=content,
        model_name=model.name,
        calibration=calibration_file.whole(),
        calibration_name=calibration_file.name,
        target=board.capability_class(),
        goal=goal,
        data=data.whole() if data else None,
        data_name=data.name if data else "",
        shapes=shapes,
        signature=options.signature,
        student=read_model(student, DEFAULT_LIMITS.file_bytes) if student else None,
        student_name=student.name if student else "",
        effort=effort,
        smallest=student is None and all(limit is None for limit in (*limits.values(), cycles)),
        front=front,
        judge=True,
        criteria=options.criteria(),
        format=_FORMATS[output.suffix.lower()],
        classes=classes,
        module=_inspect_module(content, model.name, options, features),
        features=features,
        sensor=prepared.adapt_for_calibration(Sensor.of(options.checked())),
        sample_warnings=prepared.list_warnings(),
        timing=board.timing,
        max_cycles=cycles,
        keeps_interface=True,
    )


def _to_cycles(seconds: float | None, board: DeviceProfile) -> int | None:
    if seconds is None:
        return None
    if board.clock_hz is None:
        raise UsageError(f"--max-time needs a clock, and {board.name} has none: give --clock")
    return round(seconds * board.clock_hz)


def _inspect_module(
    content: bytes, name: str, options: Options, features: GivenFeatures | None
) -> Inspection | None:
    """Return the inspection of a model whose module computes features, streams or keeps state."""
    stream = StreamRequest.of(options["stream"], options["time_axis"], options["state"], features)
    if stream is not None and features is not None and features.kind == "image":
        raise UsageError(IMAGE_IS_NO_STREAM)
    if stream is None and features is None and not may_declare_state(content):
        return None
    from tinymlaas.client.workflows.local.this_machine import LocalMachine

    inspection = LocalMachine().inspect_content(content, name, options, stream)
    return inspection if inspection.summary.stream or features else None


def run(
    request: CompressionRequest,
    progress: Progress,
    on_best_variant: Callable[[CompressedVariant], None],
) -> CompressionResult:
    """Compress a model in the sandbox; `on_best_variant` is called with each new best variant.

    Raises:
        TinymlaasError: see `sandboxed.compress`.
    """
    configure_sandbox()
    result = sandboxed.compress(
        request, Path(os.devnull), progress, on_best_variant=on_best_variant
    )
    progress.end(sandboxed.WHO, "done")
    return result


def report(
    request: CompressionRequest, result: CompressionResult, board: DeviceProfile, path: Path
) -> CompressionReport:
    """Return the report on a compression, whose best variant was written to `path`."""
    written, *other_forms = (variant.form for variant in result.forms)
    reasons = (
        *_size_limit_violations(written, request),
        *_loss_errors(written, request, result.plain),
    )
    return CompressionReport(
        model=path_text(path),
        board=board.name,
        met=not reasons,
        written=written,
        plain=result.plain,
        others=tuple(form for form in other_forms if form != result.plain),
        judge=result.judge,
        reasons=reasons,
        notes=(
            *request.sample_warnings,
            *result.notes,
            *describe_student(written.student, written.feature_share),
            *_accuracy_warnings(written, request),
        ),
    )


def _size_limit_violations(form: Form, request: CompressionRequest) -> Iterator[str]:
    """Yield a message for each limit of the user or the board that `form` exceeds."""
    goal = request.goal
    capacity = request.target.capacity
    needs = (
        ("B of flash", form.flash_bytes, (goal.flash_bytes, capacity(MemoryKind.FLASH) or None)),
        ("B of RAM", form.ram_bytes, (goal.ram_bytes, capacity(MemoryKind.RAM) or None)),
        ("instructions", form.instructions, (goal.instructions,)),
        ("cycles", form.cycles, (request.max_cycles,)),
    )
    violations = [
        f"the closest compressed model needs about {need:,} {unit}: the limit is {limit:,}"
        for unit, need, limits in needs
        if need > (limit := min((bound for bound in limits if bound is not None), default=need))
    ]
    yield from violations
    if not violations and not form.fits:
        yield "the closest compressed model is too large for the board's core"


def _loss_errors(form: Form, request: CompressionRequest, plain: Form | None) -> Iterator[str]:
    """Yield the reasons to reject `form` for its loss of accuracy; `plain` decides the advice."""
    if form.loss is None:
        return
    limit = request.goal.max_loss
    advice = "allow more loss, widen a limit, or give more calibration samples"
    if plain and plain.loss and not judging.is_acceptable(plain.loss, limit, request.criteria):
        advice = (
            "the 8-bit form loses too much already, and compression starts from it. The command "
            "`tinymlaas quantize` can also use int16, but that model is not compressed further"
        )
    yield from (
        f"--limit: {violation}"
        for violation in judging.check_limits(form.loss, request.criteria).broken
    )
    lost = _summarise_losses(judging.check_losses(form.loss, limit).broken)
    if limit is None:
        if lost and not request.criteria.accept_loss:
            yield f"the model is damaged: {lost}; --accept-loss takes it all the same"
    elif judging.exceeds_max_loss(form.loss, limit):
        yield f"the loss is more than --max-loss {percent(limit)}: {loss_text(form.loss)}; {advice}"
        if lost:
            yield lost
    elif lost:
        yield f"--max-loss {percent(limit)} is met only on average: {lost}; {advice}"


def _accuracy_warnings(form: Form, request: CompressionRequest) -> Iterator[str]:
    if form.loss is None:
        return
    limit = request.goal.max_loss
    lost = _summarise_losses(judging.check_losses(form.loss, limit).broken)
    if lost and limit is None and request.criteria.accept_loss:
        yield f"the model is damaged: {lost}"
    yield from judging.sample_size_warnings(form.loss, limit)
    yield from judging.check_limits(form.loss, request.criteria).doubts


def _summarise_losses(lost: Sequence[str]) -> str:
    """Join the first few descriptions of accuracy losses, and count the remaining ones."""
    summary = "; ".join(lost[:_MAX_LISTED_LOSSES])
    omitted_count = len(lost) - _MAX_LISTED_LOSSES
    return f"{summary}; and {omitted_count:,} more" if omitted_count > 0 else summary
