"""Summarises a compiled module: whether it fits, and how fast and accurate it is.

The summary fits a terminal of 80 by 24 characters. It names the compiler; its variants and the
simulator are left to ``--details``.

A compile builds several candidates, and the winner is the one that it chooses. The reference is the
runtime whose outputs a module is compared with, and `coverage` says on which inputs. A level says
how a figure was obtained, such as by linking or by simulation. A chip with `own_arithmetic` rounds
in its own way, so its module is judged by its loss of accuracy instead.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from tinymlaas.client.reports import report_text
from tinymlaas.client.reports.quantisation import (
    assumed_rows,
    describe_no_loss,
    describe_types,
    lead_with_error,
    loss_line,
    mixed_rows,
    worst_class_rows,
)
from tinymlaas.client.reports.training import list_training_facts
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
from tinymlaas.data.evaluate.text import (
    describe_alarms,
    describe_gaps,
    describe_main_figures,
    headline,
)

# The notes that list candidates, or that repeat a line of the summary.
_DETAIL_NOTES = (Code.DID_NOT_RACE.code, Code.COMPRESSED.code)
_UNUSED_DATA_NOTES = (Code.NO_ACCURACY.code, Code.KNOWN_SAMPLES.code)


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
    winner = result.candidates[result.chosen]
    if result.training is not None:
        yield from list_training_facts(result.training)
    yield "compiler", report_text.describe_compiler(winner)
    yield from _memory_rows(winner, board, misfits)
    yield from _accelerator_rows(result, winner, board)
    yield from _speed_rows(winner, board)
    if winner.real_time and manifest is not None and not manifest.is_streaming:
        yield "rate", report_text.describe_real_time_load(winner.real_time, "inferences")
    elif winner.real_time:
        yield "stream", report_text.describe_real_time_load(winner.real_time)
    if precision := _precision(result, winner, manifest):
        yield "precision", precision
    yield from _accuracy_rows(result, winner)
    if (threshold := winner.anomaly_threshold) is not None:
        yield "threshold", threshold.text
        if alarms := describe_alarms(winner.loss.evaluation if winner.loss else winner.evaluation):
            yield "alarms", f"for {alarms}"
        if threshold.doubt:
            yield "note", threshold.doubt
    if winner.coverage is not None and winner.coverage.export is not None and not result.training:
        yield _export_row(winner.coverage.export)
    yield "checked", _describe_verification(winner)
    if winner.checked or report_text.calls_users_cmsis_nn(winner):
        yield from (("note", remark) for remark in winner.reasons if remark not in result.notes)
    if manifest is not None and (batch := _find_batch_size(manifest)) > 1:
        yield "note", Code.BATCH_ABOVE_ONE(batch=batch)
    if manifest is not None and differing_steps(manifest.front_end):
        yield "note", Code.AXES_HAVE_OWN_STEPS(name=manifest.name)


def describe_inputs(manifest: ModuleManifest) -> str:
    """Return the shape of each of a module's inputs, and their names if it has several."""
    specs = [tensor.spec for tensor in manifest.inputs]
    shapes = [" × ".join(map(str, spec.shape)) or "one number" for spec in specs]
    if len(specs) == 1:
        return shapes[0]
    return ", ".join(f"{spec.name}: {shape}" for spec, shape in zip(specs, shapes, strict=True))


def _find_batch_size(manifest: ModuleManifest) -> int:
    """Return the first dimension that all inputs and outputs share, or else 1."""
    if any(len(tensor.spec.shape) < 2 for tensor in manifest.inputs):
        return 1
    firsts = {tensor.spec.shape[:1] for tensor in (*manifest.inputs, *manifest.outputs)}
    return max(firsts.pop(), default=1) if len(firsts) == 1 else 1


def winner_rows(result: CompileResult) -> Iterator[tuple[str, str]]:
    """Yield the lines that ``--details`` adds to the summary: which candidate won, and why."""
    if result.chosen is None:
        return
    winner = result.candidates[result.chosen]
    machine_suffix = (
        f"; run on {report_text.describe_run_machine(winner)}" if winner.machine else ""
    )
    yield "chosen", f"{name_of(winner)}: {_describe_run_and_error(winner)}{machine_suffix}"
    yield "why", winner.won or "the only candidate that can be used"
    if winner.coverage is not None:
        yield "compared", report_text.describe_coverage(winner.coverage)
    if winner.milliseconds is not None:  # otherwise the summary has the instructions
        yield from _instruction_count_rows(winner)


