"""Runs a compiled module on a user's samples, and evaluates its outputs."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import compress, islice
from os import PathLike
from pathlib import Path

from tinymlaas.client.inference.batches import BatchRunner, RunOutcome
from tinymlaas.client.inference.magnitudes import MagnitudeMeter
from tinymlaas.client.inference.modules import installed_compiler, verify
from tinymlaas.client.orders.data_set_summary import load_index
from tinymlaas.client.orders.known_samples import check_module_data, warn_of_novelty
from tinymlaas.contract.codes import with_default_code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import Detector, Hit
from tinymlaas.contract.models.evaluation import Evaluation, Meaning, MetricName
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.python_interface import python_interface
from tinymlaas.contract.requests.options import Options, Samples
from tinymlaas.contract.results.report import FileRun, RunReport
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate.box_decoder import BoxLimits
from tinymlaas.data.evaluate.limits import (
    as_warning,
    check_default_limits,
    describe_unproven_damage,
)
from tinymlaas.data.evaluate.mistakes import warn_of_chance
from tinymlaas.data.evaluate.text import headline
from tinymlaas.data.samples import ModelTensors, pack_for_module
from tinymlaas.data.samples import Samples as LoadedSamples
from tinymlaas.models.arrays import Array
from tinymlaas.models.known_recordings import Novelty
from tinymlaas.models.predicted_classes import UNJUDGED, class_warning, predictions
from tinymlaas.module.archive import Archive
from tinymlaas.module.boxes import find_decoder, require_decoder
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.replay import archive_run, detection
from tinymlaas.module.verify.replay.evaluating import (
    evaluate_outputs,
    get_accuracy_metric,
    is_logit,
    pick_peaks,
)
from tinymlaas.module.verify.run_job import RunResult
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.system.host import is_linux
from tinymlaas.system.sandbox_choice import FLAG, is_disabled, takes_choice
from tinymlaas.system.settings import from_environment


def read_output_specs(path: Path, key: Path | None = None) -> Sequence[TensorSpec]:
    """Verify the module at `path`, and return the descriptions of its output tensors."""
    return archive_run.get_io_tensors(verify(path, key).archive).outputs


def prepare_to_run(*, on_board: bool, with_original: bool) -> None:
    """Set the sandbox up for `run_samples`. A run on a board needs it only to read the samples.

    Raises:
        NeedsLinux: the run needs a simulator or the original model; see `configure_sandbox`.
        UsageError: this system has no sandbox, and the user has not agreed to go without.
    """
    if is_linux() or with_original or not on_board:
        configure_sandbox()
    elif not is_disabled():
        raise UsageError(
            "samples are read in a sandbox, which only Linux has: if you trust the file, add "
            f"{FLAG}"
        )


@python_interface
@takes_choice
def run_samples(
    path: Path | str,
    data: Path | str | Samples,
    limit: int | None = None,
    key: Path | None = None,
    quantised: bool | None = None,
    *,
    sequence: bool = False,
    detector: Detector | None = None,
    original: Path | str | None = None,
    meanings: Mapping[str, str] | Sequence[str] | str | None = None,
    columns: Sequence[str | int] | str | None = None,
    label_column: str | int | None = None,
    group_column: str | int | None = None,
    file_pattern: str | None = None,
    progress: Progress | None = None,
    on_board: archive_run.BoardRun | None = None,
    sandbox: bool | None = None,
    min_score: float | None = None,
    max_iou: float | None = None,
    max_boxes: int | None = None,
    index: Path | str | None = None,
    leave_out_classes: bool = False,
    average_channels: bool = False,
) -> RunReport:
    """Run the module at `path`, once its signature is verified, on the samples `data`.

    They are a file, a folder, an array, arrays by name, a DataFrame, or the pair ``(x, y)``.
    `quantised` says of integers of the input's own type whether they are quantised already; None
    leaves that to the module and the file (see docs/reference/data-sets.md).
    A module that keeps state is reset before each sample, unless they are a `sequence`.
    A stream takes a recording, in which a
    `detector` finds hits. `columns` are those of a table that the model takes, by heading or by
    number from 1; the default is what the module was compiled with, or else found by the headings.
    `label_column`, `group_column`, `file_pattern`, `index`, `leave_out_classes` and
    `average_channels` are as for `compile`.
    A folder of sound files or pictures is run piece by piece, which `progress` is told.

    The result has an evaluation if the samples have labels, and have not trained the module.
    With the file of the `original` model, which is run in the sandbox, it compares the two, also
    without labels. `meanings` say what the outputs are, as for `compile` (see
    docs/models/accuracy.md).

    The result has an object detector's `boxes`, as its C function gives them for `min_score`
    (0.25), `max_iou` (0.45) and room for `max_boxes` (100).

    With `on_board`, such as `archive_run.make_serial_runner(...)`, a board runs the samples in
    place of the simulator. `sandbox` is as for `compile`.

    Raises:
        UsageError: the samples, the original or the meanings do not go with the module; says how.
        VerificationError: the module does not verify.
    """
    # Verify the module, and work out how the samples are to be read for it.
    stated_meanings = Options(meanings=meanings).checked().criteria().meanings
    checked = verify(Path(path), key)
    archive = checked.archive
    prepare_to_run(on_board=on_board is not None, with_original=original is not None)
    # A foreign label is one that is no class of the model. If the user leaves such samples out,
    # they are run, but not judged.
    tensors = replace(
        archive_run.get_io_tensors(archive, quantised=quantised),
        is_test=True,
        leaves_out_classes=leave_out_classes,
        keeps_foreign=True,
    )
    record = read_record(archive, Path(path))
    box_limits = BoxLimits.of(min_score, max_iou, max_boxes)
    decoder = find_decoder(archive) if box_limits == BoxLimits() else require_decoder(archive)
    reading = Options(columns=columns, label_column=label_column, group_column=group_column)
    reading = replace(
        reading, file_pattern=file_pattern, average_channels=average_channels
    ).checked()
    tensors = tensors.with_columns(reading["columns"], record.known_headings).with_sensor(
        Sensor.of(reading)
    )
    manifest = archive.manifest
    if detector is not None:
        detection.check_module(detector, manifest, tensors.classes)
    sequence = sequence or manifest.is_streaming
    # Run the module, and the original model if there is one.
    run_original = None
    if original is not None:
        from tinymlaas.client.inference.original_model import open_original, original_outputs

        model = open_original(Path(original), manifest, checked.asked)
        run_original = partial(original_outputs, model, tensors, sequence=sequence)
    meter = MagnitudeMeter(record)
    runner = BatchRunner(
        manifest,
        tensors,
        meter.watch(_choose_runner(archive, on_board, sequence=sequence)),
        run_original,
        sequence,
        progress or Silent(),
        on_board is not None,
        reading.file_pattern,
        load_index(index),
    )
    packed = None if isinstance(data, str | PathLike) else pack_for_module(data, "data", tensors)
    outcome = runner.run_on_data(packed.file if packed else Path(data), limit)
    loaded = outcome.loaded
    module_run = outcome.ran
    # Compare the outputs with the labels and with the original's outputs.
    judged_outputs, reading_remarks = pick_peaks(manifest, tensors, loaded, module_run.outputs)
    remarks = list[str | None]((*reading_remarks, *meter.list_warnings(loaded.labels)))
    labels = loaded.labels
    if labels is not None:
        judged_outputs = [*compress(judged_outputs, labels != UNJUDGED)]
        labels = labels[labels != UNJUDGED]
    remarks += packed.remarks if packed else ()
    evaluate = partial(
        _evaluate_run, manifest, record, tensors, outcome, stated_meanings=stated_meanings
    )
    evaluation = evaluate(loaded)
    accuracy_metric = evaluation and get_accuracy_metric(evaluation)
    logit = is_logit(evaluation, loaded.output)
    test = replace(reading, data=packed.source if packed else Path(data), index=index)
    novelty = check_module_data(record, test) if evaluation and evaluation.labelled else None
    remarks.append(warn_of_novelty(novelty))
    if novelty is Novelty.KNOWN:
        evaluation = evaluate(replace(loaded, labels=None, truth=None))
    remarks += _evaluation_warnings(evaluation) if evaluation else ()
    if accuracy_metric is not None and not logit:
        remarks.append(class_warning(judged_outputs, labels, tensors.outputs[loaded.output]))
    hits, detector_remarks = _find_hits(detector, manifest, tensors, outcome)
    remarks += (*detector_remarks, *_describe_how_it_ran(archive, module_run, sequence=sequence))
    quantizations = tuple(spec.quantization for spec in tensors.outputs)
    stated_accuracy = evaluation and get_accuracy_metric(evaluation)
    return RunReport(
        samples=len(module_run.outputs),
        accuracy=stated_accuracy.module.value if stated_accuracy else None,
        instructions=module_run.instructions,
        stack_bytes=module_run.stack_bytes,
        machine=module_run.machine,
        level=module_run.level,
        outputs=tuple(
            tuple(tuple(tensor.ravel().tolist()) for tensor in sample)
            for sample in module_run.outputs
        ),
        remarks=with_default_code(filter(None, remarks), "run-note"),
        hits=hits,
        boxes=decoder and tuple(decoder.decode(x, box_limits) for x in module_run.outputs),
        labelled=len(judged_outputs) if len(judged_outputs) < len(module_run.outputs) else None,
        files=tuple(
            _per_file_results(
                outcome, tensors, None if accuracy_metric is None else judged_outputs, logit=logit
            )
        ),
        output_quantization=quantizations if any(quantizations) else None,
        evaluation=evaluation,
        milliseconds=module_run.milliseconds,
        cycles=module_run.cycles,
        clock_hz=module_run.clock_hz,
        timed_by=module_run.timed_by,
        measurement=module_run.measurement,
    )


def _evaluate_run(
    manifest: ModuleManifest,
    record: ModuleRecord,
    tensors: ModelTensors,
    outcome: RunOutcome,
    loaded: LoadedSamples,
    *,
    stated_meanings: Mapping[str, Meaning],
) -> Evaluation | None:
    """Evaluate a run by the labels of `loaded` and the original's outputs, if there are any."""
    has_truth = loaded.labels is not None or loaded.truth is not None
    if not (has_truth or outcome.expected is not None or stated_meanings):
        return None
    return evaluate_outputs(
        manifest,
        tensors,
        loaded,
        outcome.ran.outputs,
        original=outcome.expected,
        meanings=stated_meanings or record.meanings,
        threshold=record.anomaly_threshold,
        box_layout=record.box_layout,
        graph_facts=record.graph_facts,
        box_words=record.box_words,
    )


