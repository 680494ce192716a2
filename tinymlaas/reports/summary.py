"""Summarises a compiled module: whether it fits, and how fast and accurate it is.

The summary fits a terminal of 80 by 24 characters. It names the compiler; its variants and the
simulator are left to ``--details``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from tinymlaas.contract.accelerators import GPU_STAND_IN
from tinymlaas.contract.codes import Code, code_of
from tinymlaas.contract.compiler_names import (
    EXTERNAL_FLASH,
    EXTERNAL_RAM,
    INTERFACE_OPTIONS,
    STEPS,
)
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.front_ends.features import differing_steps
from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.contract.module.compressed_modules import loss_text
from tinymlaas.contract.module.compression import Loss, Measure
from tinymlaas.contract.module.coverage import Coverage
from tinymlaas.contract.module.export_check import ExportCheck
from tinymlaas.contract.module.manifest import Level, ModuleManifest
from tinymlaas.contract.module.stand_in import OTHER_CORE
from tinymlaas.contract.module.timing import WorstCase
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    CompileResult,
    name_of,
)
from tinymlaas.evaluate.text import describe_alarms, describe_main_figures, headline
from tinymlaas.reports import report_text
from tinymlaas.reports.quantisation import (
    assumed_rows,
    describe_no_loss,
    lead_with_error,
    loss_line,
    mixed_rows,
    worst_class_rows,
)
from tinymlaas.reports.training import list_training_facts

# The notes that list candidates, or that repeat a line of the summary.
_DETAIL_NOTES = (Code.DID_NOT_RACE.code, Code.COMPRESSED.code)


def brief(
    result: CompileResult,
    board: DeviceProfile | None,
    manifest: ModuleManifest | None = None,
    misfits: Sequence[str] = (),
) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for each line of the summary; nothing if there is no module.

    The module's `manifest` adds the types of its inputs and outputs. `misfits` are the systems
    that it was exported for, and under which the board has too little memory.
    """
    if result.chosen is None:
        return
    chosen = result.candidates[result.chosen]
    if result.training is not None:
        yield from list_training_facts(result.training)
    yield "compiler", report_text.describe_compiler(chosen)
    yield from _memory_rows(chosen, board, misfits)
    yield from _accelerator_rows(result, chosen, board)
    yield from _speed_rows(chosen, board)
    if chosen.real_time and manifest is not None and not manifest.is_streaming:
        yield "rate", report_text.describe_real_time_load(chosen.real_time, "inferences")
    elif chosen.real_time:
        yield "stream", report_text.describe_real_time_load(chosen.real_time)
    if precision := _precision(result, chosen, manifest):
        yield "precision", precision
    yield from _accuracy_rows(result, chosen)
    if (threshold := chosen.anomaly_threshold) is not None:
        yield "threshold", threshold.text
        if alarms := describe_alarms(chosen.loss.evaluation if chosen.loss else chosen.evaluation):
            yield "alarms", f"for {alarms}"
        if threshold.doubt:
            yield "note", threshold.doubt
    if chosen.coverage is not None and chosen.coverage.export is not None and not result.training:
        yield _export_row(chosen.coverage.export)
    yield "checked", _describe_verification(chosen)
    if chosen.checked or report_text.calls_users_cmsis_nn(chosen):
        yield from (("note", remark) for remark in chosen.reasons)
    if manifest is not None and (batch := _find_batch_size(manifest)) > 1:
        yield "note", Code.BATCH_ABOVE_ONE(batch=batch)
    if manifest is not None and differing_steps(manifest.front_end):
        yield "note", Code.AXES_HAVE_OWN_STEPS(name=manifest.name)


def describe_inputs(manifest: ModuleManifest) -> str:
    """Return the shape of each of a module's inputs, and their names if it has several."""
    specs = [each.spec for each in manifest.inputs]
    shapes = [" × ".join(map(str, spec.shape)) or "one number" for spec in specs]
    if len(specs) == 1:
        return shapes[0]
    return ", ".join(f"{spec.name}: {shape}" for spec, shape in zip(specs, shapes, strict=True))


def _find_batch_size(manifest: ModuleManifest) -> int:
    """Return the first dimension that all inputs and outputs share, or else 1."""
    if any(len(each.spec.shape) < 2 for each in manifest.inputs):
        return 1
    firsts = {each.spec.shape[:1] for each in (*manifest.inputs, *manifest.outputs)}
    return max(firsts.pop(), default=1) if len(firsts) == 1 else 1


