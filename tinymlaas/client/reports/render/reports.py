"""Lays out the full reports of compile, inspect, quantize, verify and run.

A candidate is one of the builds that a compile compares. A level says how a figure was obtained,
such as by simulation. A hop is one call of a module on a stream, and a hit an event that it
detects. A `measurement` comes from a real board, through a debug probe.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from math import isnan

from rich import box
from rich.console import Group, RenderableType
from rich.text import Text

from tinymlaas.client.reports import report_text
from tinymlaas.client.reports.quantisation import (
    assumed_rows,
    comparison_lines,
    layer_types,
    loss_line,
    mixed_rows,
)
from tinymlaas.client.reports.render import measurement
from tinymlaas.client.reports.render.compression import best_variant_layer_table
from tinymlaas.client.reports.render.evaluation_table import evaluation_table
from tinymlaas.client.reports.render.table import UncutTable, label_value_table
from tinymlaas.client.reports.report_text import format_in_millions, number
from tinymlaas.client.reports.terminal import printable
from tinymlaas.contract.front_ends.stream import Hit
from tinymlaas.contract.models.box_layout import DetectedBox
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.manifest import (
    IN_STRETCHES,
    NOT_VERIFIED,
    PARTLY_IN_STRETCHES,
    PARTLY_STEPWISE,
    STEPWISE,
    RegionUse,
    SectionUse,
    Verification,
)
from tinymlaas.contract.module.own_arithmetic import EVALUATED, UNDECIDED
from tinymlaas.contract.module.timing import ModelCheck
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.report import (
    NEAR,
    NOT_APPLICABLE,
    CandidateReport,
    CandidateStatus,
    CompileResult,
    FileRun,
    RunReport,
    name_of,
)
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.evaluate.text import describe_assumed_meanings, describe_gaps

_SAMPLES_SHOWN = 5
_VALUES_SHOWN = 5
_BOXES_SHOWN = 10
_WRONG_SHOWN = 20
_STYLES = {
    CandidateStatus.VERIFIED: "green",
    CandidateStatus.BUILT: "yellow",
    CandidateStatus.REJECTED: "red",
    CandidateStatus.FAILED: "bold red",
    CandidateStatus.SKIPPED: "dim",
    NEAR: "yellow",
    EVALUATED: "yellow",
    UNDECIDED: "yellow",
    NOT_APPLICABLE: "dim",
}


def _make_empty_table(title: str, *left: str) -> UncutTable:
    """Return an empty table that fits 80 columns, with left-aligned columns named by `left`."""
    table = UncutTable(
        title=title or None,
        title_justify="left",
        box=box.SIMPLE_HEAD,
        pad_edge=False,
        collapse_padding=True,
    )
    for heading in left:
        table.add_column(heading, overflow="fold")
    return table


def candidates_table(result: CompileResult) -> UncutTable:
    """Return the table of all candidates: the chosen one marked, Pareto-optimal ones starred."""
    table = _make_empty_table("Candidates", "", "candidate")
    table.padding = (0, 0)  # one space between columns leaves room for the longest word of a name
    table.add_column("status", no_wrap=True)
    has_accuracy = report_text.has_labels(result.candidates)
    for heading in ("flash B", "RAM B", "instr.", "error", *(["right"] if has_accuracy else [])):
        table.add_column(heading, justify="right", no_wrap=True)
    for index, report in enumerate(result.candidates):
        accuracy_text = "–" if report.accuracy is None else f"{report.accuracy:.1%}"
        table.add_row(
            Text(report_text.candidate_markers(result, index), style="green"),
            name_of(report),
            Text(report.label, style=_STYLES[report.label]),
            number(report.flash_bytes),
            number(report.ram_bytes),
            format_in_millions(report.instructions),
            report_text.format_output_error(report),
            *([accuracy_text] if has_accuracy else []),
        )
    return table


def timing_tables(result: CompileResult) -> Iterator[UncutTable]:
    """Yield the table of cycles, time and energy, if any candidate has them."""
    timed = [(i, r) for i, r in enumerate(result.candidates) if r.cycles or r.milliseconds]
    has_energy = any(report.microjoules is not None for _, report in timed)
    table = _make_empty_table("One inference", "", "candidate")
    for heading in ("cycles", "ms", *(["µJ"] if has_energy else [])):
        table.add_column(heading, justify="right", no_wrap=True)
    on_board = any(report.on_board for _, report in timed)  # then levels and clocks can differ
    if on_board:
        table.add_column("how known")
    for index, report in timed:
        table.add_row(
            Text("➜" if index == result.chosen else "", style="green"),
            name_of(report),
            format_in_millions(report.cycles),
            report_text.format_3_digits(report.milliseconds),
            *([report_text.format_3_digits(report.microjoules)] if has_energy else []),
            *([_level_and_clock(report)] if on_board else []),
        )
    if timed:
        yield table


def _level_and_clock(report: CandidateReport) -> str:
    level = str(report.cycle_level or "–")
    if not (report.cycles and report.milliseconds):
        return level
    return f"{level} at {round(report.cycles / report.milliseconds / 1e3, 1):g} MHz"


def memory_map(
    sections: Iterable[SectionUse], regions: Iterable[RegionUse], title: str
) -> UncutTable:
    """Return a module's memory map: bytes by section, and the used and free space of each region.

    RAM includes the arena, static data and, if the module was run, its stack.
    """
    table = _make_empty_table(title, "region", "section")
    for heading in ("bytes", "of", "free", "free %"):
        table.add_column(heading, justify="right")
    rows = list(sections)
    for region in regions:
        for section in rows:
            if section.region == region.region:
                table.add_row("", section.section, number(section.bytes), "", "", "")
        style = "bold red" if region.free < 0 else "bold"
        margin = (number(region.free), f"{region.free_percent:.1f}%")
        used = (number(region.used), number(region.length), *margin)
        table.add_row(region.region, "", *used, style=style)
    return table


def compile_result(result: CompileResult, board: str) -> RenderableType:
    """Lay out ``compile --details``: all candidates, their times, evaluation and memory map."""
    parts: list[RenderableType] = []
    if result.candidates:
        lines = report_text.explanations(result) + report_text.explain_exact_mark(result.candidates)
        parts += [candidates_table(result), *map(Text, lines), ""]
        parts += timing_tables(result)
        parts += best_variant_layer_table(result)
    if result.chosen is not None:
        winner = result.candidates[result.chosen]
        # Whether the quantisation's own report compares the models on the user's --data.
        compared = (
            winner.quantised and result.quantisation and result.quantisation.evaluated_on_data
        )
        # The quantisation's table has the module's figures, but not at the header's threshold.
        module_evaluation = None if compared and not winner.anomaly_threshold else winner.evaluation
        if (evaluation := winner.loss.evaluation if winner.loss else module_evaluation) is not None:
            parts.append(evaluation_table(evaluation))
    for report in report_text.candidates_with_memory_map(result):
        title = f"Fit on {board} ({report.compiler}, {report.size_level})"
        parts.append(memory_map(report.sections, report.regions, title))
        parts += map(Text, report_text.estimate_error_lines(report))
    return Group(*parts)


def render_model_summary(name: str, summary: ModelSummary) -> RenderableType:
    """Return what `tinymlaas inspect` shows of a model."""
    facts = label_value_table(name)
    opset = f", opset {summary.opset}" if summary.opset else ""
    facts.add_row("format", f"{summary.format}{opset}")
    facts.add_row("activations", str(summary.dtype))
    for label, tensors in (("input", summary.inputs), ("output", summary.outputs)):
        for tensor in tensors:
            facts.add_row(label, describe_tensor(tensor))
    if trees := summary.trees:
        missing = ", trained for missing values" if trees.missing_values else ""
        size = f"{trees.nodes:,} nodes and a depth of up to {trees.depth}"
        facts.add_row("trees", f"{trees.count:,}, with {size}{missing}")
    facts.add_row("MACs", number(summary.macs))
    facts.add_row("weights", f"{summary.weight_bytes:,} B in {summary.parameters:,} parameters")
    facts.add_row(
        "flash", f"{summary.estimated_flash_bytes:,} B (estimated, whatever the compiler)"
    )
    facts.add_row("RAM", f"{summary.estimated_ram_bytes:,} B (estimated, whatever the compiler)")
    facts.add_row("SHA-256", summary.digest)
    operators = _make_empty_table("", "operator", "dtype")
    operators.add_column("count", justify="right")
    for use in summary.operators:
        operators.add_row(use.name, str(use.dtype), number(len(use.indices)))
    return Group(facts, operators)


def describe_tensor(tensor: TensorSpec) -> str:
    """Describe a tensor, as in ``name 1×49×10×1 int8 (scale …, zero point …)``."""
    shape = "×".join(map(str, tensor.shape)) or "scalar"
    text = f"{tensor.name} {shape} {tensor.dtype}"
    if tensor.quantization:
        quantization = tensor.quantization
        text += f" (scale {quantization.scale:g}, zero point {quantization.zero_point})"
    return text


def quantisation(report: QuantisationReport) -> Iterator[str]:
    """Yield the lines of a quantisation report: sizes, accuracy, errors and metrics."""
    if report.model is not None:
        yield f"model       {report.model}"
    if not report.int8_weights:  # with int8 weights, the file still has floats
        yield f"size        {report.quantised_bytes:,} B (float: {report.float_bytes:,} B)"
    samples = f"{report.samples} calibration sample{'' if report.samples == 1 else 's'}"
    has_accuracies = report.float_accuracy is not None and report.quantised_accuracy is not None
    if has_accuracies and not report.evaluated_on_data:  # else the table has a fairer figure
        yield (
            f"accuracy    {report.quantised_accuracy:.2%} (float: {report.float_accuracy:.2%}) "
            f"on the {samples}"
        )
    metrics = report.evaluation.metrics if report.evaluation else ()
    for error in report.errors:
        parts = [m for m in metrics if m.output == error.name and m.part and m.largest is not None]
        if parts:  # pooled figures would hide the values with the smaller units
            largest = max(metric.largest or 0.0 for metric in parts)
            yield f"error       {error.name}: max {largest:.2%} of a value's own range; see below"
            continue
        sqnr = "exact" if error.sqnr_db is None else f"SQNR {error.sqnr_db:.1f} dB"
        yield (
            f"error       {error.name}: max {error.max_error:.2%}, mean {error.mean_error:.2%}, "
            f"RMS {error.rms_error:.2%} of the float output's range, {sqnr}; on the {samples}"
        )
    yield f"made by     {report.converter}"
    if report.samples:
        yield f"compared    {report.quantised_reference} with {report.float_reference}"
    yield from (f"{label:<12}{line}" for label, line in mixed_rows(report))
    yield from layer_types(report)
    yield from (f"{label:<12}{line}" for label, line in assumed_rows(report.evaluation))
    yield f"loss        {loss_line(report)}"
    yield from comparison_lines(report)


def verification_table(verification: Verification) -> UncutTable:
    """Return a table of a module's verification: its errors, instructions, stack and time."""
    table = label_value_table("")
    numerics = verification.numerics
    # The simulator's name, without the distribution's package version.
    simulator = verification.simulator.partition(" (")[0]
    # We have only the user's word that it ran on a real board.
    table.add_row("ran on", f"{verification.machine} ({simulator or 'as stated by its user'})")
    if verification.inputs_on_host:
        on_host = report_text.describe_host_inputs(verification.inputs_on_host)
        table.add_row("test inputs", f"{verification.inputs_on_machine:,} there; {on_host}")
    reference = report_text.describe_reference(verification.reference)
    table.add_row("reference", f"{reference}, {verification.samples} golden samples")
    table.add_row("max abs error", f"{numerics.max_abs_error:.3g}")
    # A suffix of the reference's name says if the module was compared part by part. The errors of
    # the parts add up, so no single tolerance applies to the outputs.
    stepwise = verification.reference.endswith(
        (STEPWISE, PARTLY_STEPWISE, IN_STRETCHES, PARTLY_IN_STRETCHES)
    )
    allowed = "these steps added up" if stepwise else f"allowed {numerics.tolerance:g}"
    if verification.reference.endswith(NOT_VERIFIED):
        allowed = "no limit"
    bound = f"{numerics.max_rel_error:.3g} of the output's range ({allowed})"
    table.add_row("max rel error", bound)
    table.add_row("bit-exact", "yes" if numerics.bit_exact else "no")
    if verification.measurement is None:  # a probe counts neither
        table.add_row(
            "instructions",
            f"{number(verification.instructions)} per inference ({verification.level})",
        )
        table.add_row("stack", f"{number(verification.stack_bytes)} B ({verification.level})")
    _add_timing_rows(table, verification)
    return table


