"""Turns what a module's archive says of its size, speed and errors into a candidate's report.

A candidate is one of the builds that a job compares. A `Level` says how a figure was obtained, such
as by linking or by simulation.
"""

from __future__ import annotations

from tinymlaas.contract.module.coverage import Coverage
from tinymlaas.contract.module.manifest import Footprint, Level, ModuleManifest
from tinymlaas.contract.module.own_arithmetic import OwnArithmetic
from tinymlaas.contract.module.stand_in import OTHER_CORE
from tinymlaas.contract.module.timing import ModuleWork
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus


def report_module(
    manifest: ModuleManifest,
    work: ModuleWork | None,
    coverage: Coverage | None,
    own_arithmetic: OwnArithmetic | None,
) -> CandidateReport:
    """Return a candidate's report with the sizes, instructions and errors of a built module.

    Figures that depend on the job or the board are left out.
    """
    verification = manifest.verification
    # A run on the host does not measure the module itself.
    on_host = verification is not None and verification.level is Level.HOST
    # A module counts as only built if it did not run, ran on a stand-in for its core, or is for a
    # chip whose own arithmetic differs from the reference's.
    unproven = (
        verification is None or on_host or verification.machine == OTHER_CORE or own_arithmetic
    )
    report = CandidateReport(
        compiler=manifest.compiler.name,
        kernels=manifest.compiler.kernels,
        options=manifest.compiler.options,
        status=CandidateStatus.BUILT if unproven else CandidateStatus.VERIFIED,
        action_digest=manifest.action_digest,
        chip=manifest.chip,
        own_arithmetic=own_arithmetic,
    )
    numbers = footprint_fields(manifest.footprint)
    if verification is not None:
        numbers |= {
            "instructions": verification.instructions,
            "work": work and work.total,
            "long_steps": work.long_steps if work else (),
            "max_abs_error": verification.numerics.max_abs_error,
            "max_rel_error": verification.numerics.max_rel_error,
            "bit_exact": verification.numerics.bit_exact,
            "machine": verification.machine,
            "level": verification.level,
            "coverage": coverage,
        }
    if on_host and not manifest.target.accelerator:  # the sizes would leave out the interpreter
        numbers |= {"flash_bytes": None, "ram_bytes": None, "sections": (), "regions": ()}
    return report.model_copy(update=numbers)


def footprint_fields(footprint: Footprint) -> dict[str, object]:
    """Return the fields of a `CandidateReport` that a linked module's sizes give."""
    has_run = footprint.stack_bytes is not None and footprint.level is Level.LINKED
    return {
        "flash_bytes": footprint.flash_bytes,
        "ram_bytes": footprint.ram_bytes,
        "stack_bytes": footprint.stack_bytes,
        "arena_bytes": footprint.arena_bytes,
        "sections": footprint.sections,
        "regions": footprint.regions,
        # Only a run measures the stack. For a run on the host see `report_module`.
        "level": Level.SIMULATED if has_run else footprint.level,
        "size_level": footprint.level,
    }
