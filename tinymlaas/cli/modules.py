"""The commands for a compiled module: run, verify, harness, bundle and rebuild."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import isfinite
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.arguments import (
    BuilderOption,
    JsonOption,
    KeyOption,
    KeyringOption,
    ModulePath,
    RequireSandboxOption,
    RootOption,
    ThresholdOption,
    model_path,
)
from tinymlaas.cli.options import job_options
from tinymlaas.cli.output import Output
from tinymlaas.cli.probe_options import (
    FirmwareOption,
    FlashOption,
    FlashRangeOption,
    GdbOption,
    LayerTimesOption,
    ProbeIdOption,
    ProbeOption,
    ProbeTargetOption,
    RamAddressOption,
    YesOption,
    confirm_board_use,
    probe_connection,
)
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quantities import parse, parse_positive_seconds
from tinymlaas.contract.requests.options import READING, Options, flag
from tinymlaas.sandbox.configuration import require_job_runner

if TYPE_CHECKING:
    from tinymlaas.client.fleet.probe_runs import ProbeRunner
    from tinymlaas.client.inference.modules import CheckedModule
    from tinymlaas.contract.module.manifest import Verification
    from tinymlaas.contract.module.measurement import Measurement
    from tinymlaas.contract.results.report import VerifyReport
    from tinymlaas.module.verify.probe.connection import ProbeSetup

# The headings under which `--help` groups the options.
_HITS = "Hits in a stream"
_BOXES = "Boxes of an object detector"
_NUMBERS = "Running the module again"
_BOARD = "On a board"


@job_options("meanings", *READING, "index", "leave_out_classes")
def run(
    module: ModulePath,
    data: Annotated[
        Path,
        typer.Argument(
            metavar="DATA",
            readable=False,
            help="Samples, with or without labels: .npz, .npy, CSV, sound, PNG, JPEG or a folder.",
        ),
    ],
    options: Options,
    original: Annotated[
        Path | None,
        typer.Option(
            metavar="MODEL", readable=False, help="Show this model's figures beside the module's."
        ),
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option("--max-samples", "--limit", min=1, help="Only the first N samples."),
    ] = None,
    quantised: Annotated[
        bool | None,
        typer.Option(
            "--quantised/--real",
            help="Whether integer samples are already quantised.",
        ),
    ] = None,
    sequence: Annotated[
        bool, typer.Option("--sequence", help="Do not reset a module's state between samples.")
    ] = False,
    threshold: Annotated[
        float | None,
        typer.Option(
            metavar="SCORE",
            rich_help_panel=_HITS,
            help="List the detections whose score reaches this.",
        ),
    ] = None,
    smooth: Annotated[
        int,
        typer.Option(
            min=1,
            max=1 << 16,
            metavar="HOPS",
            rich_help_panel=_HITS,
            help="Average the scores over this many hops.",
        ),
    ] = 1,
    pause: Annotated[
        int,
        typer.Option(
            min=0, metavar="HOPS", rich_help_panel=_HITS, help="Hops to wait after a detection."
        ),
    ] = 0,
    ignore: Annotated[
        list[str] | None,
        typer.Option(
            metavar="CLASS", rich_help_panel=_HITS, help="Never report this class; repeatable."
        ),
    ] = None,
    min_score: Annotated[
        float | None,
        typer.Option(
            metavar="0.25", rich_help_panel=_BOXES, help="List the boxes whose score reaches this."
        ),
    ] = None,
    max_iou: Annotated[
        float | None,
        typer.Option(
            metavar="0.45",
            rich_help_panel=_BOXES,
            help="Drop a box that overlaps a better one of its class by more.",
        ),
    ] = None,
    max_boxes: Annotated[
        int | None,
        typer.Option(metavar="100", rich_help_panel=_BOXES, help="Keep the best so many boxes."),
    ] = None,
    serial: Annotated[
        str | None,
        typer.Option(
            metavar="TTY[:BAUD]",
            rich_help_panel=_BOARD,
            help="Run the samples on the board at this port, or at tcp://…",
        ),
    ] = None,
    timeout: Annotated[
        str,
        typer.Option(
            metavar="10s", rich_help_panel=_BOARD, help="How long to wait for a board's answer."
        ),
    ] = "10s",
    board: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", rich_help_panel=_BOARD, help="With a probe: the board's profile."
        ),
    ] = None,
    gdb: GdbOption = None,
    probe: ProbeOption = False,
    probe_id: ProbeIdOption = None,
    probe_target: ProbeTargetOption = None,
    flash: FlashOption = False,
    flash_range: FlashRangeOption = None,
    ram_address: RamAddressOption = None,
    firmware: FirmwareOption = None,
    profile: LayerTimesOption = False,
    yes: YesOption = False,
    key: KeyOption = None,
    as_json: JsonOption = False,
) -> None:
    """Run a module on your samples, in its simulator or on a board.

    Show the first outputs and, with labels or --original, how well it does its job.
    """
    from tinymlaas.client.inference import modules, sample_runs
    from tinymlaas.client.reports.render import reports as render
    from tinymlaas.client.reports.render.evaluation_table import evaluation_table
    from tinymlaas.contract.front_ends.stream import Detector
    from tinymlaas.contract.python_interface import with_cli_flags
    from tinymlaas.module.verify.replay.archive_run import make_serial_runner

    output = Output(as_json)
    detector = None
    if threshold is not None and isfinite(threshold):
        detector = Detector(
            threshold=threshold, smooth=smooth, pause=pause, ignore=tuple(ignore or ())
        )
    elif threshold is not None or smooth > 1 or pause or ignore:
        raise UsageError("to find hits in a stream, give --threshold a score such as 0.8")
    timeout_seconds = parse(parse_positive_seconds, timeout, "--timeout")
    connection = probe_connection(
        gdb=gdb,
        probe=probe,
        probe_id=probe_id,
        probe_target=probe_target,
        flash=flash,
        ram_address=ram_address,
        timeout=timeout_seconds,
        flash_range=flash_range,
        firmware=firmware,
    )
    if connection is None and (profile or board is not None):
        raise UsageError(f"{'--profile' if profile else '--board'} needs --probe or --gdb")
    if connection is not None and serial is not None:
        raise UsageError("--serial cannot be combined with --probe or --gdb. Leave out one of them")
    sample_runs.prepare_to_run(on_board=bool(connection or serial), with_original=bool(original))
    probe_runner = None
    if connection is not None:
        probe_runner = _set_up_probe(
            modules.verify(module, key), module, connection, board, profile, yes
        )
    with output.progress() as progress:
        on_board = None if serial is None else make_serial_runner(serial, timeout_seconds, progress)
        report = with_cli_flags(sample_runs.run_samples)(
            module,
            data,
            limit,
            key,
            quantised,
            sequence=sequence,
            detector=detector,
            original=original,
            min_score=min_score,
            max_iou=max_iou,
            max_boxes=max_boxes,
            meanings=options.checked(flag).meanings,
            **{name: options.checked(flag)[name] for name in READING},
            index=options.index,
            leave_out_classes=options.leave_out_classes,
            progress=progress,
            on_board=probe_runner.make_sample_runner(progress) if probe_runner else on_board,
        )
    output.notices(report.remarks)
    if as_json:
        output.json(report)
    else:
        output.show(render.run_report_table(report, sample_runs.read_output_specs(module, key)))
        if report.evaluation is not None and report.evaluation.all_metrics:
            output.show(evaluation_table(report.evaluation))
        _show_measurement(report.measurement, report.cycles, output)


def _set_up_probe(
    checked: CheckedModule,
    module: Path,
    connection: ProbeSetup,
    board: str | None,
    profile: bool,
    yes: bool,
) -> ProbeRunner:
    """Prepare to run a module through a debug probe, then ask for consent to use the board."""
    from tinymlaas.client.fleet.probe_runs import ProbeRunner

    probe_runner = ProbeRunner(checked, module, connection, board, profile=profile)
    confirm_board_use(
        connection.safety_warning(checked.archive.manifest.target, probe_runner.device), yes
    )
    return probe_runner


def _show_measurement(board_run: Measurement | None, cycles: int | None, output: Output) -> None:
    from tinymlaas.client.reports.render import measurement

    if board_run is not None:
        output.show(*measurement.layer_cycles_table(board_run, cycles))
        output.notices(board_run.remarks)


def verify(
    module: ModulePath,
    key: KeyOption = None,
    rerun: Annotated[
        bool, typer.Option(rich_help_panel=_NUMBERS, help="Run the golden inputs again.")
    ] = False,
    serial: Annotated[
        str | None,
        typer.Option(
            metavar="TTY[:BAUD]",
            rich_help_panel=_NUMBERS,
            help="Run the golden inputs on the board at this port, or at tcp://…",
        ),
    ] = None,
    ssh: Annotated[
        str | None,
        typer.Option(
            metavar="HOST",
            rich_help_panel=_NUMBERS,
            help="Run and time the golden inputs on a Linux board.",
        ),
    ] = None,
    gpu: Annotated[
        str | None,
        typer.Option(
            metavar="API",
            rich_help_panel=_NUMBERS,
            help="Run the golden inputs on a GPU: cuda or webgpu.",
        ),
    ] = None,
    outputs: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            readable=False,
            rich_help_panel=_NUMBERS,
            help="The file that a board wrote by semihosting.",
        ),
    ] = None,
    layers: Annotated[
        bool,
        typer.Option(
            "--layers", rich_help_panel=_NUMBERS, help="Compare layer by layer with the reference."
        ),
    ] = False,
    model: Annotated[
        Path | None,
        typer.Option(
            readable=False,
            rich_help_panel=_NUMBERS,
            help="With --layers: the module's model, if your store lacks it.",
        ),
    ] = None,
    timeout: Annotated[
        str,
        typer.Option(
            metavar="10s", rich_help_panel=_NUMBERS, help="How long to wait for a board's answer."
        ),
    ] = "10s",
    keyring: KeyringOption = None,
    root: RootOption = None,
    builder: BuilderOption = None,
    threshold: ThresholdOption = None,
    require_sandbox: RequireSandboxOption = False,
    bundle: Annotated[
        Path | None,
        typer.Option(metavar="FILE", readable=False, help="A Sigstore bundle of the module."),
    ] = None,
    board: Annotated[
        str | None,
        typer.Option(
            metavar="NAME",
            rich_help_panel=_NUMBERS,
            help="The board whose modelled time to compare.",
        ),
    ] = None,
    gdb: GdbOption = None,
    probe: ProbeOption = False,
    probe_id: ProbeIdOption = None,
    probe_target: ProbeTargetOption = None,
    flash: FlashOption = False,
    flash_range: FlashRangeOption = None,
    ram_address: RamAddressOption = None,
    firmware: FirmwareOption = None,
    profile: LayerTimesOption = False,
    yes: YesOption = False,
    as_json: JsonOption = False,
) -> None:
    """Check a module's signature, content and numbers.

    The module's outputs are computed again only with --rerun, or on a board.
    """
    from tinymlaas.client.inference import modules, profiles
    from tinymlaas.client.reports.render import reports as render

    timeout_seconds = parse(parse_positive_seconds, timeout, "--timeout")
    connection = probe_connection(
        gdb=gdb,
        probe=probe,
        probe_id=probe_id,
        probe_target=probe_target,
        flash=flash,
        ram_address=ram_address,
        timeout=timeout_seconds,
        flash_range=flash_range,
        firmware=firmware,
    )
    other_options = {"--gpu": gpu, "--ssh": ssh, "--gdb" if gdb else "--probe": connection}
    _check_single_run_method(
        other_options, (rerun, layers, serial is not None, outputs is not None)
    )
    if board is not None and serial is None and connection is None:
        raise UsageError("--board needs --serial, --probe or --gdb")
    if profile and connection is None:
        raise UsageError("--profile needs --probe or --gdb")
    output = Output(as_json)
    policy = modules.SignaturePolicy(
        key, keyring, root, tuple(builder or ()), threshold, require_sandbox, bundle
    )
    checked = modules.verify(module, demands=policy)
    if layers:
        _compare_layers(checked, model, module.name, output)
        return
    device = None if serial is None else profiles.board_of(checked.archive, module, board)
    # Run the golden inputs, the test inputs that the module stores, in the way that was chosen.
    heading = "as its manifest says (--rerun repeats it):"
    verification: Verification | None
    if rerun:
        heading = "run again now:"
        verification = modules.rerun(checked)
    elif serial is not None:
        heading = "run on the board now:"
        verification = modules.replay_on_board(checked, serial, timeout_seconds)
    elif connection is not None:
        probe_runner = _set_up_probe(checked, module, connection, board, profile, yes)
        with output.progress() as progress:
            heading = "run on the board now:"
            verification = probe_runner.verify(progress)
    elif gpu is not None:
        verification = modules.replay_on_gpu(checked, gpu)
        heading = (
            "executed on the GPU now:"
            if verification.milliseconds
            else "run now, but not on a GPU:"
        )
    elif ssh is not None:
        heading = "run on the board now:"
        verification = modules.replay_over_ssh(checked, ssh, timeout_seconds)
    elif outputs is not None:
        heading = "from the board's outputs:"
        verification = modules.verify_board_output_file(checked, outputs)
    else:
        verification = checked.archive.manifest.verification
    milliseconds, clock_hz = (
        (verification.milliseconds, verification.clock_hz) if verification else (None, None)
    )
    timing_check = (
        profiles.check_timing(checked.archive, device, milliseconds, clock_hz)
        if device and milliseconds
        else None
    )
    if as_json:
        output.json(
            _report(checked, verification, rerun=rerun).model_copy(
                update={"model_check": timing_check}
            )
        )
        return
    _print_signature_check(checked, module.name, output)
    _show_verification(verification, heading, output)
    if serial is not None:
        output.line(
            render.compare_times(
                milliseconds, timing_check, board_known=bool(device), clock_hz=clock_hz
            )
        )


def _check_single_run_method(
    other_options: Mapping[str, object], main_options: Iterable[bool]
) -> None:
    """Raise `UsageError` if more than one way to run the module was chosen.

    `main_options` says whether each of the four options that the message always names was given.
    `other_options` has values by flag; the message names a flag only if its value is not None.
    """
    given_flags = [name for name, value in other_options.items() if value is not None]
    if len(given_flags) + sum(main_options) > 1:
        also = "".join(f"{name}, " for name in given_flags)
        raise UsageError(
            f"only one way to run the module can be chosen at a time: give one of {also}--rerun, "
            "--layers, --serial and --outputs"
        )


def _show_verification(verification: Verification | None, heading: str, output: Output) -> None:
    from tinymlaas.client.reports.render import layers as render_layers
    from tinymlaas.client.reports.render import reports as render

    if verification is None:
        output.line("the module was built but not run, so there are no results")
    else:
        output.line(heading)
        output.show(render.verification_table(verification))
        if verification.layers is not None:
            output.line(f"first differs at {render_layers.first_difference(verification.layers)}")
        _show_measurement(verification.measurement, verification.cycles, output)


def _compare_layers(checked: CheckedModule, model: Path | None, name: str, output: Output) -> None:
    """Compare the module `name` with the reference layer by layer, and print the result."""
    require_job_runner()
    from tinymlaas.client.audit.rebuild import layer_comparison
    from tinymlaas.client.reports.render import layers as render_layers

    with output.progress() as progress:
        comparison = layer_comparison.compare_layers(checked, model, progress)
    if output.as_json:
        report = _report(checked, checked.archive.manifest.verification, rerun=False)
        output.json(report.model_copy(update={"layers": comparison.rows}))
        return
    _print_signature_check(checked, name, output)
    output.show(render_layers.layer_table(comparison.rows, comparison.layers))


def _report(
    checked: CheckedModule, verification: Verification | None, *, rerun: bool
) -> VerifyReport:
    from tinymlaas.contract.results.report import VerifyReport

    return VerifyReport(
        signer=checked.signer,
        signers=tuple(key.fingerprint for key, _ in checked.signed),
        builder=checked.builder,
        remarks=checked.remarks,
        rerun=rerun,
        verification=verification,
        export=checked.export,
    )


def _print_signature_check(checked: CheckedModule, name: str, output: Output) -> None:
    output.notices(checked.remarks)
    signers = [key.fingerprint for key, _ in checked.signed]
    by = f"key {signers[0]}" if len(signers) == 1 else f"{len(signers)} keys"
    output.line(f"ok: {name} is signed by {by} and unchanged")
    # List the signers only if there are several; a single one is named in the line above.
    for signer in signers[1:] and signers:
        output.line(f"    {signer}")


def bundle(
    module: ModulePath,
    output: Annotated[
        Path | None,
        typer.Option("-o", "--output", metavar="FILE", help="Default: MODULE.sigstore.json."),
    ] = None,
    key: KeyOption = None,
    keyring: KeyringOption = None,
    root: RootOption = None,
    builder: BuilderOption = None,
    threshold: ThresholdOption = None,
    require_sandbox: RequireSandboxOption = False,
) -> None:
    """Write a module's signature as a Sigstore bundle, for cosign.

    The module is verified first.
    """
    from tinymlaas.client.inference import modules

    printer = Output()
    policy = modules.SignaturePolicy(
        key, keyring, root, tuple(builder or ()), threshold, require_sandbox
    )
    checked = modules.verify(module, demands=policy)
    printer.notices(checked.remarks)
    for path in modules.write_bundles(checked, module, output, (key, keyring)):
        printer.line(f"{path}")


def harness(
    module: ModulePath,
    folder: Annotated[
        Path, typer.Option("-o", "--output", metavar="DIR", help="A new folder for the files.")
    ],
    system: Annotated[
        str | None,
        typer.Option(
            "--as",
            metavar="SYSTEM",
            help="Write a complete program for arduino, platformio, zephyr or esp-idf.",
        ),
    ] = None,
    port: Annotated[
        str, typer.Option(metavar="uart|semihosting", help="How the board talks to this computer.")
    ] = "uart",
    board: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="The board, if the module's file name does not say."),
    ] = None,
    key: KeyOption = None,
) -> None:
    """Write a program that runs and times a module on a board.

    Without --as, it writes sources for a firmware of your own.
    """
    from tinymlaas.client.inference import modules

    output = Output()
    checked = modules.verify(module, key)
    for path in modules.export_harness(checked, module, port, folder, board, system):
        output.line(f"{folder / path}")
    output.line(f"see {folder / 'README.md'} for the next steps")


GivenCalibration = Annotated[
    Path | None, typer.Option(readable=False, help="The samples, to quantise or compress again.")
]
GivenData = Annotated[
    Path | None, typer.Option(readable=False, help="With --calibration: the job's --data.")
]
GivenStudent = Annotated[
    Path | None, typer.Option(readable=False, help="With --calibration: the job's --student.")
]
GivenPattern = Annotated[
    str | None,
    typer.Option(metavar="PATTERN", help="With a folder of samples: the job's --file-pattern."),
]
GivenIndex = Annotated[
    Path | None,
    typer.Option(metavar="FILE.csv", readable=False, help="With recordings: the job's --index."),
]


def rebuild(
    module: ModulePath,
    model: Annotated[
        Path | None,
        typer.Option(
            metavar="MODEL", parser=model_path, help="The model, if your store does not have it."
        ),
    ] = None,
    key: KeyOption = None,
    builder: BuilderOption = None,
    as_json: JsonOption = False,
    calibration: GivenCalibration = None,
    data: GivenData = None,
    student: GivenStudent = None,
    file_pattern: GivenPattern = None,
    index: GivenIndex = None,
) -> None:
    """Compile a module again from its provenance, and compare.

    It prints that the module is identical, or what differs.
    """
    from tinymlaas.client.audit.rebuild import module_rebuild
    from tinymlaas.client.audit.rebuild.model_origin import GivenFiles
    from tinymlaas.client.inference import modules

    output = Output(as_json)
    checked = modules.verify(
        module, demands=modules.SignaturePolicy(key, builders=tuple(builder or ()))
    )
    source_files = GivenFiles(model, calibration, data, student, file_pattern, index)
    with output.progress() as progress:
        report = module_rebuild.rebuild(checked.archive, checked.asked, source_files, progress)
    output.notices(module_rebuild.describe_skipped_steps(report))
    if as_json:
        output.json(report)
    elif report.identical:
        output.line(f"identical: {module.name} was rebuilt byte for byte")
    else:
        output.line(f"differs: rebuilding {module.name} gives different bytes")
        for difference in report.differences:
            output.line(f"  {difference.what}: was {difference.before}, is {difference.now}")
    if not report.identical:
        raise typer.Exit(1)