def _add_timing_rows(table: UncutTable, timed_run: Verification | RunReport) -> None:
    level = (
        "unsteady" if timed_run.measurement and timed_run.measurement.unsteady else timed_run.level
    )
    if timed_run.milliseconds is not None:
        took = report_text.format_3_digits(timed_run.milliseconds)
        by = f" by {timed_run.timed_by}" if timed_run.timed_by else ""
        table.add_row("time", f"{took} ms per inference ({level}{by})")
    if timed_run.cycles is not None:
        clock = f" at {timed_run.clock_hz / 1e6:g} MHz" if timed_run.clock_hz else ""
        table.add_row("cycles", f"{timed_run.cycles:,} per inference{clock} ({level})")
    if timed_run.measurement is not None:
        for label, text in measurement.measurement_rows(timed_run.measurement, timed_run.cycles):
            table.add_row(label, text)


def compare_times(
    measured: float | None,
    check: ModelCheck | None,
    *,
    board_known: bool,
    clock_hz: int | None = None,
) -> str:
    """Compare a module's modelled inference time with the `measured` one, or say why it cannot.

    `clock_hz` is the clock at which the board ran, if that is known.
    """
    if measured is None:
        return "not timed: the inference is too short, or the harness must be exported again"
    if not board_known:
        return "--board NAME compares this time with the modelled one"
    if check is None:
        return "the module has no modelled time to compare: compile it again"
    clock = ""
    condition = "if the board ran at its profile's clock, "
    if clock_hz is not None:
        clock = f" at {clock_hz / 1e6:g} MHz"
        condition = ""
    return (
        f"modelled for {check.board}: {report_text.format_3_digits(check.modelled_milliseconds)} "
        f"ms{clock} ({check.error:+.1%}); {condition}calibrate later estimates with 'correction = "
        f"{check.correction:g}' under [timing] in a profile of your own"
    )


