"""Compares a finished module with the reference on the user's own samples.

This is no part of a build: a module is the same whatever samples came with its order, and holds
none of them. A module's front end computes features from a signal, for the network behind it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Failure, Rejection
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.module.coverage import SampleCheck
from tinymlaas.contract.module.timing import SampleWork
from tinymlaas.data.samples import load_module_samples, read_samples
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.golden_vectors import decode_golden
from tinymlaas.module.image_layers import read_cycle_counts
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.cycles.sample_work import measure_sample_work
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.reference.budget import MAX_USER_SAMPLES, runs_each_input_once
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.replay.archive_run import get_io_tensors, run_archive
from tinymlaas.storage import keys
from tinymlaas.storage.accuracies import sample_check_key
from tinymlaas.storage.box_pictures import box_picture_key
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.evaluation.box_picture import make_box_picture
from tinymlaas.workers.build.evaluation.sample_selection import count_user_samples, select_samples
from tinymlaas.workers.build.verification.arena_comparison import ArenaView
from tinymlaas.workers.build.verification.output_verification import (
    Verifier,
    find_rms_error,
    is_its_own_reference,
    promises_exactness,
)
from tinymlaas.workers.build.verification.reference_outputs import (
    fetch_model_files,
)
from tinymlaas.workers.build.verification.undefined_answers import lacks_clamps
from tinymlaas.workers.build.verification.weak_checks import flat_outputs, list_winning_classes

_READ_BYTES = 64 << 20  # the most that is read from one file
_MAX_SAMPLES_READ = 50_000
_HOLDS_FEATURES_REASON = (
    "{}, since that holds features and the module computes its own: give the recordings as --data "
    "to test it with its front end"
)


def plan_sample_check(
    module: str, job: CandidateJob, files: Sequence[UserFile], service: str, tools: BuildTools
) -> CachedWork[SampleCheck]:
    """Return the work of comparing a module with the reference on the user's samples.

    `module` is the digest of what `job` has built, and `service` the version of our software.
    For an object detector, the work also stores a picture for the report.

    The work raises:
        Failure: the module crashed or computes wrong numbers, or a tool failed.
        StoreError: the module or its model is missing from the store.
    """

    def compare() -> SampleCheck:
        archive = read_archive(tools.store.get(keys.module_archive(module)))

        def store_picture(samples: Sequence[Sample], outputs: Sequence[Sample]) -> None:
            if (picture := make_box_picture(archive, digests, samples, outputs)) is not None:
                picture_key = box_picture_key(module, digests, service, tools.pool)
                tools.store.put_if_absent(picture_key, picture.model_dump_json().encode())

        return compare_on_samples(archive, job, files, tools, on_verified=store_picture)

    digests = [file.digest for file in files]
    key = sample_check_key(module, digests, service, tools.pool)
    return CachedWork(key, SampleCheck, compare, reads=[keys.module_archive(module)])


def compare_on_samples(
    archive: Archive,
    job: CandidateJob,
    files: Sequence[UserFile],
    tools: BuildTools,
    *,
    shows_layers: bool = True,
    on_verified: Callable[[Sequence[Sample], Sequence[Sample]], None] | None = None,
) -> SampleCheck:
    """Compare a module on samples. Only if it `shows_layers` may the model be compiled again.

    If it passes, `on_verified` gets the samples that were run, and the module's outputs for them.
    """

    def say(stage: str) -> None:
        tools.progress.stage(archive.digest[:12], stage)

    model = fetch_model_files(job, tools.store)
    compiler = tools.compilers.get(job.compiler)
    say("running samples in the reference")
    samples, remarks = _gather_samples(files, archive, job, model)
    try:
        reference = tools.sample_answers.get_or_compute(model, samples) if samples else None
    except Rejection as error:
        reference = None
        remarks = [*remarks, f"the module was not compared on samples: {error}"]
    if reference is None:
        return SampleCheck(remarks=tuple(remarks))
    if left := len(samples) - reference.vectors.samples:
        remarks.append(
            f"{left:,} of {len(samples):,} samples were not compared: the reference refuses them, "
            "or its outputs are not finite"
        )
    say("running samples in the simulator")
    cache = tools.toolchain_cache
    # The intermediate tensors that stay in the module's arena, and can be compared too.
    view = ArenaView.from_members(archive.members)
    simulation = run_archive(
        archive,
        reference.samples,
        cache,
        sequence=model.summary.stateful,
        arena_samples=view.samples_to_show(reference.inner, job.task.target),
        thorough=True,
        skip_repeats=runs_each_input_once(job.task),
        runners=tools.compilers.get,
    )
    exact = promises_exactness(compiler.describe(), model.summary, job.task.kernels)
    record = read_record(archive)
    verifier = Verifier(
        job=job,
        files=model,
        compiler=compiler if shows_layers else None,
        exact=exact,
        cache=cache,
        machine=simulation.machine,
        say=say,
        without_clamps=lacks_clamps(record, model.summary),
        emulated=record.emulated,
    )
    golden = decode_golden(archive.members)
    try:
        comparison = verifier.verify_user_data(reference, simulation.outputs, golden)
        verifier.verify_arenas(reference, view, simulation.arenas)
    except Rejection as error:  # no fault of the samples, so only this candidate is lost
        raise Failure(*error.reasons) from error
    if on_verified is not None:
        on_verified(reference.samples, simulation.outputs)
    if is_its_own_reference(job, reference):
        remarks.append("on your samples the module was compared with TFLM, whose kernels it uses")

    def trace(traced_samples: Sequence[Sample]) -> SampleWork | None:
        return run_archive(archive, traced_samples, cache, trace_all=True).sample_work

    # Count the cycles on these samples too. Those of decision trees depend on the input.
    golden_work = read_cycle_counts(archive)
    tracer = trace if model.summary.trees else None
    pairs = zip(golden.outputs, reference.vectors.outputs, strict=True)
    return SampleCheck(
        samples=reference.vectors.samples,
        inconclusive=comparison.inconclusive,
        numerics=comparison.numerics,
        rms_error=find_rms_error(reference, simulation.outputs, comparison.numerics),
        # The outputs that hardly vary over the module's own test vectors and these samples.
        unvaried=flat_outputs(model.summary, [np.concatenate(pair) for pair in pairs], exact=exact),
        remarks=(*remarks, *filter(None, [reference.facts.remark, *comparison.remarks])),
        work=measure_sample_work(
            first=golden_work.total if golden_work else None,
            samples=reference.samples,
            costs=simulation.costs,
            tracer=tracer,
            is_user_data=True,
        ),
        won=list_winning_classes(
            model.summary, reference.vectors.outputs, read_record(archive).classes
        ),
    )


def _gather_samples(
    files: Sequence[UserFile], archive: Archive, job: CandidateJob, model: ModelFiles
) -> tuple[list[list[Array]], list[str]]:
    """Return the samples that are picked from `files`, and remarks on what is left out."""
    samples: list[list[Array]] = []
    remarks: list[str] = []
    for file in files:
        try:
            samples += _pick_samples(file, archive, job, model, remarks)
        except Rejection as error:
            # Only a remark: where such a file is an error, quantising or the accuracy reports it.
            reason = (
                _HOLDS_FEATURES_REASON.format(file.name)
                if _holds_features(file, archive)
                else error
            )
            remarks.append(f"the module was not compared on {reason}")
    return samples, remarks


def _holds_features(file: UserFile, archive: Archive) -> bool:
    """Return whether `file` has samples for the network behind the module's front end."""
    tensors = get_io_tensors(archive)
    if tensors.front_end is None:
        return False
    # Try to read one sample for the network's own inputs: the features, and any further ones.
    inputs = [tensors.front_end.feeds, *tensors.inputs[1:]]
    if (stream := archive.manifest.stream) is not None:
        inputs = [stream.inputs[position] for position in stream.input_positions]
    try:
        read_samples(file, replace(tensors, inputs=inputs, front_end=None, sensor=None), 1)
    except Rejection:
        return False
    return True


def _pick_samples(
    file: UserFile, archive: Archive, job: CandidateJob, model: ModelFiles, remarks: list[str]
) -> list[list[Array]]:
    """Pick as many of a file's samples as the simulator has time for, in their order.

    If they are unusually few, a note is appended to `remarks`.
    """
    summary = job.task.summary
    size = max(sum(spec.nbytes for spec in summary.inputs), 1)
    limit = max(min(_READ_BYTES // size, _MAX_SAMPLES_READ), 1)
    max_samples = count_user_samples(job.task)
    if summary.streams:  # each sample continues the one before, so take the first ones
        samples = load_module_samples(
            archive.manifest, file, get_io_tensors(archive), max_samples
        ).samples
        picked = samples[:max_samples]
        is_cut = len(samples) >= max_samples
    else:
        # Only the inputs are compared, so a regression's values must not be refused as classes.
        tensors = replace(get_io_tensors(archive), predicts_values=True)
        samples = read_samples(file, tensors, limit).samples
        picked = select_samples(model, samples, max_samples)
        is_cut = len(samples) > max_samples
    if is_cut and max_samples < MAX_USER_SAMPLES:
        remarks.append(Code.FEWER_SAMPLES_COMPARED(source=file.name, samples=len(picked)))
    return picked
