"""Verifies a compiled module's signature, replays its test vectors, and runs it on new data."""

from __future__ import annotations

import contextlib
import statistics
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import compress, islice
from os import PathLike
from pathlib import Path

from pydantic import ValidationError

from tinymlaas.client.delivery.module_files import check_directory, choose_output, write_file
from tinymlaas.client.inference.batches import BatchRunner, RunOutcome
from tinymlaas.client.inference.magnitudes import MagnitudeMeter
from tinymlaas.client.inference.profiles import board_of
from tinymlaas.client.orders.data_set_summary import load_index
from tinymlaas.client.orders.known_samples import check_module_data, warn_of_novelty
from tinymlaas.contract.codes import Code, with_default_code
from tinymlaas.contract.errors import StoreError, UsageError, VerificationError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import Detector, Hit
from tinymlaas.contract.models.evaluation import Evaluation, Meaning, MetricName
from tinymlaas.contract.module.coverage import COVERAGE_PATH, Coverage
from tinymlaas.contract.module.export_check import ExportCheck
from tinymlaas.contract.module.manifest import ModuleManifest, Verification
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.python_interface import python_interface
from tinymlaas.contract.requests.options import Options, Samples
from tinymlaas.contract.results.report import CandidateReport, FileRun, RunReport
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.wire import parse_stored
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
from tinymlaas.module.archive_layout import write_to_new_folder
from tinymlaas.module.boxes import find_decoder, require_decoder
from tinymlaas.module.figures import report_module
from tinymlaas.module.image_layers import read_cycle_counts
from tinymlaas.module.record import read_record
from tinymlaas.module.signing import key_folder, known_farms
from tinymlaas.module.signing.bundle import (
    MAX_BUNDLE_BYTES,
    bundle_name,
    check_bundle,
    extract_envelope,
    sigstore_bundle,
)
from tinymlaas.module.signing.dsse import MAX_ENVELOPE_BYTES, signed_by
from tinymlaas.module.signing.keys import PublicKey
from tinymlaas.module.signing.provenance import ExternalParameters, envelope_name
from tinymlaas.module.signing.trust import Trust, default_trust, key_trust, keyring_trust
from tinymlaas.module.signing.verify import verify_module
from tinymlaas.module.stored_zip import MAX_ARCHIVE_BYTES
from tinymlaas.module.verify.board.harness_export import Transport, write_harness_export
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
from tinymlaas.system.inputs import read_input
from tinymlaas.system.sandbox_choice import FLAG, is_disabled, takes_choice
from tinymlaas.system.settings import KEYRING_VARIABLE, Settings, from_environment

MAX_OUTPUTS_BYTES = 1 << 30
_ZIP = b"PK"  # what an archive begins with
_OWN_KEY_UNLISTED = (
    f"your own key has signed it, but only the keyring in {KEYRING_VARIABLE} is trusted while that "
    "variable is set, as by a farm's env file. Unset it for this command"
)


@dataclass(frozen=True)
class CheckedModule:
    """A module whose signatures and content have been verified.

    Attributes:
        archive: The module's files and manifest.
        signer: The SHA-256 of the first signer's key.
        asked: The build parameters from the provenance.
        builder: Who has built it.
        signed: Each accepted key, with its envelope.
        remarks: Notes for the user.
        image_digest: The digest of the loadable image that a farm has signed.
        image_layers: The offsets at which the layers begin in that image, encoded.
    """

    archive: Archive
    signer: str
    asked: ExternalParameters
    builder: str = ""
    signed: tuple[tuple[PublicKey, bytes], ...] = ()
    remarks: tuple[str, ...] = ()
    image_digest: str | None = None
    image_layers: str = ""

    @property
    def export(self) -> ExportCheck | None:
        """How the model was compared with its framework; None if the module does not record it."""
        return read_record(self.archive).export

    def report(self) -> CandidateReport:
        """Return the module's sizes, work and errors, as its build has reported them."""
        archive = self.archive
        record = read_record(self.archive)
        report = report_module(
            archive.manifest,
            read_cycle_counts(archive),
            _read_coverage(archive),
            record.own_arithmetic,
        )
        return report.model_copy(
            update={
                "module_digest": archive.digest,
                "anomaly_threshold": record.anomaly_threshold,
                "quantised": record.from_float or record.compressed_from is not None,
            }
        )


@dataclass(frozen=True)
class SignaturePolicy:
    """The user's requirements on a module's signatures; by default, their own keys or keyring.

    `key`, `keyring` and `bundle` are files. A Sigstore `bundle` is read instead of the envelopes
    beside the module. `root` is the fingerprint that the keyring's root key must have, and
    `builders` are the builders that `key` may sign for.
    """

    key: Path | None = None
    keyring: Path | None = None
    root: str | None = None
    builders: tuple[str, ...] = ()
    threshold: int | None = None
    require_sandbox: bool = False
    bundle: Path | None = None


