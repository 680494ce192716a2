"""Formats the texts and numbers that describe candidates, for the terminal and the status page.

A candidate is one way to compile a model: a compiler with its kernels and options. A compile builds
several, and the winner is the one that it chooses. A reference is the runtime whose outputs a
module is compared with. A level says how a figure was obtained, such as by linking or simulation.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from tinymlaas.contract.accelerators import COMPILER_OF, FPGA, GPU_STAND_IN
from tinymlaas.contract.compiler_names import CMSIS_NN, CMSIS_NN_SOURCE, NATIVE, PACKED, WITH_TVM
from tinymlaas.contract.front_ends.stream import StreamTime
from tinymlaas.contract.module.compressed_modules import loss_text
from tinymlaas.contract.module.compression import LayerChange
from tinymlaas.contract.module.coverage import Coverage
from tinymlaas.contract.module.export_check import NOT_CHECKED
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.timing import LayerProfile, ModuleProfile
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    candidate_name,
    error_against_original,
    name_of,
)

_SMALL_ERROR = 1e-3  # a share of the range; larger ones read better in percent
_INT8_EXACT = "="  # marks a module that equals the quantised model bit for bit
_LISTED_REASONS = 3
LAYER_COLUMNS = ("layer", "channels", "weights", "bits", "also")
LAYER_PROFILE_COLUMNS = ("cycles", "share", "instr.", "MAC/cycle", "flash B", "RAM B")
_UNITS = ((86_400, "days"), (3_600, "hours"), (60, "min"))


def number(value: int | None, unit: str = "") -> str:
    """Format an integer with thousands separators and its unit, or as a dash if it is None."""
    return "–" if value is None else f"{value:,}{unit}"


def describe_compiler(report: CandidateReport) -> str:
    """Return which compiler has made a candidate, by the name that ``--compiler`` takes."""
    if report.compiler != NATIVE:
        # A report that was read from a module has the version behind the kernels' name.
        return candidate_name(report.compiler, report.kernels.partition(" ")[0], {})
    if report.kernels == WITH_TVM:
        return f"{NATIVE}/{WITH_TVM} (tinymlaas's own, with layers from TVM)"
    return f"{NATIVE} (tinymlaas's own)"


def calls_users_cmsis_nn(report: CandidateReport) -> bool:
    """Return whether a candidate is source code that needs the user's own copy of CMSIS-NN."""
    return (report.compiler, report.kernels) == (CMSIS_NN, CMSIS_NN_SOURCE)


def describe_reference(reference: str) -> str:
    """Return a manifest's reference for display, without the remark that no framework ran."""
    return reference.replace(f" (export: {NOT_CHECKED.text})", "")


def format_error(value: float, bit_exact: bool | None) -> str:
    """Format a module's relative output error, or return "bit-exact" if there is no error."""
    if bit_exact and not value:
        return "bit-exact"
    return f"{value:.1e}" if value < _SMALL_ERROR else f"{value:.1%}"


def format_output_error(report: CandidateReport, exact_mark: str = _INT8_EXACT) -> str:
    """Format a candidate module's output error against the original model, quantising included.

    A module that matches the quantised model bit for bit has exactly that model's error, and gets
    `exact_mark`.
    """
    value = error_against_original(report)
    if value is None:
        return "–"
    equal = bool(report.bit_exact) and report.quantised and value > 0
    return format_error(value, report.bit_exact) + (exact_mark if equal else "")


def format_in_millions(value: int | None) -> str:
    """Return a count of instructions or cycles: exact below a million, else in millions."""
    if value is None or value < 1_000_000:
        return number(value)
    return f"{value / 1e6:.2f} M"


def describe_real_time_load(pace: StreamTime, calls: str = "hops") -> str:
    """Describe the processor load and average power of a module on live data."""
    hops = f"{pace.hops_per_second:.4g} {calls} a second"
    if pace.load is None:
        return f"{hops}; whether it keeps up is not known, since it was not timed"
    power = "" if pace.milliwatts is None else f", {pace.milliwatts:.3g} mW on average"
    return f"{hops} take {100 * pace.load:.3g}% of the processor{power}"


def format_3_digits(value: float | None) -> str:
    """Format a modelled time or energy with three significant digits, or as a dash if unknown."""
    if value is None:
        return "–"
    rounded = float(f"{value:.3g}")
    return f"{rounded:f}".rstrip("0").rstrip(".") if rounded < 1000 else f"{rounded:,.0f}"