def winner_rows(result: CompileResult) -> Iterator[tuple[str, str]]:
    """Yield the lines that ``--details`` adds to the summary: which candidate won, and why."""
    if result.chosen is None:
        return
    chosen = result.candidates[result.chosen]
    where = f"; run on {report_text.describe_run_machine(chosen)}" if chosen.machine else ""
    yield "chosen", f"{name_of(chosen)}: {_describe_run_and_error(chosen)}{where}"
    yield "why", chosen.won or "the only candidate that can be used"
    if chosen.coverage is not None:
        yield "compared", report_text.describe_coverage(chosen.coverage)
    if chosen.milliseconds is not None:  # otherwise the summary has the instructions
        yield from _instruction_count_rows(chosen)


def notes_to_show(notes: Iterable[str], *, details: bool) -> list[str]:
    """Return a job's notes to print; without `details`, only those that add to the summary."""
    return [note for note in notes if details or code_of(note) not in _DETAIL_NOTES]


def _memory_rows(
    chosen: CandidateReport, board: DeviceProfile | None, misfits: Sequence[str]
) -> Iterator[tuple[str, str]]:
    if chosen.regions and all(region.free >= 0 for region in chosen.regions):
        on = f", on {board.name}" if board else ""
        basis = "" if chosen.size_level is Level.LINKED else ", going by estimated sizes"
        misfit = f"not with {' or '.join(misfits)}{on}; the next two lines are for plain C"
        yield "fits", misfit if misfits else f"yes{on}{basis}"
    level = "" if chosen.size_level is None else f", {chosen.size_level}"
    regions = {region.region: region for region in chosen.regions}
    for label, used, external in (
        ("flash", chosen.flash_bytes, regions.get(EXTERNAL_FLASH)),
        ("RAM", chosen.ram_bytes, regions.get(EXTERNAL_RAM)),
    ):
        if used is not None and external is not None:
            outside = f"{external.used:,} of {external.length:,} outside"
            yield label, f"{used - external.used:,} B in the chip and {outside}{level}"
        elif used is not None:
            room = regions.get(label.lower())
            of = "" if room is None else f" of {room.length:,} ({_used_percent(used, room.length)})"
            yield label, f"{used:,} B{of}{level}"


def _accelerator_rows(
    result: CompileResult, chosen: CandidateReport, board: DeviceProfile | None
) -> Iterator[tuple[str, str]]:
    yield from (unused := list(report_text.unused_accelerator(result)))
    idle = board.capability_class().vendor_chip if board else ""
    if idle and chosen.chip is None and not unused:
        yield "NPU", f"{idle} is not used; --details says why"
    yield from (("chip", used) for used in report_text.accelerator_resource_lines(chosen))


def _speed_rows(chosen: CandidateReport, board: DeviceProfile | None) -> Iterator[tuple[str, str]]:
    if chosen.milliseconds is None:
        yield from _instruction_count_rows(chosen)
    yield from _time_rows(chosen, board)
    if (first := chosen.first_call) is not None and first.milliseconds is not None:
        took = report_text.format_3_digits(first.milliseconds)
        yield "first call", f"{took} ms: {first.cycles:,} cycles, with empty caches"
    if chosen.time_error is not None and (chosen.milliseconds is not None or chosen.chip):
        yield "time error", chosen.time_error.text
    if chosen.options.get(STEPS) == INTERFACE_OPTIONS[STEPS]:
        yield "steps", _describe_longest_step(chosen)
    if chosen.microjoules is not None:
        power = board.timing.milliwatts if board and board.timing else None
        at = f" at {power:g} mW" if power else ""
        how = "estimated" if chosen.cycles is None else "modelled"
        microjoules = report_text.format_3_digits(chosen.microjoules)
        yield "energy", f"{microjoules} µJ per inference{at}, {how}"


def _instruction_count_rows(chosen: CandidateReport) -> Iterator[tuple[str, str]]:
    if chosen.instructions is not None:
        yield "work", f"{chosen.instructions:,} instructions per inference, {chosen.level}"


def _precision(
    result: CompileResult, chosen: CandidateReport, manifest: ModuleManifest | None
) -> str:
    """Return the module's number type, such as int8 or float32; empty if it is not known.

    For a model that the job did not quantise, only the types of inputs and outputs are known. A
    model file with float32 inputs and outputs may still have int8 layers.
    """
    if chosen.int8_weights:
        return "int8 weights, rounded from the float model; activations and state stay float32"
    if chosen.quantised and result.quantisation:
        mostly = "mostly " if result.quantisation.mixed else ""
        return f"{mostly}{result.quantisation.activations.value}, quantised from the float model"
    if manifest is None:
        return ""
    inputs, outputs = (
        " and ".join(dict.fromkeys(str(tensor.spec.dtype) for tensor in tensors))
        for tensors in (manifest.inputs, manifest.outputs)
    )
    types = f"{inputs} inputs, {outputs} outputs"
    if inputs == outputs:
        types = f"{inputs} inputs and outputs"
    if (own := chosen.own_arithmetic) is not None and own.calibration_samples:
        return f"{types}; quantised by {chosen.compiler} with {own.calibration_samples:,} samples"
    changed = chosen.quantised or chosen.compression is not None
    return types if changed else f"{types}; it computes in the number types of your model file"