def verify(
    path: Path, key: Path | None = None, demands: SignaturePolicy | None = None
) -> CheckedModule:
    """Verify the signatures of the module at `path`, under the policy `demands` or by `key`.

    Raises:
        UsageError: a file is not there, there is no own key to trust, or the demands disagree.
        VerificationError: the module is not what they demand; says what was changed.
    """
    demands = demands or SignaturePolicy(key=key)
    archive = read_input(path, "module", MAX_ARCHIVE_BYTES)
    bundle = None
    if demands.bundle is not None:
        bundle = read_input(demands.bundle, "bundle", MAX_BUNDLE_BYTES)
    envelope = _read_adjacent_envelopes(path) if bundle is None else extract_envelope(bundle)
    if envelope is None:
        if not archive.startswith(_ZIP):
            raise UsageError(
                f"{path} is not a module: 'tinymlaas compile MODEL --board NAME' makes one"
            )
        envelope_file = envelope_name(path.name)
        raise VerificationError(
            f"the module is not signed: {envelope_file} is missing beside it. Put that file there, "
            "or fetch the module again"
        )
    trust = _resolve_trusted_keys(demands, envelope)
    try:
        verified = verify_module(
            archive,
            envelope,
            trust.trusted,
            threshold=trust.threshold,
            require_sandbox=demands.require_sandbox,
        )
    except VerificationError as error:
        if demands.key or demands.keyring or not _is_own_but_unlisted(envelope, trust):
            raise
        raise VerificationError(*error.reasons, _OWN_KEY_UNLISTED) from None
    if bundle is not None:
        check_bundle(bundle, verified.envelopes[0], verified.key)
    provenance = verified.statement.predicate
    return CheckedModule(
        verified.archive,
        verified.key.fingerprint,
        provenance.build_definition.external_parameters,
        provenance.run_details.builder.id,
        tuple(zip(verified.keys, verified.envelopes, strict=True)),
        (
            *trust.remarks,
            *verified.remarks,
            *_weak_verification_notes(verified.archive),
            *list_training_shortfalls(verified.archive),
            *([Code.MODULE_HOLDS_DATA()] if read_record(verified.archive).holds_user_data else []),
        ),
        verified.statement.image_digest,
        verified.statement.image_layers,
    )


def list_training_shortfalls(archive: Archive) -> tuple[str, ...]:
    """Return the reasons for which `train` has rejected the module, if it has."""
    record = read_record(archive)
    if record.training is None:
        return ()
    from tinymlaas.scheduler.rules.training import list_recorded_shortfalls

    return list_recorded_shortfalls(record)


def _weak_verification_notes(archive: Archive) -> tuple[str, ...]:
    """Return a note if the module's build recorded that its verification was weak."""
    coverage = _read_coverage(archive)
    return (f"when it was built, {coverage.notes[0]}",) if coverage and coverage.weak else ()


def _read_coverage(archive: Archive) -> Coverage | None:
    try:
        return parse_stored(archive.members[COVERAGE_PATH], Coverage)
    except (KeyError, ValidationError):
        return None


def _read_adjacent_envelopes(path: Path) -> bytes | None:
    """Read the signature envelopes beside the module at `path`; return None if there are none."""
    envelope_path = path.with_name(envelope_name(path.name))
    if not envelope_path.exists():
        return None
    return read_input(envelope_path, "signature envelope", MAX_ENVELOPE_BYTES)


def _resolve_trusted_keys(demands: SignaturePolicy, envelopes: bytes) -> Trust:
    """Return the keys to trust. A policy may raise the signature threshold, but not lower it."""
    settings = from_environment()
    if demands.key is not None and demands.keyring is not None:
        raise UsageError("to verify a module's signature, give --key or --keyring, not both")
    if demands.builders and demands.key is None:
        raise UsageError("--builder needs --key: a keyring names the builders itself")
    if demands.root is not None and demands.keyring is None:
        raise UsageError("--root needs --keyring: it names the root key that the keyring must have")
    if demands.key is not None:
        trust = key_trust(demands.key, demands.builders)
    elif demands.keyring is not None:
        trust = keyring_trust(settings, demands.keyring, root=demands.root)
    else:
        trust = _default_trusted_keys(settings, envelopes)
    threshold = demands.threshold
    if threshold is None:
        return trust
    if threshold < trust.threshold:
        raise UsageError(
            f"--threshold {threshold}: the keyring asks for {trust.threshold} or more signatures. "
            "Give at least that number, or leave --threshold out"
        )
    return replace(trust, threshold=threshold)


def _default_trusted_keys(settings: Settings, envelopes: bytes) -> Trust:
    """Trust the user's own keys or, if they did not sign the module, those of a known farm."""
    farm = None if settings.keyring else known_farms.find_farm_trust(settings, envelopes)
    if farm is None:
        return default_trust(settings)
    with contextlib.suppress(UsageError):  # there are no own keys
        local_trust = default_trust(settings)
        if signed_by(
            envelopes, [entry.key for entry in local_trust.trusted]
        ):  # they may have revoked it
            return local_trust
    return farm