def notes_to_show(notes: Iterable[str], *, details: bool) -> list[str]:
    """Return a job's notes to print; without `details`, only those that add to the summary."""
    return [note for note in notes if details or code_of(note) not in _DETAIL_NOTES]


def _memory_rows(
    winner: CandidateReport, board: DeviceProfile | None, misfits: Sequence[str]
) -> Iterator[tuple[str, str]]:
    """Yield whether the module fits, and the flash and RAM that it takes; see `brief`."""
    if winner.regions and all(region.free >= 0 for region in winner.regions):
        board_suffix = f", on {board.name}" if board else ""
        basis = "" if winner.size_level is Level.LINKED else ", going by estimated sizes"
        misfit = (
            f"not with {' or '.join(misfits)}{board_suffix}; the next two lines are for plain C"
        )
        yield "fits", misfit if misfits else f"yes{board_suffix}{basis}"
    level = "" if winner.size_level is None else f", {winner.size_level}"
    regions = {region.region: region for region in winner.regions}
    for label, used, external in (
        ("flash", winner.flash_bytes, regions.get(EXTERNAL_FLASH)),
        ("RAM", winner.ram_bytes, regions.get(EXTERNAL_RAM)),
    ):
        if used is not None and external is not None:
            outside = f"{external.used:,} of {external.length:,} outside"
            yield label, f"{used - external.used:,} B in the chip and {outside}{level}"
        elif used is not None:
            room = regions.get(label.lower())
            capacity_suffix = (
                "" if room is None else f" of {room.length:,} ({_used_percent(used, room.length)})"
            )
            yield label, f"{used:,} B{capacity_suffix}{level}"


def _accelerator_rows(
    result: CompileResult, winner: CandidateReport, board: DeviceProfile | None
) -> Iterator[tuple[str, str]]:
    yield from (unused := list(report_text.unused_accelerator(result)))
    vendor_chip = board.capability_class().vendor_chip if board else ""
    if vendor_chip and winner.chip is None and not unused:
        yield "NPU", f"{vendor_chip} is not used; --details says why"
    if jobs := winner.accelerator_jobs:
        count = "1 job" if jobs == 1 else f"{jobs:,} jobs"
        yield "NPU", f"{count} per inference; the time leaves out the driver's work for each job"
    yield from (("chip", used) for used in report_text.accelerator_resource_lines(winner))


def _speed_rows(winner: CandidateReport, board: DeviceProfile | None) -> Iterator[tuple[str, str]]:
    """Yield the time and energy of an inference, or its instructions if no time is known."""
    if winner.milliseconds is None:
        yield from _instruction_count_rows(winner)
    yield from _time_rows(winner, board)
    yield from _first_call_rows(winner)
    if winner.time_error is not None and (winner.milliseconds is not None or winner.chip):
        yield "time error", winner.time_error.text
    # With this option, firmware can run an inference in several steps.
    if winner.options.get(STEPS) == INTERFACE_OPTIONS[STEPS]:
        yield "steps", _describe_longest_step(winner)
    if winner.microjoules is not None:
        power = board.timing.milliwatts if board and board.timing else None
        power_suffix = f" at {power:g} mW" if power else ""
        basis = "estimated" if winner.cycles is None else "modelled"
        microjoules = report_text.format_3_digits(winner.microjoules)
        yield "energy", f"{microjoules} µJ per inference{power_suffix}, {basis}"


def _first_call_rows(winner: CandidateReport) -> Iterator[tuple[str, str]]:
    """Yield the time of the first call, unless an earlier line has the same figure."""
    first = winner.first_call
    if first is None or first.milliseconds is None:
        return
    took = report_text.format_3_digits(first.milliseconds)
    earlier_times = (winner.milliseconds, winner.worst_case and winner.worst_case.milliseconds)
    if took not in (report_text.format_3_digits(time) for time in earlier_times if time):
        yield "first call", f"{took} ms: {first.cycles:,} cycles, with empty caches"


def _instruction_count_rows(winner: CandidateReport) -> Iterator[tuple[str, str]]:
    if winner.instructions is not None:
        yield "work", f"{winner.instructions:,} instructions per inference, {winner.level}"


