"""Turns a result into the values that the template `result.html` shows; no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from tinymlaas.client.reports import report_text
from tinymlaas.client.reports.trade_chart import lay_out_chart
from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.contract.results.report import CandidateReport, CompileResult, name_of
from tinymlaas.data.evaluate import text

_MAX_CANDIDATE_ROWS = 200
_MAX_EXPLANATIONS = 100
_MAX_UNFOLDED_ROWS = 4  # of single classes or values; more get a table that can be closed


@dataclass(frozen=True)
class FormattedCandidate:
    """One candidate, formatted as the table of `tinymlaas compile` has it.

    Attributes:
        name: The candidate's name.
        status: How its build has ended.
        chosen: Whether it is the winner.
        pareto: Whether it is Pareto-optimal.
        flash: Its flash in bytes.
        ram: Its RAM in bytes.
        instructions: The instructions of one inference.
        cycles: The cycles of one inference.
        milliseconds: The time of one inference.
        microjoules: The energy of one inference.
        error: The error of its outputs.
        accuracy: Its accuracy in percent.
    """

    name: str
    status: str
    chosen: bool
    pareto: bool
    flash: str
    ram: str
    instructions: str
    cycles: str
    milliseconds: str
    microjoules: str
    error: str
    accuracy: str


@dataclass(frozen=True)
class MemoryRow:
    """A row of the memory table: one section in a region, or the region's total.

    Attributes:
        region: The name of the memory region.
        section: The name of the linker section, or "all".
        bytes: The bytes that are used.
        length: In a total, the region's size in bytes.
        free: In a total, the bytes that are left.
        percent: In a total, the share that is left.
        whole: Whether the row is a total.
        over: Whether the region overflows.
    """

    region: str
    section: str
    bytes: str
    length: str = ""
    free: str = ""
    percent: str = ""
    whole: bool = False
    over: bool = False


@dataclass(frozen=True)
class CandidateFit:
    """How one candidate fits its board."""

    name: str
    level: str
    uses: tuple[MemoryRow, ...]
    estimate: tuple[str, ...]


def candidate_table_values(result: CompileResult) -> dict[str, Any]:
    """Return the template values for a result's table of candidates and their memory use."""
    return {
        "rows": [
            _make_row(result, index)
            for index in range(min(len(result.candidates), _MAX_CANDIDATE_ROWS))
        ],
        # Whether any accuracy was measured.
        "judged": report_text.has_labels(result.candidates),
        # The lines that say why each candidate has won or lost.
        "why": report_text.explanations(result)[:_MAX_EXPLANATIONS],
        # The memory maps.
        "fits": [_board_fit(report) for report in report_text.candidates_with_memory_map(result)],
        # What compression did to the layers.
        "changes": _compression_changes(result),
        "evaluation": evaluation_values(result),
    }


def evaluation_values(result: CompileResult) -> dict[str, Any] | None:
    """Return the template values for the result's most relevant quality evaluation, if any."""
    evaluation, subject = _choose_evaluation(result)
    rows = [] if evaluation is None else list(text.metric_rows(evaluation))
    if evaluation is None or not rows:
        return None
    assumed = text.describe_assumed_meanings(evaluation)
    measured = (metric for metric in evaluation.all_metrics if metric.samples)
    part_rows = [row for row, metric in zip(rows, measured, strict=True) if metric.part is not None]
    return {
        "subject": subject,
        "rows": rows,
        "part_rows": part_rows if _MAX_UNFOLDED_ROWS < len(part_rows) < len(rows) else [],
        "compared": any(row.original for row in rows),
        "footnotes": [*([f"Assumed: {assumed}."] if assumed else []), *text.footnotes(evaluation)],
    }


def _choose_evaluation(result: CompileResult) -> tuple[Evaluation | None, str]:
    """Choose the evaluation to show and its label, preferring a comparison with the original."""
    winner = None if result.chosen is None else result.candidates[result.chosen]
    measured = winner or report_text.best_candidate(result)
    if measured and measured.loss and measured.loss.evaluation:
        return measured.loss.evaluation, "module" if winner else "compressed, not chosen"
    if winner and winner.anomaly_threshold and winner.evaluation:
        # Only the module's own evaluation uses the anomaly threshold that its header has.
        return winner.evaluation, "module"
    if (quantised := result.quantisation) and quantised.evaluation:
        if winner and winner.quantised:
            return quantised.evaluation, quantised.activations.value
        if any(candidate.quantised and candidate.shortfalls for candidate in result.candidates):
            return quantised.evaluation, f"{quantised.activations}, not chosen"
    return winner.evaluation if winner else None, "module"


def _compression_changes(result: CompileResult) -> dict[str, Any] | None:
    """Return what was done to the layers of the compressed model, if there is one."""
    report = report_text.best_candidate(result)
    if report is None or report.compression is None:
        return None
    layers = [report_text.layer_cells(layer) for layer in report.compression.layers]
    return {
        "name": name_of(report),
        "summary": report_text.compression_text(report),
        "layers": layers,
        "chart": lay_out_chart(report),
    }


def _make_row(result: CompileResult, index: int) -> FormattedCandidate:
    report = result.candidates[index]
    lacks_stack = report.ram_bytes is not None and report.stack_bytes is None  # it was not run
    return FormattedCandidate(
        name_of(report),
        report.label,
        index == result.chosen,
        report.pareto,
        report_text.number(report.flash_bytes),
        report_text.number(report.ram_bytes) + (" + stack" if lacks_stack else ""),
        report_text.format_in_millions(report.instructions),
        report_text.format_in_millions(report.cycles),
        report_text.format_3_digits(report.milliseconds),
        report_text.format_3_digits(report.microjoules),
        report_text.format_output_error(report, exact_mark=" from quantising"),
        "–" if report.accuracy is None else f"{report.accuracy:.1%}",
    )


def _board_fit(report: CandidateReport) -> CandidateFit:
    estimate = tuple(report_text.estimate_error_lines(report))
    return CandidateFit(
        name_of(report), str(report.size_level), tuple(_memory_rows(report)), estimate
    )


def _memory_rows(report: CandidateReport) -> Iterator[MemoryRow]:
    for region in report.regions:
        for section in report.sections:
            if section.region == region.region:
                yield MemoryRow(region.region, section.section, report_text.number(section.bytes))
        yield MemoryRow(
            region.region,
            "all",
            report_text.number(region.used),
            report_text.number(region.length),
            report_text.number(region.free),
            f"{region.free_percent:.1f} %",
            whole=True,
            over=region.free < 0,
        )