def _time_rows(chosen: CandidateReport, board: DeviceProfile | None) -> Iterator[tuple[str, str]]:
    if chosen.milliseconds is not None:
        hertz = (chosen.chip and chosen.chip.clock_hz) or (board and board.clock_hz)
        clock = f" at {hertz / 1e6:g} MHz" if hertz else ""
        if chosen.on_board is not None:
            clock = f" {chosen.on_board.text}"
        elif chosen.cycle_level is Level.MEASURED:
            clock = " on the machine that compiled"
        took = report_text.format_3_digits(chosen.milliseconds)
        cycles = "" if chosen.cycles is None else f": {chosen.cycles:,} cycles"
        yield "time", f"{took} ms{clock}{cycles}, {chosen.cycle_level}"
        if chosen.worst_case is not None:
            yield "worst case", _describe_worst_case(chosen.worst_case, chosen)
        if chosen.on_board is not None and (modelled := chosen.on_board.modelled_cycles):
            error = modelled / chosen.on_board.cycles - 1
            is_comparable = chosen.on_board.place == "flash"  # modelled cycles assume flash
            yield (
                "modelled",
                f"{modelled:,} cycles {f'({error:+.1%})' if is_comparable else 'from flash'}",
            )
    elif chosen.chip and chosen.cycles is not None:  # no clock is known
        yield "time", f"{chosen.cycles:,} cycles, {chosen.cycle_level}"


def _describe_worst_case(worst: WorstCase, chosen: CandidateReport) -> str:
    took = report_text.format_3_digits(worst.milliseconds)
    inputs = "of your samples" if worst.given else "generated inputs"
    rest = "modelled" if chosen.on_board else "the time above is their mean"
    return f"{took} ms: {worst.cycles:,} cycles, the slowest of {worst.samples:,} {inputs}; {rest}"


def _describe_longest_step(chosen: CandidateReport) -> str:
    longest = chosen.longest_step_cycles
    if longest is None:
        return "the longest step is not known, since this core's run was not traced"
    took = ""
    if chosen.milliseconds and chosen.cycles:
        took = f"{report_text.format_3_digits(chosen.milliseconds * longest / chosen.cycles)} ms: "
    return f"the longest takes {took}{longest:,} cycles, {chosen.cycle_level}"


def _accuracy_rows(result: CompileResult, chosen: CandidateReport) -> Iterator[tuple[str, str]]:
    if result.training is not None:  # its figures begin the summary
        return
    if chosen.accuracy is not None:
        yield "accuracy", f"{chosen.accuracy:.2%} of the labelled samples"
    elif labelled := _labelled_evaluations(result, chosen):
        if figures := describe_main_figures(labelled[0]):
            yield "accuracy", figures
    elif chosen.checked:
        yield "accuracy", "not measured: add --data FILE with labelled samples"
    elif report_text.calls_users_cmsis_nn(chosen):
        yield "accuracy", "not measured, since the module cannot run here"
    evaluation = None
    if chosen.loss is not None:
        yield "loss", _compression_loss(chosen.loss)
        yield from worst_class_rows(chosen.loss.evaluation)
    if chosen.compression is not None:
        yield "compressed", report_text.compression_text(chosen)
    elif result.quantisation and (
        lines := [*_quantisation_rows(result, result.quantisation, chosen)]
    ):
        yield from lines
        evaluation = result.quantisation.evaluation
    elif not chosen.quantised and (why := _explain_float_module(result, chosen)):
        yield (result.quantisation.activations.value if result.quantisation else "int8"), why
    yield from assumed_rows(chosen.loss.evaluation if chosen.loss else evaluation)


def _explain_float_module(result: CompileResult, chosen: CandidateReport) -> str:
    """Return why no quantised candidate won; empty if the job had no calibration samples."""
    quantised = [each for each in result.candidates if each.quantised]
    if not quantised or chosen.own_arithmetic is not None:
        return ""
    if result.quantisation is None:
        return f"not made: {next(iter(quantised[0].reasons), 'the model cannot be quantised')}"
    # The candidate that came nearest: one that was built, or else one of the winner's compiler.
    nearest = min(quantised, key=lambda x: (not x.module_digest, x.compiler != chosen.compiler))
    why = nearest.lost or next(iter(nearest.reasons), nearest.verdict)
    return f"not chosen: {why}; --int8 builds only the quantised model"


def _labelled_evaluations(result: CompileResult, chosen: CandidateReport) -> list[Evaluation]:
    """Return the evaluations of the module, or of its quantised model, against the truth."""
    quantisation = result.quantisation if chosen.quantised and not chosen.compression else None
    found = (each.evaluation for each in (chosen, chosen.loss, quantisation) if each)
    return [each for each in found if each and each.labelled]