def format_duration(value: float) -> str:
    """Format a duration in the largest of days, hours, minutes and seconds that gives 2 or more."""
    for size, unit in _UNITS:
        if value >= 2 * size:
            return f"{value / size:.0f} {unit}"
    return f"{value:.0f} s"


def candidate_markers(result: CompileResult, index: int) -> str:
    """Return the marks of a candidate: an arrow for the chosen one, a star if Pareto-optimal."""
    star = "*" if result.candidates[index].pareto else " "
    return f"{'➜' if index == result.chosen else ' '}{star}"


def describe_coverage(coverage: Coverage) -> str:
    """Say on how many inputs a module was verified, and against which reference runtimes."""
    samples_suffix = f" and {coverage.samples:,} of your samples" if coverage.samples else ""
    # A reference's first word is its runtime's name.
    first, *other_references = (name.split()[0] for name in coverage.references)
    if "float64" in other_references:  # it decided where the first reference is inexact
        other_references.remove("float64")
        first += " and float64"
    second = f"; {other_references[0]} is the second reference" if other_references else ""
    weakly = "weakly, " if coverage.weak else ""
    inputs = f"{coverage.inputs_on_target:,} inputs{samples_suffix}"
    parts = [f"{weakly}on {inputs} against {first}{second}"]
    if coverage.inputs_on_host:
        parts.append(describe_host_inputs(coverage.inputs_on_host))
    if coverage.rms_error:
        parts.append(f"an RMS error of {format_error(coverage.rms_error, None)}")
    if coverage.tensors:
        parts.append(f"also {coverage.tensors:,} of its inner tensors, in the same run")
    if coverage.layers_on_host:
        parts.append("its layers were checked only on the host")
    if coverage.outputs_only:
        parts.append("a mixed model, judged by its outputs only")
    if coverage.searched:
        parts.append(
            f"{coverage.searched:,} candidate test inputs ran only in the reference, on the host"
        )
    return "; ".join(parts)


def describe_host_inputs(count: int) -> str:
    """Say that `count` further test inputs ran only in a build for the host."""
    return f"{count:,} more only in a build for the host"


def best_candidate(result: CompileResult) -> CandidateReport | None:
    """Return the compressed candidate that was chosen, or came closest to the limits, or None."""
    compressed_reports = [
        report for report in result.candidates if report.compression and report.compression.layers
    ]
    winner = None if result.chosen is None else result.candidates[result.chosen]
    # Without a winner, the first of them is taken to be the closest.
    return next(
        (report for report in compressed_reports if winner is None or report is winner), None
    )


def layer_cells(layer: LayerChange) -> tuple[str, ...]:
    """Return a table row on how compression changed a layer, in the order of `LAYER_COLUMNS`."""

    def change(before: int, after: int) -> str:
        return f"{before:,} → {after:,}" if after != before else f"{before:,}" if before else "–"

    coded = f" ({layer.coded_bits:.1f})" if layer.coded_bits is not None else ""
    also = ["distilled"] if layer.distilled else []
    if layer.whole:
        also.append(f"left whole: {layer.whole}")
    return (
        layer.layer if layer.operator in layer.layer else f"{layer.layer} ({layer.operator})",
        change(layer.channels_before, layer.channels),
        change(layer.weights_before, layer.weights),
        f"{layer.bits}{coded}" if layer.bits else "–",
        "; ".join(also),
    )


def layer_profile_cells(layer: LayerProfile, profile: ModuleProfile) -> tuple[str, ...]:
    """Return the figures of one layer of `profile`, in the order of `LAYER_PROFILE_COLUMNS`."""
    return (
        format_in_millions(layer.cycles),
        f"{layer.cycles / max(profile.cycles, 1):.0%}",
        format_in_millions(layer.instructions),
        f"{layer.macs_per_cycle:.2f}" if layer.macs else "–",
        number(layer.flash_bytes),
        number(layer.ram_bytes),
    )


def compression_text(report: CandidateReport) -> str:
    """Summarise a compressed candidate in one line: weights kept, their bits, and distillation."""
    layers = report.compression.layers if report.compression else ()
    before, after = (
        sum(getattr(layer, n) for layer in layers) for n in ("weights_before", "weights")
    )
    # A weight takes its bits after entropy coding, or else its width, which is 8 by default.
    bits = sum(layer.weights * (layer.coded_bits or layer.bits or 8) for layer in layers)
    weight_count = (
        f"{after:,} of {before:,} weights" if after != before else f"all {after:,} weights"
    )
    # The mean width is shown only if the candidate was built with the option that packs weights.
    of_bits = (
        f" of {bits / max(after, 1):.1f} bits" if PACKED.items() <= report.options.items() else ""
    )
    if report.compression and (student := report.compression.student):
        return (
            f"a new network of {after:,} weights{of_bits}, learnt from {student.samples:,} samples"
        )
    distilled = ", distilled" if any(layer.distilled for layer in layers) else ""
    return f"{weight_count}{of_bits}{distilled}"


