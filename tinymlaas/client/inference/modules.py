"""Verifies a compiled module's signature, and replays its test vectors."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from pydantic import ValidationError

from tinymlaas.client.delivery.module_files import check_directory, choose_output, write_file
from tinymlaas.client.inference.profiles import board_of
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import StoreError, UsageError, VerificationError
from tinymlaas.contract.module.coverage import COVERAGE_PATH, Coverage
from tinymlaas.contract.module.export_check import ExportCheck
from tinymlaas.contract.module.manifest import Verification
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.contract.wire import parse_stored
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import write_to_new_folder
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
from tinymlaas.module.verify.replay import archive_run
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.system.inputs import read_input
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
