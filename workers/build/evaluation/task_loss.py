"""Measures what a module with its own arithmetic loses in its task, on the user's samples.

Such a module's compiler quantises or rounds in its own way, so its outputs cannot be verified
against the reference runtime's. It is judged by the metrics of its task instead, such as accuracy.

Other modules are run once for `sample_check`, and once more for their accuracy. Here one run
replaces both, because vendors' simulators are slow.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.job.pool_messages import JudgeTask
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.module.coverage import SampleCheck
from tinymlaas.data.evaluate.evaluation import stack_outputs
from tinymlaas.data.evaluate.truth import take_truth
from tinymlaas.data.samples import Samples, load_module_samples
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array, take_rows
from tinymlaas.models.quantising import real_values
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.golden_vectors import split_samples
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.reference.budget import MAX_USER_SAMPLES
from tinymlaas.module.verify.replay.archive_run import get_io_tensors, run_archive
from tinymlaas.module.verify.replay.evaluating import evaluate_outputs
from tinymlaas.prepare.compression import judging
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.compiling.calibration_samples import find_unseen, select_calibration
from tinymlaas.workers.build.verification.plausible_outputs import check_plausible
from tinymlaas.workers.build.verification.reference_outputs import (
    compute_model_outputs,
    fetch_model_files,
)
from tinymlaas.workers.build.verification.weak_checks import flat_outputs

MAX_SAMPLES_PER_RUN = 200  # so that a slow simulator keeps the sandbox's time limit


def plan_task_loss(
    work: JudgeTask, job: CandidateJob, files: Sequence[UserFile], service: str, tools: BuildTools
) -> CachedWork[SampleCheck]:
    """Return the work of measuring a module's loss against the model that `job` has compiled.

    The first of `files` has the samples to judge by, and the last the calibration samples.

    The work raises:
        UsageError: the samples do not match the module.
        Failure: the module crashed or computes wrong numbers, or a tool failed.
    """
    # The cache key. `service` is the version of our build steps, and "all" says that the samples
    # are not thinned out.
    facts = {"task loss": work.module, "files": [file.digest for file in files], "service": service}
    settings = work.model_dump(mode="json", include={"sequence", "criteria"})
    key = keys.accuracy(tools.pool, digest_of(facts | settings | {"all": _uses_test_samples(work)}))
    reads = [keys.module_archive(work.module)]
    return CachedWork(
        key, SampleCheck, lambda: _measure_task_loss(work, job, files, tools), reads=reads
    )


def list_seen_samples(
    job: CandidateJob, calibration: UserFile, tools: BuildTools
) -> list[list[Array]]:
    """Return the samples that the compiler of `job` was given, which must not judge its module."""
    if job.calibration is None:
        return []
    max_count = tools.compilers.get(job.compiler).describe().can.calibration_samples
    return select_calibration(
        calibration, job, tools.store.get(keys.blob(job.static_digest)), max_count
    )


def _uses_test_samples(work: JudgeTask) -> bool:
    """Return whether the task asks for an accuracy too, so that no subset of samples will do."""
    return work.comparing is not None and not work.comparing.only


def _measure_task_loss(
    work: JudgeTask, job: CandidateJob, files: Sequence[UserFile], tools: BuildTools
) -> SampleCheck:
    """Run the model and the module on the user's samples, and compare their task's metrics."""
    archive = read_archive(tools.store.get(keys.module_archive(work.module)))
    manifest = archive.manifest
    tensors = get_io_tensors(archive)
    keeps_state = work.sequence or manifest.is_streaming
    loaded = load_module_samples(manifest, files[0], tensors)
    remarks = list[str]()
    # Where samples are plain inputs of the network, leave out those used for calibration.
    if manifest.front_end is None and not manifest.is_streaming:
        rows = find_unseen(loaded.samples, list_seen_samples(job, files[-1], tools), tensors.inputs)
        if _uses_test_samples(work) and (seen_count := len(loaded.samples) - len(rows)):
            remarks.append(
                f"{seen_count:,} of {len(loaded.samples):,} samples were left out of the "
                f"accuracy and the loss, since {job.compiler} has calibrated with them"
            )
        if not _uses_test_samples(work) and len(rows) > MAX_USER_SAMPLES:
            # Take an evenly spaced subset.
            rows = rows[np.arange(MAX_USER_SAMPLES) * len(rows) // MAX_USER_SAMPLES]
        loaded = _select_samples(loaded, rows)
    if not loaded.samples:
        return SampleCheck(remarks=tuple(remarks))
    model = fetch_model_files(job, tools.store)
    model_outputs = compute_model_outputs(
        model, loaded.samples, sequence=keeps_state, resets=loaded.starts
    )
    module_outputs = _run_module(archive, loaded, tools, linked=keeps_state)
    expected = split_samples(model_outputs, len(module_outputs))
    criteria = work.criteria or Criteria()
    numerics = check_plausible(
        tensors.outputs, expected, module_outputs, job.compiler, "the reference"
    )
    record = read_record(archive)
    evaluation = evaluate_outputs(
        manifest,
        tensors,
        loaded,
        module_outputs,
        original=list(map(real_values, stack_outputs(expected), tensors.outputs)),
        meanings=criteria.meanings,
        limits=criteria.limits,
        threshold=record.anomaly_threshold,
        box_layout=record.box_layout,
        graph_facts=record.graph_facts,
        box_words=record.box_words,
    )
    loss = judging.summarise_loss(evaluation)
    return SampleCheck(
        samples=len(module_outputs),
        numerics=numerics,
        # The outputs that vary so little that a constant would pass.
        unvaried=flat_outputs(model.summary, model_outputs, exact=False),
        remarks=(*remarks, *judging.sample_size_warnings(loss, None)),
        loss=loss,
    )


def _select_samples(loaded: Samples, rows: Array) -> Samples:
    return replace(
        loaded,
        samples=[loaded.samples[row] for row in rows],
        labels=None if loaded.labels is None else loaded.labels[rows],
        truth=take_truth(loaded.truth, rows),
        groups=take_rows(loaded.groups, rows),
        starts=loaded.starts if len(rows) == len(loaded.samples) else (),
    )


def _run_module(
    archive: Archive, loaded: Samples, tools: BuildTools, *, linked: bool
) -> list[Sequence[Array]]:
    """Return the module's outputs. Samples that are `linked` by state take one run together."""
    samples = loaded.samples
    outputs = list[Sequence[Array]]()
    at_once = len(samples) if linked else MAX_SAMPLES_PER_RUN
    for first in range(0, len(samples), at_once):
        stage = f"measuring the loss: {first:,} of {len(samples):,}"
        tools.progress.stage(archive.digest[:12], stage)
        outputs += run_archive(
            archive,
            samples[first : first + at_once],
            tools.toolchain_cache,
            sequence=linked,
            runners=tools.compilers.get,
            resets=loaded.starts if linked else (),
        ).outputs
    return outputs
