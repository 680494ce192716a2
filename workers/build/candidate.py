"""Builds one candidate from its task to the stored module.

A candidate is one way to compile a model: a compiler, its kernel library and options. Its outcome
is its report and, if it has succeeded, the digest of its module.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from tinymlaas import sandbox
from tinymlaas.contract.codes import Message
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import DoesNotFit, Failure, MachineFault, ReasonCode, Rejection
from tinymlaas.contract.job.jobs import CandidateJob, Outcome, SizeLimits
from tinymlaas.contract.module.chips import Chip
from tinymlaas.contract.module.compiler import Estimate
from tinymlaas.contract.results.defects import mark_defect
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.figures import footprint_fields, report_module
from tinymlaas.module.signing.keys import SignerUnavailable
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.storage.port import ObjectUnusable
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.delivery.signing import ensure_signed
from tinymlaas.workers.build.slow_layer_note import slow_layer_notes

if TYPE_CHECKING:  # the stages and their imports are loaded for a build only
    from tinymlaas.workers.build.build_stages import PackedModule


class CompilerVersionChanged(Failure):
    """The compiler's version has changed since the scheduler planned this build."""


def build(
    job: CandidateJob,
    tools: BuildTools,
    expected: tuple[str, str] | None = None,
    *,
    expected_module: str | None = None,
) -> Outcome:
    """Build `job` and store its outcome, or return the stored one.

    A candidate that cannot work has an outcome too (`rejected`), which is stored. A failure of ours
    is returned but not stored, so that it is tried again.

    With `expected_module`, a new outcome is stored only if its module has that digest.

    Raises:
        CompilerVersionChanged: the compiler's version and build are not the `expected`.
        ObjectUnusable: the model or the samples are missing from the store, or damaged.
        Failure: the signer or the store failed.
    """
    return plan_build(job, tools, expected, expected_module).load_or_compute(tools.store)


def plan_build(
    job: CandidateJob,
    tools: BuildTools,
    expected: tuple[str, str] | None,
    expected_module: str | None = None,
    limits: SizeLimits | None = None,
) -> CachedWork[Outcome]:
    """Return the work that `build` does: how to compute an outcome, and where it is cached.

    A build that exceeds the `limits` stops, and its outcome is stored under another key.
    """

    def compute() -> Outcome:
        outcome = _try_build(job, tools, expected, limits)
        if tools.sign_first and outcome.archive_digest is not None:
            ensure_signed(outcome, job, tools)
        return outcome

    def keep(outcome: Outcome) -> bool:
        """Return whether `outcome` may be stored."""
        report = outcome.report
        is_expected = expected_module is None or outcome.archive_digest == expected_module
        is_final = (
            report.status is not CandidateStatus.FAILED
            and report.cause is not ReasonCode.OVER_LIMIT
        )
        return is_expected and is_final

    whole_build = CachedWork(
        keys.action_outcome(job.compiler, job.action_digest),
        Outcome,
        compute,
        reads=[keys.blob(job.static_digest), keys.blob(job.source_digest)],
        reuse=reuse_outcome,
        keep=keep,
    )
    if limits is None:
        return whole_build
    return CachedWork(
        keys.action_outcome(job.compiler, limits.action_digest(job)),
        Outcome,
        lambda: whole_build.load_or_compute(tools.store),
        reads=[whole_build.key, *whole_build.reads],
        reuse=reuse_outcome,
        keep=lambda outcome: outcome.report.cause is ReasonCode.OVER_LIMIT,
    )


def reuse_outcome(stored: Outcome) -> Outcome | None:
    """Mark a stored outcome as cached; None if it was made without a sandbox, and we use one."""
    if stored.report.sandbox == sandbox.NONE and not sandbox.settings().unsafe:
        return None
    return stored.model_copy(update={"report": stored.report.model_copy(update={"cached": True})})


def _try_build(
    job: CandidateJob,
    tools: BuildTools,
    expected: tuple[str, str] | None,
    limits: SizeLimits | None,
) -> Outcome:
    """Build `job`, and turn the errors that concern only this candidate into its outcome."""
    try:
        return _run_build(job, tools, expected, limits)
    except (CompilerVersionChanged, ObjectUnusable, SignerUnavailable):
        raise
    except (Rejection, Failure) as error:
        built_in = tools.compilers.is_built_in(job.compiler)
        return Outcome(report=_error_report(error, job, built_in=built_in))
    except OSError as error:  # for example a full disk
        return Outcome(report=_error_report(MachineFault.from_os_error(error), job))


