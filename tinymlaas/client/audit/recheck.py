"""Verifies stored modules again, with the current rules and reference interpreters."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from enum import StrEnum
from pathlib import Path

import numpy as np

from tinymlaas import sandbox
from tinymlaas.client.audit.affected import Module
from tinymlaas.client.inference.modules import installed_compiler
from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import WITH_OUR_ONNX_READER
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Rejection, TinymlaasError
from tinymlaas.contract.job.jobs import CandidateJob, Inspection
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.module.manifest import Level, ModuleManifest
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.wire import parse_stored
from tinymlaas.models.class_names import INDEX_SUFFIX
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.makers import list_build_components
from tinymlaas.module.record import read_record
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.provenance import decode_statement
from tinymlaas.module.source_digest import service_digest
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.reference.singularities import Singularity
from tinymlaas.module.verify.replay.archive_run import run_archive
from tinymlaas.module.verify.run_job import RunFailed, RunTimedOut
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectNotFound, ObjectStore
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached
from tinymlaas.workers.build.inspection.sum_overflows import name_overflowing_layers
from tinymlaas.workers.build.verification.arena_comparison import ArenaView
from tinymlaas.workers.build.verification.detector_boxes import describe_detector, list_real_outputs
from tinymlaas.workers.build.verification.output_verification import Verifier, is_its_own_reference
from tinymlaas.workers.build.verification.reference_outputs import (
    Reference,
    fetch_model_files,
    load_or_make_reference,
    make_reference,
    reference_for_user_samples,
)
from tinymlaas.workers.build.verification.verification_results import OutputMismatch

_OVERLAP = "its outputs share bytes with its inputs: read all outputs before you write an input"
_OVERFLOW = "some inputs of a layer overflow its 32-bit sums ({layers}): compile the model again"
_UNBOUNDED = "its model's 32-bit sums can overflow ({layers}); only our compiler rules that out"
_WRONG_BOXES = (
    "its _boxes function gives wrong classes or scores. It assumes that {in_header}. But {fact}. "
    "Compile the model again"
)
_UNPROVEN_BOXES = "its _boxes function rests on the guess that {in_header}; in a new build, {note}"
# These compilers get an ONNX model only after our reader has converted it to TFLite.
_COMPILERS_GIVEN_CONVERTED_ONNX = ("ethos-u", "fpga", "iree", "tflm", "xmos")


class Finding(StrEnum):
    """The result of verifying a stored module again. `unchecked` means it could not be compared."""

    RIGHT = "right"
    WRONG = "wrong"
    UNCHECKED = "unchecked"


class RecheckedModule(Model):
    """A stored module that was verified again, with the `reasons` for its finding.

    For a module that is right, the reasons are only remarks. `holds_data` says that its record
    has some of the data that it was trained on, whatever the finding.
    """

    module: Module
    finding: Finding
    reasons: tuple[str, ...] = ()
    holds_data: bool = omittable(False)


class Report(Model):
    """The output of `tinymlaas recheck --json`. Nothing is known about the `unreadable` modules."""

    store: str
    modules: tuple[RecheckedModule, ...]
    unreadable: tuple[str, ...]


def recheck(
    store: ObjectStore, modules: tuple[Module, ...], cache: Path, progress: Progress
) -> Iterator[RecheckedModule]:
    """Verify each of the stored `modules` as a new build would be, without writing to the store."""
    scratch = MemoryStore()
    model_digest = ""
    for number, module in enumerate(
        sorted(modules, key=lambda stored_module: stored_module.model_digest)
    ):
        if module.model_digest != model_digest:  # the modules of one model share its references
            scratch = MemoryStore()
            model_digest = module.model_digest
        progress.stage("modules", f"running {number + 1:,} of {len(modules):,}")
        holds_data = False
        try:
            archive = read_archive(store.get(keys.Key(module.key)))
            holds_data = read_record(archive).holds_user_data
            finding, reasons = _recheck_archive(archive, store, scratch, cache)
        except RunTimedOut as error:
            finding = Finding.UNCHECKED
            reasons = error.reasons
        except (OutputMismatch, RunFailed) as error:
            finding = Finding.WRONG
            reasons = error.reasons
        except TinymlaasError as error:
            finding = Finding.UNCHECKED
            reasons = error.reasons
        if holds_data:
            reasons = (*reasons, Code.MODULE_HOLDS_DATA())
        yield RecheckedModule(
            module=module, finding=finding, reasons=reasons, holds_data=holds_data
        )
    progress.end("modules", "checked")


def _recheck_archive(
    archive: Archive, store: ObjectStore, scratch: ObjectStore, cache: Path
) -> tuple[Finding, tuple[str, ...]]:
    """Run one module on reference inputs; return the finding, with its reasons or remarks.

    References are cached in `scratch`. Outputs that differ raise `OutputMismatch`.
    """
    manifest = archive.manifest
    data = _read_source_model(manifest, store)
    if data is None:
        return Finding.UNCHECKED, ("the store no longer has its model",)
    job = _make_job(archive, data, store, scratch)
    files = fetch_model_files(job, scratch)
    if not _has_tensors_of_model(manifest, job.task.summary):
        return Finding.WRONG, ("its input or output shapes differ from the model's",)
    overflow_notes = _check_sums(archive, files)
    box_notes = _check_boxes(archive, job, files, scratch)
    if _is_source_only(manifest):
        return _check_source_module(archive, job, files, cache)
    if read_record(archive).own_arithmetic is not None:
        return Finding.UNCHECKED, ("its chip has its own arithmetic: only your samples judge it",)
    reference = load_or_make_reference(job, keys.LOCAL_POOL, scratch, lambda: make_reference(files))
    # Keep the golden samples, and as many further inputs as the budget for this model allows.
    extra_count = budget.extra_count(job.task.summary, manifest.target)
    reference = reference.head(budget.GOLDEN_SAMPLES + extra_count)
    coverage_notes = _run_and_compare(archive, job, files, reference, cache)
    if is_its_own_reference(job, reference) and reference.facts.second is None:
        return Finding.UNCHECKED, ("only its own interpreter runs its model",)
    overlap_notes = [_OVERLAP] if _io_overlaps(manifest) else []
    return Finding.RIGHT, (*coverage_notes, *overlap_notes, *overflow_notes, *box_notes)


def _is_source_only(manifest: ModuleManifest) -> bool:
    """Return whether the module needs the user's own library, and so cannot be run here."""
    recorded = manifest.verification
    has_run = recorded is not None and recorded.level is not Level.HOST
    return manifest.compiler.calls_users_cmsis_nn or (
        manifest.compiler.name == "tflm" and not has_run
    )


