"""Serves orders that name a compiler the way that earlier releases did.

Our own compiler, `native`, used to run under the names of three vendors. This is the only part of
the scheduler that knows compilers by their names; all else reads their descriptions.
"""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.compiler_names import (
    CMSIS_NN,
    FORMER_POOLS,
    NATIVE,
    TFLM,
    TFLM_REFERENCE,
    TFLM_SOURCE,
    compilers_of,
    expand_choice,
    is_former_compiler_name,
    renamed_compiler_note,
)
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import CompilerDescription


def is_outdated(compiler: CompilerDescription) -> bool:
    """Return whether a pool's workers are old ones that run `native` under a vendor's name."""
    # `FORMER_POOLS` gives, for each such name, the kernels by which the old workers are known.
    return FORMER_POOLS.get(compiler.name) in compiler.kernels


def served_under_former_names(compilers: Sequence[CompilerDescription]) -> tuple[str, ...]:
    """Return ``("native",)`` while old workers do that pool's work under a former name,
    or ``()``.
    """
    return (NATIVE,) if any(map(is_outdated, compilers)) else ()


def means_native(choice: str, compilers: Sequence[CompilerDescription]) -> bool:
    """Return whether the compiler name `choice` stands for `native` on this farm.

    It does if an earlier release used that name for `native`, none of the `compilers` still serves
    the name as that release did, and a `native` pool exists.
    """
    return _is_renamed(choice, compilers) and any(compiler.name == NATIVE for compiler in compilers)


def _is_renamed(choice: str, compilers: Sequence[CompilerDescription]) -> bool:
    """Return whether `choice` is a former compiler name that no pool serves in the old way."""
    name = choice.partition("/")[0]
    if name == TFLM:
        is_served_as_before = not any(
            compiler.name == TFLM and TFLM_SOURCE in compiler.kernels for compiler in compilers
        )
    else:
        is_served_as_before = any(
            compiler.name == name and is_outdated(compiler) for compiler in compilers
        )
    return is_former_compiler_name(choice) and not is_served_as_before


def resolve_compiler_choices(choice: str, compilers: Sequence[CompilerDescription]) -> list[str]:
    """Return each ``NAME`` or ``NAME/KERNELS`` of the `compilers` that `choice` means."""
    by_name = {compiler.name: compiler for compiler in compilers}
    choices = [choice]
    if means_native(choice, compilers) or not is_former_compiler_name(choice):
        choices = [
            expansion
            for expansion in expand_choice(choice)
            if expansion.partition("/")[0] in by_name
        ] or choices
    return [_with_current_kernels(name, by_name.get(TFLM)) for name in choices]


def _with_current_kernels(choice: str, tflm: CompilerDescription | None) -> str:
    """Map ``tflm/KERNELS`` to the equivalent kernels that the farm's TFLM pool offers.

    With a TFLM source tree, the reference module includes the source code. Without a tree, source
    code is all that the pool makes.
    """
    name, _, kernels = choice.partition("/")
    other = {TFLM_SOURCE: TFLM_REFERENCE, TFLM_REFERENCE: TFLM_SOURCE}.get(kernels)
    if name != TFLM or tflm is None or other is None or kernels in tflm.kernels:
        return choice
    return f"{name}/{other}"


def required_pools(choice: str, compilers: Sequence[CompilerDescription]) -> set[str]:
    """Return the pools that an order for `choice` cannot be planned without."""
    name = choice.partition("/")[0]
    if is_former_compiler_name(choice) and not _is_renamed(choice, compilers):
        return {name}
    return set(compilers_of(choice))


def without_slower(
    compilers: list[CompilerDescription], summary: ModelSummary, core: str, *, first: bool
) -> list[CompilerDescription]:
    """Drop vendors' compilers that could beat `native` to a job that names a former compiler.

    Such a name must still give the faster `native` module. A vendor's build might finish `first`,
    and one that emulates integers cannot win anyway. Compilers that emit source code stay, since
    they run only if `native` makes no module.
    """
    if not any(compiler.name == NATIVE and core in compiler.all_cores for compiler in compilers):
        return compilers
    return [
        compiler
        for compiler in compilers
        if compiler.name == NATIVE
        or compiler.can.source_kernels
        or not (first or compiler.can.emulates(summary))
    ]


def former_name_note(choice: str, compilers: Sequence[CompilerDescription]) -> str:
    """Return the note for a user who asked for a compiler by the name of an earlier release."""
    name = choice.partition("/")[0]
    lacks_tree = any(
        compiler.unavailable for compiler in compilers if compiler.name == name == CMSIS_NN
    )
    return renamed_compiler_note(choice, lacks_tree=lacks_tree)


def is_integer_only_choice(choice: str) -> bool:
    """Return whether `choice` is ``cmsis-nn``, a former name that never fell back to float."""
    return choice.partition("/")[0] == CMSIS_NN