def has_labels(reports: Sequence[CandidateReport]) -> bool:
    """Return whether any candidate was run on labelled samples."""
    return any(report.accuracy is not None for report in reports)


def _evidence_level_lines(reports: Sequence[CandidateReport]) -> list[str]:
    """Return a line on how the candidates' figures were obtained, such as linked or simulated."""
    sized = [r for r in reports if r.size_level and r.flash_bytes is not None]
    run_reports = [r for r in reports if r.level and r.max_rel_error is not None]
    parts = [f"flash and RAM {_most_common_level(sized, 'size_level')}"] if sized else []
    columns = "instructions, error, accuracy" if has_labels(reports) else "instructions, error"
    parts += (
        [f"{columns} and the stack in RAM {_most_common_level(run_reports, 'level')}"]
        if run_reports
        else []
    )
    timed = [r for r in reports if r.cycle_level]
    unit = "cycles" if any(r.cycles for r in timed) else "time"
    parts += [f"{unit} {_most_common_level(timed, 'cycle_level')}"] if timed else []
    if board_run := next((r.on_board for r in reports if r.on_board), None):
        parts.append(f"measured {board_run.text}")
    chips = [r.chip for r in reports if r.chip and r.chip.run_by]
    if vendors := sorted({chip.run_by for chip in chips}):
        did = "ran and timed" if any(chip.cycles for chip in chips) else "ran"
        parts.append(f"{' and '.join(vendors)} {did} its own modules")
    return [f"how known: {'; '.join(parts)}"] if parts else []


def _most_common_level(reports: Sequence[CandidateReport], field: str) -> str:
    """Return the most common evidence level, such as "linked", in `field` of the reports.

    Candidates with another level are listed in brackets.
    """
    levels = [str(getattr(report, field)) for report in reports]
    common_level = max(dict.fromkeys(levels), key=levels.count)
    pairs = zip(reports, levels, strict=True)
    exceptions = [f"{name_of(r)}: {level}" for r, level in pairs if level != common_level]
    return f"{common_level} ({', '.join(exceptions)})" if exceptions else common_level


def explanations(result: CompileResult) -> list[str]:
    """Return the lines below the candidate table: how figures were obtained, who won, and why."""
    lines = _evidence_level_lines(result.candidates)
    for index, report in enumerate(result.candidates):
        name = name_of(report)
        if index == result.chosen:
            lines.append(f"{name}: {_describe_winner(report)}")
        elif report.lost:
            lines.append(f"{name}: not chosen: {report.lost}")
        lines += (f"{name}: {line}" for line in accelerator_resource_lines(report))
        if report.loss is not None and (index == result.chosen or report is best_candidate(result)):
            lines.append(f"{name}: loss: {loss_text(report.loss)}")
        if (threshold := report.anomaly_threshold) is not None and index == result.chosen:
            lines.append(f"{name}: anomaly threshold: {threshold.text}")
            if threshold.doubt:
                lines.append(f"{name}: {threshold.doubt}")
        if index == result.chosen:  # its reasons are notes, none of which is the main one
            lines += (f"{name}: {report.status}: {note}" for note in report.reasons)
        elif report.reasons:
            status = report.status if report.applicable else report.label
            lines.append(f"{name}: {status}: {_summarise_reasons(report.reasons)}")
    return [*lines, *_legend(result.candidates)]


def _summarise_reasons(reasons: Sequence[str]) -> str:
    """Join a candidate's rejection reasons into one line; of many, keep the first, the main one."""
    if len(reasons) <= _LISTED_REASONS:
        return "; ".join(reasons)
    return f"{reasons[0]} (and {len(reasons) - 1} more reasons: --json lists all)"


def _legend(reports: Sequence[CandidateReport]) -> Iterator[str]:
    """Yield the legend of the candidate table, only for the marks that appear in it."""
    if any(report.pareto for report in reports):
        yield (
            "* Pareto-optimal: no other is at least as good in flash, RAM and speed and "
            "better in one"
        )
    if any(r.quantised and error_against_original(r) is not None for r in reports):
        yield (
            "error of int8: the difference from the float model, which --max-error limits. It "
            "includes quantising (on your samples, each value relative to its own range) and "
            "compiling"
        )