def _run_and_compare(
    archive: Archive, job: CandidateJob, files: ModelFiles, reference: Reference, cache: Path
) -> tuple[str, ...]:
    """Run a module on the inputs of `reference`, and return notes on what was compared.

    Raises:
        OutputMismatch: its outputs or intermediate tensors differ from the reference's.
    """
    view = ArenaView.from_members(archive.members)
    module_run = run_archive(
        archive,
        reference.samples,
        cache,
        thorough=True,
        runners=installed_compiler,
        arena_samples=view.samples_to_show(reference.inner, archive.manifest.target),
    )
    recorded = archive.manifest.verification
    verifier = Verifier(
        job=job,
        files=files,
        compiler=None,
        # A module that was verified without a tolerance must be exact again.
        exact=recorded is not None and recorded.numerics.tolerance == 0,
        cache=cache,
        machine=module_run.machine,
        say=_ignore_progress,
        excused=_choose_excused(archive, files),
    )
    outputs = _fill_missing_outputs(module_run.outputs, reference)
    coverage = verifier.reverify(
        reference, outputs, recorded.numerics.tolerance if recorded else 0.0
    )
    verifier.verify_arenas(reference, view, module_run.arenas)
    return coverage.notes


def _ignore_progress(_stage: str) -> None:
    pass


def _has_tensors_of_model(manifest: ModuleManifest, summary: ModelSummary) -> bool:
    """Return whether a module's inputs and outputs have the model's shapes and types.

    Earlier versions gave an SVM with probabilities no output for its class, so that output may be
    missing. It is an index into the class names, and its name ends in `INDEX_SUFFIX`.
    """
    module_specs = [tensor.spec for tensor in (*manifest.inputs, *manifest.outputs)]
    missing_outputs = summary.outputs[len(manifest.outputs) :]
    module_specs += [spec for spec in missing_outputs if spec.name.endswith(INDEX_SUFFIX)]
    return [(spec.shape, spec.dtype) for spec in module_specs] == [
        (spec.shape, spec.dtype) for spec in (*summary.inputs, *summary.outputs)
    ]