def run_report_table(report: RunReport, outputs: Sequence[TensorSpec]) -> UncutTable:
    """Return the table of `tinymlaas run`: accuracy, cost per inference, and the first outputs."""
    table = label_value_table("")
    files = report.files
    sample_text = "1 sample" if report.samples == 1 else f"{report.samples} samples"
    if files:
        sample_text = "1 file" if len(files) == 1 else f"{len(files):,} files"
        sample_text += f" in {report.samples:,} hops" if report.samples > len(files) else ""
    table.add_row("ran on", f"{report.machine}, {sample_text} ({report.level})")
    if report.accuracy is not None:
        labelled_count = report.labelled or report.samples
        correct_count = round(report.accuracy * labelled_count)
        left_out = describe_gaps(report.evaluation)
        figure = f"{report.accuracy:.2%} ({correct_count} of {labelled_count})"
        table.add_row("accuracy", Text(figure + left_out))
    if wrong := [file for file in files if file.label != file.predicted]:
        lines = [
            printable(f"{file.file}: taken for {file.predicted}") for file in wrong[:_WRONG_SHOWN]
        ]
        if omitted_count := len(wrong) - len(lines):
            lines.append(f"and {omitted_count:,} more; --json has the class of every file")
        table.add_row("wrong", Text("\n".join(lines)))
    if report.evaluation is not None and (assumed := describe_assumed_meanings(report.evaluation)):
        table.add_row("assumed", Text(assumed))
    if report.measurement is None:
        table.add_row("instructions", f"{number(report.instructions)} per inference at most")
        table.add_row("stack", f"{number(report.stack_bytes)} B")
    _add_timing_rows(table, report)
    if report.hits is not None:
        table.add_row(
            "hits", Text("\n".join(_format_hit(hit, files) for hit in report.hits) or "none")
        )
    elif report.boxes is not None:
        _add_box_rows(table, report.boxes, files)
    elif files:
        for file_run in files[:_SAMPLES_SHOWN]:
            # Show the outputs of the file's last sample. Its samples begin at index `first`.
            values = map(
                _format_output, outputs, report.outputs[file_run.first + file_run.samples - 1]
            )
            name = printable(file_run.file) + (", last hop" if file_run.samples > 1 else "")
            table.add_row("file", Text("\n".join((name, *values))))
    else:
        for index, sample in enumerate(report.outputs[:_SAMPLES_SHOWN]):
            table.add_row(f"sample {index}", Text("\n".join(map(_format_output, outputs, sample))))
    stored = ", as the module's integers" if any(spec.quantization for spec in outputs) else ""
    every_box = "" if report.boxes is None else "box and "
    table.add_row("", f"--json has every {every_box}output of every sample{stored}")
    return table