def explain_exact_mark(reports: Sequence[CandidateReport]) -> list[str]:
    """Return the legend for the short mark of `format_output_error`, if any report has it."""
    if not any(format_output_error(report).endswith(_INT8_EXACT) for report in reports):
        return []
    return [
        f"{_INT8_EXACT} equal to the int8 model bit for bit: all of its error comes from quantising"
    ]


def _describe_winner(report: CandidateReport) -> str:
    lead_in = f"chosen: {report.won}; " if report.won else "chosen, "
    summary = f"{lead_in}{'found in the store' if report.cached else 'built now'}"
    if report.machine == GPU_STAND_IN:
        return f"{summary}; its kernels were checked on the CPU"
    if calls_users_cmsis_nn(report):
        return f"{summary}; its calls were run on the host, with stand-ins for CMSIS-NN"
    if report.level is Level.HOST:
        return f"{summary}; its model was run by the interpreter on the host"
    if report.status is CandidateStatus.BUILT and not report.checked:
        return f"{summary}; not run, so its outputs are not verified"
    if report.own_arithmetic is not None:
        return f"{summary}; {describe_own_arithmetic(report)}"
    return f"{summary}; outputs checked on {describe_run_machine(report)}"


def describe_own_arithmetic(report: CandidateReport) -> str:
    """Return the verdict on a module that is judged by its loss, and what ran where."""
    arithmetic = report.own_arithmetic
    assert arithmetic is not None  # noqa: S101 - for the type checker: the caller has asked
    start = f"{arithmetic.verdict}, not verified: the chip has its own arithmetic"
    run_text = (
        f"run on {describe_run_machine(report)}, the model by {arithmetic.reference.split()[0]}"
    )
    if arithmetic.loss is None:
        return f"{start}; the loss cannot be measured without samples: add --data FILE; {run_text}"
    return f"{start}; its loss: {loss_text(arithmetic.loss)}; {run_text}"


def describe_run_machine(report: CandidateReport) -> str:
    """Return the machine or simulator that ran a candidate, and the plugin that ran it, if any."""
    by = report.chip.run_by if report.chip else ""
    return f"{report.machine} by the compiler {by}" if by else report.machine or ""


def accelerator_resource_lines(report: CandidateReport) -> Iterator[str]:
    """Yield a line on the accelerator or FPGA resources that a candidate uses, if reported."""
    if report.chip is not None and report.chip.resources:
        parts = (
            " of ".join(f"{n:,}" for n in (resource.used, resource.available) if n is not None)
            + f" {resource.name}"
            for resource in report.chip.resources
        )
        yield f"{', '.join(parts)}; as {report.compiler} says"


def unused_accelerator(result: CompileResult) -> Iterator[tuple[str, str]]:
    """Yield "NPU" or "FPGA" and the reason if the chosen module does not use that accelerator."""
    accelerated_reports = [r for r in result.candidates if r.compiler in COMPILER_OF.values()]
    if (
        accelerated_reports
        and result.chosen is not None
        and result.candidates[result.chosen] not in accelerated_reports
    ):
        # Prefer a candidate that says why it lost, and then a quantised one.
        best = min(accelerated_reports, key=lambda r: (not r.lost, not r.quantised))
        reason = best.lost or next(iter(best.reasons), best.status.value)
        kind = "FPGA" if best.compiler == COMPILER_OF[FPGA] else "NPU"
        yield kind, f"not used; {best.compiler}: {reason}"


def candidates_with_memory_map(result: CompileResult) -> Iterator[CandidateReport]:
    """Yield the candidates whose memory map is shown: the winner, or else the rejected ones."""
    for index, report in enumerate(result.candidates):
        misfit = result.chosen is None and report.status is CandidateStatus.REJECTED
        if report.regions and (index == result.chosen or misfit):
            yield report


def estimate_error_lines(report: CandidateReport) -> Iterator[str]:
    """Yield a line on how far the flash and RAM estimates were from the compiled sizes."""
    pairs = (
        ("flash", report.estimated_flash_bytes, report.flash_bytes),
        ("RAM", report.estimated_ram_bytes, report.ram_bytes),
    )
    parts = [
        f"{memory} {estimated:,} B ({estimated / actual - 1:+.1%})"
        for memory, estimated, actual in pairs
        if estimated and actual
    ]
    if parts:
        yield f"estimated before compiling: {', '.join(parts)}"


def sanitise(text: str) -> str:
    """Return `text` with invisible and direction-changing characters written out."""
    if text.isprintable():  # as nearly all is
        return text
    text = text.replace("\t", "    ")
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