def _fill_missing_outputs(outputs: Sequence[Sample], reference: Reference) -> list[Sample]:
    """Add the reference's values for the outputs that `_has_tensors_of_model` lets be missing."""
    expected = split_samples(reference.vectors.outputs, reference.vectors.samples)
    return [
        [*module_outputs, *reference_outputs[len(module_outputs) :]]
        for module_outputs, reference_outputs in zip(outputs, expected, strict=True)
    ]


def _check_boxes(
    archive: Archive, job: CandidateJob, files: ModelFiles, scratch: ObjectStore
) -> tuple[str, ...]:
    """Return notes on the layout in which a detector's header reads its boxes.

    Raises:
        OutputMismatch: the model has its scores or classes elsewhere.
    """
    record = read_record(archive)
    if record.box_layout is None:
        return ()
    facts = describe_detector(
        files, record.classes, record.box_meanings, record.box_words, record.box_heads
    )
    reference = load_or_make_reference(job, keys.LOCAL_POOL, scratch, lambda: make_reference(files))
    outputs = list_real_outputs(facts, reference.golden)
    in_header = record.box_layout.describe([output.name for output in files.summary.outputs])
    if contradiction := facts.find_contradiction(record.box_layout, outputs):
        raise OutputMismatch(_WRONG_BOXES.format(in_header=in_header, fact=contradiction))
    layout, note, warning = facts.decide(outputs)
    if layout is None and note is not None:
        return (_UNPROVEN_BOXES.format(in_header=in_header, note=note),)
    return (warning,) if warning else ()


def _choose_excused(archive: Archive, files: ModelFiles) -> Singularity:
    """Return the mildest numerical trouble, such as overflow, that excuses a differing output.

    Earlier releases did not stop TFLite's floats at the largest one, and stored the resulting NaN
    as a golden output. An overflowing sum does not excuse such a module.
    """
    summary = files.summary
    if summary.format is ModelFormat.ONNX or summary.stateful or not archive.manifest.verification:
        return Singularity.OVERFLOW
    is_finite = all(np.isfinite(output).all() for output in decode_golden(archive.members).outputs)
    return Singularity.OVERFLOW if is_finite else Singularity.UNDEFINED


def _check_sums(archive: Archive, files: ModelFiles) -> tuple[str, ...]:
    """Return notes on a module's sums that can overflow, which test inputs seldom show.

    Raises:
        OutputMismatch: an earlier version of our ONNX reader let them overflow.
    """
    summary = files.summary
    is_onnx = summary.format is ModelFormat.ONNX
    (maker, *_), _ = list_build_components(archive)
    # One release recorded `bounded_sums` also for compilers with a reader of their own.
    read_by_us = maker.name in (*WITH_OUR_ONNX_READER, *_COMPILERS_GIVEN_CONVERTED_ONNX)
    in_float = is_onnx and archive.manifest.compiler.options.get("integer-onnx") == "off"
    if not summary.quantised or in_float or (read_by_us and read_record(archive).bounded_sums):
        return ()
    layers = sandbox.call(
        name_overflowing_layers,
        files.static,
        summary.format,
        step=sandbox.WorkKind.COMPILE,
        what="bounding the sums",
    )
    if not layers:
        return ()
    if not is_onnx:
        return (Code.SUMS_OVERFLOW(layers=layers),)
    if read_by_us:
        raise OutputMismatch(_OVERFLOW.format(layers=layers))
    return (_UNBOUNDED.format(layers=layers),)


def _read_source_model(manifest: ModuleManifest, store: ObjectStore) -> bytes | None:
    """Return the model that a module was compiled from, or None if the store does not have it.

    Earlier versions kept only the model with fixed shapes in a local store.
    """
    # Of several signatures with the same tensors, none is known to be the module's.
    plain = (
        inspection
        for inspection in _matching_inspections(manifest, store)
        if inspection.signature is None
    )
    for digest in (manifest.model_digest, *(inspection.static_digest for inspection in plain)):
        with contextlib.suppress(ObjectNotFound):
            return store.get(keys.blob(digest))
    return None