def _add_box_rows(
    table: UncutTable, box_lists: Sequence[Sequence[DetectedBox]], files: Sequence[FileRun]
) -> None:
    names = [printable(file.file) for file in files] if len(files) == len(box_lists) else []
    for index, boxes in enumerate(box_lists[:_SAMPLES_SHOWN]):
        lines = [*names[index : index + 1], *_format_boxes(boxes)]
        table.add_row("file" if names else f"sample {index}", Text("\n".join(lines)))


def _format_boxes(boxes: Sequence[DetectedBox]) -> list[str]:
    """Return a line for each of the best boxes of a sample."""
    lines = [
        f"{printable(box.label)} {box.score:.2f}: from ({box.left:.4g}, {box.top:.4g}) "
        f"to ({box.right:.4g}, {box.bottom:.4g})"
        for box in boxes[:_BOXES_SHOWN]
    ]
    if omitted_count := len(boxes) - len(lines):
        lines.append(f"and {omitted_count:,} more")
    return lines or ["no object"]


def _format_hit(hit: Hit, files: Sequence[FileRun]) -> str:
    """Format one detection in a stream; for a folder, time counts from the start of its file."""
    hop = hit.hop
    when = ""
    if files:
        file = files[bisect_right(files, hop, key=lambda file_run: file_run.first) - 1]
        hop = hop - file.first
        when = f"{printable(file.file)}, "
    when += f"hop {hop:,}"
    if hit.seconds is not None:
        # `hit.seconds` counts from the start of the first file; scale it to the hop in this file.
        when += f", {hit.seconds / (hit.hop + 1) * (hop + 1):.2f} s"
    return f"{when}: {printable(hit.name or f'class {hit.class_number}')} ({hit.score:.3g})"


def _format_output(spec: TensorSpec, values: Sequence[float]) -> str:
    """Format an output tensor: a short one as real values, a long one as range and argmax."""
    if scaled := spec.quantization:
        values = [(value - scaled.zero_point) * scaled.scale for value in values]
    # 19 digits show any 64-bit integer in full.
    digits = 4 if scaled else 6 if spec.dtype.startswith("float") else 19
    text = "  ".join(f"{value:.{digits}g}" for value in values[:_VALUES_SHOWN])
    if len(values) > _VALUES_SHOWN:
        range_text = f"{sum(map(isnan, values)):,} of them NaN"
        if not any(map(isnan, values)):
            low, high = min(values), max(values)
            range_text = f"{low:.4g} to {high:.4g}, the largest at index {values.index(high)}"
        text = f"{len(values):,} values, {range_text}"
    return f"{printable(spec.name)}: {text}"