def _is_own_but_unlisted(envelopes: bytes, trust: Trust) -> bool:
    """Return whether the user's own key has signed, and the configured keyring does not have it."""
    settings = from_environment()
    with contextlib.suppress(StoreError, VerificationError):
        user_key = key_folder.public_key_of(settings.keys) if settings.keyring else None
        if user_key is not None and user_key not in [entry.key for entry in trust.trusted]:
            return bool(signed_by(envelopes, [user_key]))
    return False


def write_bundles(
    checked: CheckedModule, path: Path, output: Path | None, key_files: Iterable[Path | None] = ()
) -> list[Path]:
    """Write a Sigstore bundle for each key that signed the module at `path`; return their paths.

    One goes to `output` or beside the module; of several each has its key's fingerprint in its
    name, as a bundle holds one signature. `key_files` were used to verify it, and are not replaced.

    Raises:
        UsageError: `output` is given for several, or cannot be written.
    """
    if output is not None and len(checked.signed) != 1:
        raise UsageError(
            f"--output names one file, but {len(checked.signed)} keys have signed the module, and "
            "each gets its own bundle. Leave --output out, and the bundles are written beside "
            "the module"
        )
    inputs = (path, path.with_name(envelope_name(path.name)), *key_files)
    written = []
    for key, envelope in checked.signed:
        single = len(checked.signed) == 1
        default_path = path.with_name(bundle_name(path.name, None if single else key.fingerprint))
        target = choose_output(output, default_path, inputs)
        write_file(target, sigstore_bundle(envelope, key))
        written.append(target)
    return written


def installed_compiler(name: str) -> object:
    """Return the installed compiler plugin called `name`; see `archive_run.Runners`."""
    from tinymlaas.workers.compilers import registry

    return registry.load_single_compiler(name, from_environment().compilers)


def rerun(checked: CheckedModule) -> Verification:
    """Run a module's stored test inputs again, and compare with its stored (golden) outputs.

    Raises:
        VerificationError: the outputs are not within the tolerance, or the module was never run.
        ToolchainError: a toolchain or simulator is missing or failed.
    """
    configure_sandbox()
    return archive_run.replay_golden(
        checked.archive, from_environment().toolchain_cache, installed_compiler
    )


def replay_on_board(checked: CheckedModule, address: str, patience: float) -> Verification:
    """Run a module's stored test inputs on a board, and check the outputs.

    `address` is its serial port or TCP address. `patience` is the timeout in seconds.
    """
    return archive_run.replay_on_board(checked.archive, address, patience)


def replay_on_gpu(checked: CheckedModule, api: str) -> Verification:
    """Run a module's stored test inputs on a GPU, through ``cuda`` or ``webgpu``."""
    from tinymlaas.module.verify.replay import gpu_run

    return gpu_run.replay_on_gpu(checked.archive, api.lower())


def replay_over_ssh(checked: CheckedModule, destination: str, patience: float) -> Verification:
    """Run and time a module's stored test inputs on a Linux board, over SSH."""
    configure_sandbox()
    cache = from_environment().toolchain_cache
    return archive_run.replay_over_ssh(checked.archive, destination, patience, cache)


def verify_board_output_file(checked: CheckedModule, path: Path) -> Verification:
    """Compare the file that a board has written by semihosting with the golden outputs.

    Raises:
        UsageError: there is no such file.
        VerificationError: the file is not whole, or the outputs are not within the tolerance.
    """
    data = read_input(path, "outputs", MAX_OUTPUTS_BYTES)
    return archive_run.verify_output_file(checked.archive, data, path.name)


def export_harness(
    checked: CheckedModule,
    file: str | Path,
    port: str,
    folder: Path,
    board: str | None = None,
    system: str | None = None,
) -> list[str]:
    """Write what a firmware needs to run the module on a board; return the paths in `folder`.

    `file` is the module's archive, which names its board unless `board` does.
    With the name of a build `system`, the files are a complete program.

    Raises:
        UsageError: there is no such port, or not for this module, or `folder` holds something
            already or is none that can be written.
        Failure: the files cannot be written all the same.
    """
    if port not in tuple(Transport):
        raise UsageError(f"--port is {' or '.join(Transport)}, not {port!r}")
    _check_folder_is_empty(folder)
    device = board_of(checked.archive, file, board)
    name = Path(file).name
    if system is None:
        files = write_harness_export(checked.archive, Transport(port), name, device)
    elif port == Transport.UART:
        from tinymlaas.module.verify.board.harness_project import find_build_system, project_files

        files = project_files(checked.archive, find_build_system(system), name, device)
    else:
        raise UsageError(f"--as writes a program for a serial port: leave out --port {port}")
    write_to_new_folder(files, folder)
    return sorted(files)


def _check_folder_is_empty(folder: Path) -> None:
    check_directory(folder)
    try:
        empty = not folder.exists() or not any(folder.iterdir())
    except OSError as error:
        raise UsageError(
            f"cannot write into {folder}: {error.strerror or error}. Check the folder's "
            "permissions and free space, or choose another path"
        ) from None
    if not empty:
        raise UsageError(f"cannot write into {folder}: it is not empty; name a new or empty folder")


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