def _matching_inspections(manifest: ModuleManifest, store: ObjectStore) -> list[Inspection]:
    """Return the stored inspections of a module's model that have its inputs and outputs."""
    io_specs = (_network_inputs(manifest), tuple(output.spec for output in manifest.outputs))
    inspections = []
    for info in store.list(f"models/{keys.checked_digest(manifest.model_digest)}/"):
        with contextlib.suppress(ObjectNotFound, ValueError):
            inspections.append(parse_stored(store.get(info.key), Inspection))
    return [
        inspection
        for inspection in inspections
        if (inspection.summary.inputs, inspection.summary.outputs) == io_specs
    ]


def _check_source_module(
    archive: Archive, job: CandidateJob, files: ModelFiles, cache: Path
) -> tuple[Finding, tuple[str, ...]]:
    """Check a source module by comparing its recorded outputs with the reference."""
    golden = decode_golden(archive.members)
    if files.summary.stateful:
        return Finding.UNCHECKED, ("it is source code that keeps state, and cannot be run here",)
    reference = reference_for_user_samples(files, split_samples(golden.inputs, golden.samples))
    if reference.vectors.samples != golden.samples:
        return Finding.UNCHECKED, ("it is source code, and the reference refuses its inputs",)
    recorded = split_samples(golden.proven or golden.outputs, golden.samples)
    verifier = Verifier(
        job=job,
        files=files,
        compiler=None,
        exact=False,
        cache=cache,
        machine="host",
        say=_ignore_progress,
    )
    verifier.reverify(reference, recorded)
    return Finding.UNCHECKED, ("it is source code: only its recorded outputs were checked",)


def _make_job(
    archive: Archive, data: bytes, store: ObjectStore, scratch: ObjectStore
) -> CandidateJob:
    """Return a build job for the module's model, with the module's input shapes."""
    manifest = archive.manifest
    stream = manifest.stream
    inputs = stream.inputs if stream else _network_inputs(manifest)
    shapes = {spec.name: spec.shape for spec in inputs if spec.size}
    source = ModelSource(sha256(data), "its model", lambda: data)
    signature = _find_tflite_signature(archive, store)
    inspection = inspect_cached(
        source,
        shapes,
        service_digest(),
        scratch,
        Silent(),
        signature=signature,
        stream=stream.asked if stream else None,
    )
    task = CompileTask(
        name=manifest.name,
        model=f"model.{inspection.summary.format}",
        format=inspection.summary.format,
        summary=inspection.summary.behind(manifest.front_end)
        if manifest.front_end
        else inspection.summary,
        target=manifest.target,
        kernels=manifest.compiler.kernels.partition(" ")[0],
    )
    return CandidateJob(
        action_digest=manifest.action_digest,
        task=task,
        compiler=manifest.compiler.name,
        source_digest=inspection.source_digest,
        static_digest=inspection.static_digest,
        signature=signature,
    )


def _network_inputs(manifest: ModuleManifest) -> tuple[TensorSpec, ...]:
    """Return the model's own inputs. A front end takes raw data, and `feeds` the first of them."""
    inputs = tuple(tensor.spec for tensor in manifest.inputs)
    return (manifest.front_end.feeds, *inputs[1:]) if manifest.front_end else inputs


def _find_tflite_signature(archive: Archive, store: ObjectStore) -> str | None:
    """Return which signature (entry point) of a TFLite model the module was compiled from.

    The provenance need not be trusted for this: with a wrong signature the module fails the check.
    A farm signs only the best candidate of a job. For the others, the signature is read from the
    stored inspection of the model that they were built from.

    Raises:
        Rejection: that leaves several signatures.
    """
    for info in store.list(keys.envelopes_prefix(archive.digest)):
        statement = decode_statement(dsse.parse(store.get(info.key).rstrip()).payload)
        return statement.predicate.build_definition.external_parameters.signature
    inspections = _matching_inspections(archive.manifest, store)
    if (
        len({inspection.signature for inspection in inspections}) > 1
        and len({x.static_digest for x in inspections}) > 1
    ):
        raise Rejection(
            "it has no provenance to say which of several TFLite signatures it was built from. "
            "Compile the model again with --signature"
        )
    return inspections[0].signature if inspections else None


def _io_overlaps(manifest: ModuleManifest) -> bool:
    return any(
        tensor.offset < other.offset + other.spec.nbytes
        and other.offset < tensor.offset + tensor.spec.nbytes
        for tensor in manifest.inputs
        for other in manifest.outputs
    )
