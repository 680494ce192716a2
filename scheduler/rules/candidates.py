"""Lists the ways to compile a model: compiler × kernel library × options.

A *variant* is a set of options that a compiler proposes besides its defaults. In a *race* the
variants are built too, and the best module wins.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from tinymlaas.contract.codes import with_default_code
from tinymlaas.contract.compiler_names import (
    INTERFACE_OPTIONS,
    NPU_FLASH,
    NPU_RAM,
    PACKED,
    RAM_LIMIT,
)
from tinymlaas.contract.errors import ReasonCode, Rejection, UsageError
from tinymlaas.contract.module.compiler import CompilerDescription, ConditionalVariant
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.scheduler.rules.board_options import fast_ram_options, npu_speed_options

OBJECTIVE_OPTION = "objective"


@dataclass(frozen=True)
class Candidate:
    """One way to compile a model: a compiler with one of its kernel libraries and a set of
    options.
    """

    compiler: CompilerDescription
    kernels: str
    options: dict[str, str] = field(default_factory=dict)

    def as_rejected(self, *reasons: str, code: ReasonCode | None = None) -> CandidateReport:
        """Return the report that this candidate was rejected for `reasons`."""
        return CandidateReport(
            compiler=self.compiler.name,
            kernels=self.kernels,
            options=self.options,
            status=CandidateStatus.REJECTED,
            reasons=with_default_code(reasons, code.value if code else Rejection.code),
            reason_code=code,
        )


def list_candidates(
    descriptions: Sequence[CompilerDescription],
    objective: Objective = Objective.LATENCY,
    options: Mapping[str, str] | None = None,
    *,
    race: bool = False,
    suits: Callable[[ConditionalVariant], bool] = lambda variant: False,
    packs: bool = False,
    saves_ram: bool = False,
) -> list[Candidate]:
    """Return all candidates of the given compilers, sorted by compiler.

    An option has its default value unless `options` sets it. The option ``objective`` follows the
    job's objective if the compiler offers that value. In a `race` the compiler's variants are
    candidates too, unless `options` rules them out; a conditional one only if it `suits`,
    those with packed weights if it `packs`, and the one for the least RAM if it `saves_ram`.

    Raises:
        UsageError: no compiler has one of the options, or a compiler does not offer the value.
    """
    user_options = dict(options or {})
    if (limit := user_options.pop(RAM_LIMIT, None)) is not None:  # as a candidate's report has it
        if not re.fullmatch("[0-9]{1,13}", limit):
            raise UsageError(
                f"option {RAM_LIMIT} is a number of bytes, in digits only. For a size such as "
                "64KiB, use --max-ram"
            )
        candidates = list_candidates(
            descriptions,
            objective,
            user_options,
            race=race,
            suits=suits,
            packs=packs,
            saves_ram=saves_ram,
        )
        # A candidate whose compiler takes no such limit stays as it is.
        return [(with_ram_limit([candidate], limit) or [candidate])[0] for candidate in candidates]
    fast_ram = fast_ram_options(user_options)
    user_options = {name: value for name, value in user_options.items() if name not in fast_ram}
    offered = (compiler.options for compiler in descriptions)
    unknown = sorted(set(user_options).difference((NPU_FLASH, NPU_RAM), *offered))
    if unknown:
        option_names = ", ".join(
            sorted({name for compiler in descriptions for name in compiler.options})
        )
        raise UsageError(
            f"no compiler has an option {unknown[0]}; there are: {option_names or 'none'}. "
            "Correct the option, or leave it out"
        )
    # These options change the module's interface, so a compiler that lacks one is left out.
    interface_options = {
        name for name, value in INTERFACE_OPTIONS.items() if user_options.get(name) == value
    }
    return [
        Candidate(
            description,
            kernels,
            variant | fast_ram | npu_speed_options(user_options, description.name),
        )
        for description in sorted(descriptions, key=lambda d: d.name)
        if interface_options <= description.options.keys()
        for kernels in description.kernels
        for variant in _variant_option_sets(
            _choose_options(description, objective, user_options),
            user_options,
            _list_variants(description, suits, packs, saves_ram) if race else (),
        )
    ]


def with_ram_limit(candidates: Iterable[Candidate], limit: str) -> list[Candidate]:
    """Return the candidates whose compiler takes a limit on RAM, each with that option."""
    able = (candidate for candidate in candidates if candidate.compiler.can.ram_limit)
    return [
        replace(candidate, options=candidate.options | {RAM_LIMIT: limit}) for candidate in able
    ]


def _choose_options(
    compiler: CompilerDescription, objective: Objective, user_options: Mapping[str, str]
) -> dict[str, str]:
    """Return a value for each of the compiler's options: the user's, or else the default."""
    # An option's first value is its default.
    options = {name: allowed[0] for name, allowed in sorted(compiler.options.items())}
    if objective in compiler.options.get(OBJECTIVE_OPTION, ()):
        options[OBJECTIVE_OPTION] = objective.value
    for name in options.keys() & user_options.keys():
        allowed = compiler.options[name]
        if user_options[name] not in allowed:
            raise UsageError(
                f"{compiler.name}: option {name} is {' or '.join(allowed)}, "
                f"not {user_options[name]!r}"
            )
        options[name] = user_options[name]
    return options


def _list_variants(
    compiler: CompilerDescription,
    suits: Callable[[ConditionalVariant], bool],
    packs: bool,
    saves_ram: bool,
) -> list[dict[str, str]]:
    """Return the options by which the compiler's variants differ; see `list_candidates`."""
    objectives = compiler.options.get(OBJECTIVE_OPTION, ())
    variants = list(compiler.variants or ({OBJECTIVE_OPTION: value} for value in objectives))
    variants += (
        variant.options for variant in compiler.conditional_variants or () if suits(variant)
    )
    if saves_ram and compiler.can.ram_limit and Objective.RAM in objectives:
        variants.append({OBJECTIVE_OPTION: Objective.RAM.value})
    if packs and compiler.can.packed_weights and PACKED.keys() <= compiler.options.keys():
        variants.append(PACKED)
        if Objective.FLASH in objectives:
            variants.append(PACKED | {OBJECTIVE_OPTION: Objective.FLASH.value})
    return variants


def _variant_option_sets(
    base_options: dict[str, str],
    user_options: Mapping[str, str],
    variants: Iterable[dict[str, str]],
) -> list[dict[str, str]]:
    """Return `base_options`, and its `variants` as far as the `user_options` allow."""
    option_sets = [base_options]
    for variant in variants:
        options = {
            **base_options,
            **variant,
            **{n: user_options[n] for n in base_options.keys() & user_options.keys()},
        }
        if options not in option_sets:
            option_sets.append(options)
    return option_sets