def _precision(
    result: CompileResult, winner: CandidateReport, manifest: ModuleManifest | None
) -> str:
    """Return the module's number type, such as int8 or float32; empty if it is not known.

    For a model that the job did not quantise, only the types of inputs and outputs are known. A
    model file with float32 inputs and outputs may still have int8 layers.
    """
    if winner.int8_weights:
        return "int8 weights, rounded from the float model; activations and state stay float32"
    if winner.quantised and result.quantisation:
        return f"{describe_types(result.quantisation)}, quantised from the float model"
    if manifest is None:
        return ""
    inputs, outputs = (
        " and ".join(dict.fromkeys(str(tensor.spec.dtype) for tensor in tensors))
        for tensors in (manifest.inputs, manifest.outputs)
    )
    types = f"{inputs} inputs, {outputs} outputs"
    if inputs == outputs:
        types = f"{inputs} inputs and outputs"
    if (arithmetic := winner.own_arithmetic) is not None and arithmetic.calibration_samples:
        return (
            f"{types}; quantised by {winner.compiler} "
            f"with {arithmetic.calibration_samples:,} samples"
        )
    changed = winner.quantised or winner.compression is not None
    return types if changed else f"{types}; it computes in the number types of your model file"


def _time_rows(winner: CandidateReport, board: DeviceProfile | None) -> Iterator[tuple[str, str]]:
    """Yield the time and its worst case; after a run on a real board, also the modelled cycles."""
    if winner.milliseconds is not None:
        hertz = (winner.chip and winner.chip.clock_hz) or (board and board.clock_hz)
        clock = f" at {hertz / 1e6:g} MHz" if hertz else ""
        if winner.on_board is not None:
            clock = f" {winner.on_board.text}"
        elif winner.cycle_level is Level.MEASURED:
            clock = " on the machine that compiled"
        took = report_text.format_3_digits(winner.milliseconds)
        cycles = "" if winner.cycles is None else f": {winner.cycles:,} cycles"
        yield "time", f"{took} ms{clock}{cycles}, {winner.cycle_level}"
        if winner.worst_case is not None:
            yield "worst case", _describe_worst_case(winner.worst_case, winner)
        if winner.on_board is not None and (modelled := winner.on_board.modelled_cycles):
            error = modelled / winner.on_board.cycles - 1
            is_comparable = winner.on_board.place == "flash"  # modelled cycles assume flash
            yield (
                "modelled",
                f"{modelled:,} cycles {f'({error:+.1%})' if is_comparable else 'from flash'}",
            )
    elif winner.chip and winner.cycles is not None:  # no clock is known
        yield "time", f"{winner.cycles:,} cycles, {winner.cycle_level}"


def _describe_worst_case(worst: WorstCase, winner: CandidateReport) -> str:
    took = report_text.format_3_digits(worst.milliseconds)
    inputs = "of your samples" if worst.given else "generated inputs"
    rest = "modelled" if winner.on_board else "the time above is their mean"
    return f"{took} ms: {worst.cycles:,} cycles, the slowest of {worst.samples:,} {inputs}; {rest}"


def _describe_longest_step(winner: CandidateReport) -> str:
    longest = winner.longest_step_cycles
    if longest is None:
        return "the longest step is not known, since this core's run was not traced"
    took = ""
    if winner.milliseconds and winner.cycles:
        took = f"{report_text.format_3_digits(winner.milliseconds * longest / winner.cycles)} ms: "
    return f"the longest takes {took}{longest:,} cycles, {winner.cycle_level}"


def _accuracy_rows(result: CompileResult, winner: CandidateReport) -> Iterator[tuple[str, str]]:
    """Yield the accuracy, and what compressing or quantising has cost or why it was not chosen."""
    if result.training is not None:  # its figures begin the summary
        return
    left_out = describe_gaps(winner.evaluation)
    if winner.accuracy is not None:
        yield "accuracy", f"{winner.accuracy:.2%} of the labelled samples{left_out}"
    elif labelled := _labelled_evaluations(result, winner):
        if figures := describe_main_figures(labelled[0]):
            yield "accuracy", figures + left_out
    elif any(code_of(note) in _UNUSED_DATA_NOTES for note in result.notes):
        yield "accuracy", "not measured on --data; a note says why"
    elif winner.checked:
        yield "accuracy", "not measured: add --data FILE with labelled samples"
    elif report_text.calls_users_cmsis_nn(winner):
        yield "accuracy", "not measured, since the module cannot run here"
    evaluation = None
    if winner.loss is not None:
        yield "loss", _compression_loss(winner.loss)
        yield from worst_class_rows(winner.loss.evaluation)
    if winner.compression is not None:
        yield "compressed", report_text.compression_text(winner)
    elif result.quantisation and (
        lines := [*_quantisation_rows(result, result.quantisation, winner)]
    ):
        yield from lines
        evaluation = result.quantisation.evaluation
    elif not winner.quantised and (explanation := _explain_float_module(result, winner)):
        yield (
            (result.quantisation.activations.value if result.quantisation else "int8"),
            explanation,
        )
    yield from assumed_rows(winner.loss.evaluation if winner.loss else evaluation)