def _find_hits(
    detector: Detector | None, manifest: ModuleManifest, tensors: ModelTensors, outcome: RunOutcome
) -> tuple[tuple[Hit, ...] | None, Iterable[str]]:
    """Return what a `detector` finds in a stream's outputs, and warnings; None without one."""
    if detector is None:
        return None, ()
    outputs = outcome.ran.outputs
    starts = outcome.loaded.starts
    hits = tuple(detection.hits(outputs, detector, manifest, tensors.classes, starts))
    return hits, detection.detector_warnings(outputs, detector, manifest, starts)


def _choose_runner(
    archive: Archive, on_board: archive_run.BoardRun | None, *, sequence: bool
) -> Callable[..., RunResult]:
    """Return a function that runs samples on the board, or without one in the simulator."""
    if on_board is not None:
        return partial(archive_run.run_with_board, on_board, archive, sequence=sequence)
    cache = from_environment().toolchain_cache
    return partial(
        archive_run.run_archive, archive, cache=cache, sequence=sequence, runners=installed_compiler
    )


def _describe_how_it_ran(
    archive: Archive, module_run: RunResult, *, sequence: bool
) -> Iterator[str]:
    """Yield the notes on a vendor's simulator, and on state that was reset between samples."""
    manifest = archive.manifest
    if manifest.chip is not None and manifest.chip.run_by:
        yield f"the module was {module_run.simulator}"
    if not sequence and len(module_run.outputs) > 1 and archive_run.may_keep_state(archive):
        keeps = "keeps" if manifest.stateful else "may keep"
        yield (
            f"the module {keeps} state and was reset before each sample: give --sequence if the "
            "samples form one sequence"
        )


