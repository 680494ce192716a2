"""Chooses the compilers that compete for an order, and reports those that are missing.

`RACES` are the choices ``auto`` and ``all``, which let several compilers compete. `COMPILER_OF`
names the compiler for each accelerator. A compiler's `can.lacking` lists the job's flags that it
does not support.
"""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.accelerators import COMPILER_OF
from tinymlaas.contract.compiler_names import (
    KERNELS_WITH_TREE,
    RACES,
    USE_NATIVE,
    VENDORS,
    split_choice,
)
from tinymlaas.contract.device import Core, DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus


def chosen_compilers(
    choice: str, compilers: Sequence[CompilerDescription]
) -> list[CompilerDescription]:
    """Return the compilers for `choice`: one of `RACES`, ``NAME`` or ``NAME/KERNELS``.

    Raises:
        UsageError: the compiler or its kernels are unknown or missing. The reason has the way on.
    """
    name, kernels = split_choice(choice)
    ordered = sorted(compilers, key=lambda compiler: compiler.name)
    matches = [compiler for compiler in ordered if choice in RACES or compiler.name == name]
    if not matches and name in COMPILER_OF.values():
        raise UsageError(f"compiler {name} is {_install_hint(name)}")
    if not matches and name in VENDORS:
        raise UsageError(f"no worker runs compiler {name}: start the pool {name}, {USE_NATIVE}")
    if not matches:
        valid_names = ", ".join(compiler.name for compiler in ordered) or "none"
        raise UsageError(
            f"no compiler is called '{name}'; there are: {valid_names}. Give one of these"
        )
    compiler = matches[0]
    if kernels not in compiler.all_kernels:
        kernels = KERNELS_WITH_TREE.get(choice, kernels)
    if name in VENDORS:
        _require_vendors_code(choice, compiler, kernels)
    if kernels is None:
        return matches
    if kernels not in compiler.all_kernels:
        if lack := compiler.unavailable.get(kernels):
            raise UsageError(f"{choice}: {lack}")
        valid_names = ", ".join(compiler.all_kernels)
        raise UsageError(
            f"{name} has no kernels called '{kernels}'; there are: {valid_names}. Give one of these"
        )
    return [compiler.model_copy(update={"kernels": (kernels,)})]


def _require_vendors_code(choice: str, compiler: CompilerDescription, kernels: str | None) -> None:
    """Raise UsageError if a vendor's compiler lacks these `kernels`, or all that give a library.

    Source code that cannot be verified here is only for a user who names its kernels.
    """
    source_kernels = compiler.can.source_kernels
    linked_kernels = [name for name in compiler.kernels if name not in source_kernels]
    kernel_names = [kernels] if kernels else linked_kernels or list(compiler.unavailable)
    if kernel_names and all(name in compiler.unavailable for name in kernel_names):
        other_choices = (
            f"{compiler.name}/{name}"
            for name in compiler.all_kernels
            if name not in compiler.unavailable
        )
        advice = " or ".join((USE_NATIVE, *other_choices))
        raise UsageError(f"{choice}: {compiler.unavailable[kernel_names[0]]}, {advice}")


def suits_accelerator(compiler: CompilerDescription, accelerator: str) -> bool:
    """Return whether the compiler needs no accelerator, or is made for the board's."""
    return not compiler.accelerators or accelerator in compiler.accelerators


def keep_capable_compilers(
    order: CompileOrder, compilers: list[CompilerDescription], summary: ModelSummary
) -> list[CompilerDescription]:
    """Return the compilers that support the job's ``--features``, ``--stream`` and ``--state``.

    Compilers for vendors' chips are always kept, since their rejection explains why the chip is not
    used. If no compiler qualifies, all are kept, and each reports what it lacks.

    Raises:
        UsageError: an option is meant for a compiler that lacks that support.
    """
    capable_compilers = [compiler for compiler in compilers if not compiler.can.lacking(summary)]
    if not capable_compilers:
        return compilers
    supported_options = {name for compiler in capable_compilers for name in compiler.options}
    for other in compilers:
        if foreign_options := sorted(
            (order.options.keys() & other.options.keys()) - supported_options
        ):
            raise UsageError(
                f"the option {foreign_options[0]} is for {other.name}, which does not take "
                f"{' or '.join(other.can.lacking(summary))}: leave out one or the other"
            )
    return [
        compiler
        for compiler in compilers
        if compiler.accelerators or compiler.custom_cores or not compiler.can.lacking(summary)
    ]


def keep_compilers_for_board(
    compilers: list[CompilerDescription], summary: ModelSummary, device: DeviceProfile
) -> list[CompilerDescription]:
    """Return the compilers whose candidates compete for the given board.

    Raises:
        UsageError: no compiler supports the board's custom core.
    """
    contenders = [
        compiler for compiler in compilers if suits_accelerator(compiler, device.accelerator)
    ]
    if device.accelerator and device.core is Core.HOST:
        # The host only drives the chip, as it does a GPU, unless the chip cannot serve the order.
        chip_compilers = [compiler for compiler in contenders if compiler.accelerators]
        if not chip_compilers or not all(
            compiler.can.lacking(summary) for compiler in chip_compilers
        ):
            contenders = chip_compilers
    if custom := device.capability_class().custom_core:
        contenders = [compiler for compiler in contenders if custom in compiler.custom_cores]
        if not contenders:
            if name := COMPILER_OF.get(device.accelerator):
                raise UsageError(f"compiler {name} is {_install_hint(name)}")
            raise UsageError(_no_vendor_compiler_message("core", custom))
    return contenders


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