def _explain_float_module(result: CompileResult, winner: CandidateReport) -> str:
    """Return why no quantised candidate won; empty if the job had no calibration samples."""
    quantised = [candidate for candidate in result.candidates if candidate.quantised]
    if not quantised or winner.own_arithmetic is not None:
        return ""
    if result.quantisation is None:
        return f"not made: {next(iter(quantised[0].reasons), 'the model cannot be quantised')}"
    # The candidate that came nearest: one that was built, or else one of the winner's compiler.
    nearest = min(quantised, key=lambda x: (not x.module_digest, x.compiler != winner.compiler))
    reason = nearest.lost or next(iter(nearest.reasons), nearest.verdict)
    return f"not chosen: {reason}; --int8 builds only the quantised model"


def _labelled_evaluations(result: CompileResult, winner: CandidateReport) -> list[Evaluation]:
    """Return the evaluations of the module, or of its quantised model, against the truth."""
    quantisation = result.quantisation if winner.quantised and not winner.compression else None
    evaluations = (
        measurement.evaluation for measurement in (winner, winner.loss, quantisation) if measurement
    )
    return [evaluation for evaluation in evaluations if evaluation and evaluation.labelled]


def _compression_loss(loss: Loss) -> str:
    if loss.measure is Measure.ACCURACY and loss.value <= 0:
        return describe_no_loss(f"{loss.samples:,} samples", loss.high)
    return lead_with_error(loss_text(loss), loss.evaluation)


def _quantisation_rows(
    result: CompileResult, quantisation: QuantisationReport, winner: CandidateReport
) -> Iterator[tuple[str, str]]:
    """Yield the accuracy that quantising has cost, or why the quantised model was not chosen."""
    candidate_shortfalls = (
        candidate.shortfalls for candidate in result.candidates if candidate.quantised
    )
    if winner.quantised:
        if winner.loss is None:  # otherwise the summary has the loss of the module itself
            yield "loss", loss_line(quantisation)
        yield from mixed_rows(quantisation)
    elif shortfalls := next(filter(None, candidate_shortfalls), None):
        label = "quantised" if quantisation.mixed else quantisation.activations.value
        yield label, f"not chosen: {headline(shortfalls)}"


def _export_row(export: ExportCheck) -> tuple[str, str]:
    """Return a line on whether the graph that was compiled agrees with the model's framework."""
    if not export.checked:
        return "model file", "used as given, not compared with the framework that trained it"
    samples_suffix = f" and {export.samples:,} of your samples" if export.samples else ""
    return (
        "conversion",
        f"agrees with {export.framework} on {export.inputs:,} test inputs{samples_suffix}",
    )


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
    if coverage and coverage.inputs_on_host:
        layers = f"; {report_text.describe_host_inputs(coverage.inputs_on_host)}"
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
    samples_suffix = f" and {coverage.samples:,} of your samples" if coverage.samples else ""
    weakly = "weakly, " if coverage.weak else ""
    return f", {weakly}on {coverage.inputs_on_target:,} test inputs{samples_suffix}"


def _describe_run_and_error(report: CandidateReport) -> str:
    """Return whether a candidate was run, and how far its outputs are from the reference's."""
    if report.machine in (GPU_STAND_IN, OTHER_CORE):
        error = report_text.format_error(report.max_rel_error or 0.0, report.bit_exact)
        build_text = (
            "built as source" if report.machine == OTHER_CORE else "built, not executed on a GPU"
        )
        return f"{build_text}; {error}{'' if report.bit_exact else ' off'}"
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