def _per_file_results(
    outcome: RunOutcome,
    tensors: ModelTensors,
    judged_outputs: Sequence[Array] | None,
    *,
    logit: bool,
) -> Iterator[FileRun]:
    """Yield an entry for each file of a folder that was run.

    If `judged_outputs` has the evaluated output of each file, the entry has its label and
    predicted class. Of a log with several judged samples, it has the most frequent ones.
    Samples with a foreign label, which is no class of the model, are not among the
    `judged_outputs`.
    """
    loaded = outcome.loaded
    # The outputs of file i are those from edges[i] up to edges[i + 1].
    edges = [*(loaded.starts or range(len(outcome.files))), len(outcome.ran.outputs)]
    names = tensors.class_names(loaded.output)
    # For each judged unit, its label and its predicted class; None if its label is foreign.
    classes = list[list[str] | None]()
    if outcome.files and judged_outputs is not None and loaded.labels is not None:
        is_judged = loaded.labels != UNJUDGED
        labels = loaded.labels[is_judged]
        predicted = predictions(judged_outputs, labels, tensors.outputs[loaded.output], logit=logit)
        pairs = (
            [names[number] if 0 <= number < len(names) else str(number) for number in pair]
            for pair in zip(labels.tolist(), predicted, strict=True)
        )
        classes = [next(pairs) if has_label else None for has_label in is_judged]
    by_file = len(classes) != len(outcome.ran.outputs)  # else each window or hop was judged
    remaining_classes = iter(classes)
    for index, file in enumerate(outcome.files):
        count = edges[index + 1] - edges[index]
        file_pairs = [*filter(None, islice(remaining_classes, min(count, 1) if by_file else count))]
        label, predicted_class = (
            map(statistics.mode, zip(*file_pairs, strict=True)) if file_pairs else (None, None)
        )
        yield FileRun(
            file=file, first=edges[index], samples=count, label=label, predicted=predicted_class
        )


def _evaluation_warnings(evaluation: Evaluation) -> Iterator[str]:
    """Yield warnings on an evaluation: unused labels, or a module worse than the original."""
    by_labels = (MetricName.ACCURACY, MetricName.FALSE_ALARMS)
    used = any(metric.name in by_labels or metric.name.of_task for metric in evaluation.all_metrics)
    if evaluation.labelled and not used:
        yield (
            "the labels were not used. They need an output with one class for each sample, or a "
            "reconstruction and some normal samples, which have label 0"
        )
    findings = check_default_limits(evaluation, names_option=False)
    if findings.broken:
        yield f"the module is measurably worse than the original: {headline(findings.broken)}"
    elif suspicion := describe_unproven_damage(evaluation):
        yield as_warning(suspicion)
    yield from findings.doubts
    yield from warn_of_chance(evaluation)
