"""Chooses the compilers that compete for an order, and reports those that are missing."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.accelerators import COMPILER_OF
from tinymlaas.contract.compiler_names import RACES
from tinymlaas.contract.device import Core, DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.scheduler.rules.former_names import resolve_compiler_choices


def chosen_compilers(
    choice: str, described: Sequence[CompilerDescription]
) -> list[CompilerDescription]:
    """Return the compilers that an order asks for: all, or the named ones, perhaps with the named
    kernels.

    Raises:
        UsageError: there is no such compiler. The reason lists the known ones.
    """
    asked = resolve_compiler_choices(choice, described)
    return [compiler for each in asked for compiler in _find_named(each, described)]


def _find_named(choice: str, described: Sequence[CompilerDescription]) -> list[CompilerDescription]:
    name, slash, kernels = choice.partition("/")
    ordered = sorted(described, key=lambda each: each.name)
    chosen = [each for each in ordered if choice in RACES or each.name == name]
    if not chosen and name in COMPILER_OF.values():
        raise UsageError(f"compiler {name} is {_install_hint(name)}")
    if not chosen:
        known = ", ".join(each.name for each in ordered) or "none"
        raise UsageError(f"no compiler is called '{name}'; there are: {known}")
    if not slash:
        return chosen
    if kernels not in chosen[0].all_kernels:
        if lack := chosen[0].unavailable.get(kernels):
            raise UsageError(f"{choice}: {lack}")
        known = ", ".join(chosen[0].all_kernels)
        raise UsageError(f"{name} has no kernels called '{kernels}'; there are: {known}")
    return [chosen[0].model_copy(update={"kernels": (kernels,)})]


def suits_accelerator(compiler: CompilerDescription, accelerator: str) -> bool:
    """Return whether the compiler needs no accelerator, or is made for the board's."""
    return not compiler.accelerators or accelerator in compiler.accelerators


def keep_capable_compilers(
    order: CompileOrder, described: list[CompilerDescription], summary: ModelSummary
) -> list[CompilerDescription]:
    """Return the compilers that support the job's ``--features``, ``--stream`` and ``--state``.

    Compilers for vendors' chips are always kept, since their rejection explains why the chip is not
    used. If no compiler qualifies, all are kept, and each reports what it lacks.

    Raises:
        UsageError: an option is meant for a compiler that is not able.
    """
    able = [each for each in described if not each.can.lacking(summary)]
    if not able:
        return described
    known = {name for each in able for name in each.options}
    for other in described:
        if theirs := sorted((order.options.keys() & other.options.keys()) - known):
            raise UsageError(
                f"the option {theirs[0]} is for {other.name}, which does not take "
                f"{' or '.join(other.can.lacking(summary))}: leave out one or the other"
            )
    return [
        each
        for each in described
        if each.accelerators or each.custom_cores or not each.can.lacking(summary)
    ]


def keep_compilers_for_board(
    described: list[CompilerDescription], summary: ModelSummary, device: DeviceProfile
) -> list[CompilerDescription]:
    """Return the compilers whose candidates compete for the given board.

    Raises:
        UsageError: no compiler supports the board's custom core.
    """
    chosen = [each for each in described if suits_accelerator(each, device.accelerator)]
    if device.accelerator and device.core is Core.HOST:
        # The host only drives the chip, as it does a GPU, unless the chip cannot serve the order.
        own = [each for each in chosen if each.accelerators]
        if not own or not all(each.can.lacking(summary) for each in own):
            chosen = own
    if custom := device.capability_class().custom_core:
        chosen = [each for each in chosen if custom in each.custom_cores]
        if not chosen:
            if name := COMPILER_OF.get(device.accelerator):
                raise UsageError(f"compiler {name} is {_install_hint(name)}")
            raise UsageError(_no_vendor_compiler_message("core", custom))
    return chosen


def missing_compiler_report(accelerator: str) -> CandidateReport:
    """Return the report that no compiler for the board's accelerator is installed."""
    name = COMPILER_OF.get(accelerator)
    if name is None:
        name = "accelerator"
        reason = _no_vendor_compiler_message("accelerator", accelerator)
    else:
        reason = _install_hint(name)
    return CandidateReport(
        compiler=name, kernels="", status=CandidateStatus.REJECTED, reasons=(reason,)
    )


def _no_vendor_compiler_message(kind: str, chip: str) -> str:
    return (
        f"no compiler here knows the {kind} '{chip}': name the folder of its vendor's compiler in "
        "TINYMLAAS_COMPILERS, or on a farm start that pool"
    )


def _install_hint(name: str) -> str:
    return f"not installed: it needs the extra '{name}', and on a farm the pool {name}"


def unknown_pool_report(pool: str) -> CandidateReport:
    """Return the report for a compiler whose pool has never had a worker."""
    reason = f"pool {pool} has never had a worker: start one, then send the job again"
    return CandidateReport(
        compiler=pool, kernels="", status=CandidateStatus.FAILED, reasons=(reason,)
    )