def _run_build(
    job: CandidateJob,
    tools: BuildTools,
    expected: tuple[str, str] | None,
    limits: SizeLimits | None,
) -> Outcome:
    """Run all build stages for a candidate, store its module, and return the outcome."""
    from tinymlaas.workers.build.build_stages import Stages
    from tinymlaas.workers.build.compiling.job_limits import OverLimit
    from tinymlaas.workers.build.compiling.shared_objects import share_kernel_objects
    from tinymlaas.workers.build.shared_steps import share_steps
    from tinymlaas.workers.build.verification.reference_outputs import fetch_model_files

    compiler = tools.compilers.get(job.compiler)
    if expected is not None:  # a user's folder of compilers may change while a worker runs
        description = compiler.describe()
        if (description.version, description.build) != expected:
            raise CompilerVersionChanged(
                f"{job.compiler} has changed since this worker started. Restart the worker"
            )
    files = fetch_model_files(job, tools.store, tools.given)
    stages = Stages(
        job, compiler, tools.store, tools.toolchain_cache, tools.progress, tools.pool, limits
    )
    try:
        calibration = load_samples(job.calibration, tools) if job.calibration else None
        with (
            share_steps(tools.store, tools.pool, job.static_digest, job.task.target),
            share_kernel_objects(tools.store, tools.pool, compiler),
            stages.prepare_reference(files),
        ):
            product = stages.run(files, _anomaly_threshold_samples(job, tools), calibration)
    except OverLimit as error:
        assert limits is not None  # noqa: S101 - for the type checker
        facts = {**error.sizes, **_estimate_fields(stages.estimate)}
        facts["action_digest"] = limits.action_digest(job)
        report = _error_report(error, job).model_copy(update=facts)
        return Outcome(report=report, variants=stages.variants)
    except DoesNotFit as error:
        return Outcome(report=_size_report(job, error, stages.estimate), variants=stages.variants)
    digest = sha256(product.archive)
    tools.store.put(keys.module_archive(digest), product.archive)
    report = _make_report(job, product, digest).model_copy(update=_estimate_fields(stages.estimate))
    may_emulate = compiler.describe().can.emulates(job.task.summary)
    if product.emulated or (may_emulate and product.emulated is None):
        report = report.model_copy(update={"emulated": True})
    return Outcome(report=report, archive_digest=digest, variants=stages.variants)


def _anomaly_threshold_samples(job: CandidateJob, tools: BuildTools) -> UserFile | None:
    """Return the samples that the threshold of the module's anomaly score is taken from."""
    if job.anomaly is None or job.anomaly.known is not None:
        return None
    return load_samples(job.anomaly.samples, tools)


def load_samples(digest: str, tools: BuildTools) -> UserFile:
    """Return a job's file of samples: from this machine if it is here, else from the store."""
    return tools.given.get(digest) or UserFile.of(tools.store.get(keys.blob(digest)), "calibration")


def _basic_report(
    job: CandidateJob, status: CandidateStatus, reasons: tuple[str, ...]
) -> CandidateReport:
    return CandidateReport(
        compiler=job.compiler,
        kernels=job.task.kernels,
        options=job.task.options,
        status=status,
        reasons=reasons,
        action_digest=job.action_digest,
        sandbox=sandbox.sandbox_kind(),
        chip=Chip(name=chip) if (chip := job.task.target.vendor_chip) else None,
    )


def _error_report(
    error: Rejection | Failure, job: CandidateJob, *, built_in: bool = False
) -> CandidateReport:
    status = CandidateStatus.REJECTED if isinstance(error, Rejection) else CandidateStatus.FAILED
    return _basic_report(job, status, mark_defect(error, built_in=built_in)).model_copy(
        update={"reason_code": error.reason_code}
    )


def _size_report(
    job: CandidateJob, error: DoesNotFit, estimate: Estimate | None
) -> CandidateReport:
    """Return the report of a module that is too large, with the sizes that are known."""
    from tinymlaas.module.toolchain.footprint import ModuleDoesNotFit
    from tinymlaas.workers.build.compiling.size_estimate import ArenaTooLarge
    from tinymlaas.workers.build.compiling.vendor_chip import ChipTooSmall, find_chip

    numbers = footprint_fields(error.footprint) if isinstance(error, ModuleDoesNotFit) else {}
    if isinstance(error, ArenaTooLarge):
        numbers = error.sizes
    if isinstance(error, ChipTooSmall):
        compiled = error.compiled
        numbers = {"chip": find_chip(job.task, compiled, None), "own_memory": compiled.own_memory}
    return _error_report(error, job).model_copy(update={**numbers, **_estimate_fields(estimate)})


def _estimate_fields(estimate: Estimate | None) -> dict[str, object]:
    if estimate is None:
        return {}
    return {
        "estimated_flash_bytes": estimate.flash_bytes,
        "estimated_ram_bytes": estimate.ram_bytes,
        "comparable_cycles": estimate.comparable_cycles,
    }


def _make_report(job: CandidateJob, product: PackedModule, digest: str) -> CandidateReport:
    """Return the report of a finished module, whose archive has this `digest`."""
    report = report_module(product.manifest, product.work, product.coverage, product.own_arithmetic)
    remarks = [Message(remark, "candidate-note") for remark in product.remarks]
    return report.model_copy(
        update={
            "compiler": job.compiler,
            "kernels": job.task.kernels,
            "options": job.task.options,
            "reasons": (*remarks, *product.header_notes, *slow_layer_notes(product.work)),
            "module_digest": digest,
            "built_digest": digest,
            "sandbox": sandbox.sandbox_kind(),
            "own_memory": product.own_memory,
            "anomaly_threshold": product.threshold,
            "sample_work": product.sample_work,
            "movable_weights": product.movable_weights,
        }
    )