def _compression_loss(loss: Loss) -> str:
    if loss.measure is Measure.ACCURACY and loss.value <= 0:
        return describe_no_loss(f"{loss.samples:,} samples", loss.high)
    return lead_with_error(loss_text(loss), loss.evaluation)


def _quantisation_rows(
    result: CompileResult, quantisation: QuantisationReport, chosen: CandidateReport
) -> Iterator[tuple[str, str]]:
    """Yield the accuracy that quantising has cost, or why the quantised model was not chosen."""
    shortfalls_of_each = (each.shortfalls for each in result.candidates if each.quantised)
    if chosen.quantised:
        if chosen.loss is None:  # otherwise the summary has the loss of the module itself
            yield "loss", loss_line(quantisation)
        yield from mixed_rows(quantisation)
    elif shortfalls := next(filter(None, shortfalls_of_each), None):
        label = "quantised" if quantisation.mixed else quantisation.activations.value
        yield label, f"not chosen: {headline(shortfalls)}"


def _export_row(export: ExportCheck) -> tuple[str, str]:
    """Return a line on whether the graph that was compiled agrees with the model's framework."""
    if not export.checked:
        return "model file", "used as given, not compared with the framework that trained it"
    own = f" and {export.samples:,} of your samples" if export.samples else ""
    return "conversion", f"agrees with {export.framework} on {export.inputs:,} test inputs{own}"


def _describe_verification(report: CandidateReport) -> str:
    """Return how closely the module's outputs match the reference runtime's, and on what inputs."""
    coverage = report.coverage
    if report.own_arithmetic is not None:
        return report_text.describe_own_arithmetic(report)
    if report.machine in (GPU_STAND_IN, OTHER_CORE):
        outcome = _describe_run_and_error(report)
        return f"{outcome} when run on {report.machine}{_coverage_text(coverage)}"
    if report.status is not CandidateStatus.VERIFIED:
        return _describe_run_and_error(report)
    reference = coverage.references[0].split()[0] if coverage else "the reference"
    if report.bit_exact:
        match = f"verified bit for bit against {reference}"
    elif report.max_rel_error is None:
        match = f"{report.verdict}, compared with {reference}"
    else:
        error = report_text.format_error(report.max_rel_error, None)
        match = f"{report.verdict}, within {error} of {reference}"
        if coverage and coverage.rms_error:
            match += f" (RMS {report_text.format_error(coverage.rms_error, None)})"
    level = f", {report.level}" if report.level else ""
    layers = "; its layers only on the host" if coverage and coverage.layers_on_host else ""
    if coverage and coverage.outputs_only:
        layers = "; a mixed model, judged by its outputs only"
    run_by = f" by the compiler {report.chip.run_by}" if report.chip and report.chip.run_by else ""
    return f"{match}{_coverage_text(coverage)}{level}{run_by}{layers}{_name_changed_model(report)}"


def _name_changed_model(report: CandidateReport) -> str:
    """Return a remark if the reference ran another model than the user's, or else nothing."""
    if report.compression is not None:
        return "; both ran the compressed model"
    if report.int8_weights:
        return "; both ran the model with rounded weights"
    return "; both ran the quantised model" if report.quantised else ""


def _coverage_text(coverage: Coverage | None) -> str:
    if coverage is None:
        return ""
    own = f" and {coverage.samples:,} of your samples" if coverage.samples else ""
    weakly = "weakly, " if coverage.weak else ""
    return f", {weakly}on {coverage.inputs:,} test inputs{own}"


def _describe_run_and_error(report: CandidateReport) -> str:
    """Return whether a candidate was run, and how far its outputs are from the reference's."""
    if report.machine in (GPU_STAND_IN, OTHER_CORE):
        error = report_text.format_error(report.max_rel_error or 0.0, report.bit_exact)
        what = "built as source" if report.machine == OTHER_CORE else "built, not executed on a GPU"
        return f"{what}; {error}{'' if report.bit_exact else ' off'}"
    if report.own_arithmetic is not None:
        return report.verdict
    if report.status is not CandidateStatus.VERIFIED:
        # With a machine, only its interpreter was run, in a build for that machine.
        return f"{report.verdict}, not run{' on its core' if report.machine else ''}"
    if report.bit_exact:
        return f"{report.verdict} bit for bit"
    if report.max_rel_error is None:
        return report.verdict
    error = report_text.format_error(report.max_rel_error, None)
    return f"{report.verdict}, {error} off its reference"


def _used_percent(used: int, length: int) -> str:
    """Return the used share of a memory region, rounded up to a whole percent."""
    return f"{-(-100 * used // length)}%"
