"""Lists the ways to compile a model: compiler × kernel library × options."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from tinymlaas.contract.codes import with_default_code
from tinymlaas.contract.compiler_names import INTERFACE_OPTIONS, PACKED, RAM_LIMIT
from tinymlaas.contract.errors import ReasonCode, Rejection, UsageError
from tinymlaas.contract.module.compiler import CompilerDescription, ConditionalVariant
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, Objective
from tinymlaas.scheduler.rules.board_options import fast_ram_options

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
    wanted = dict(options or {})
    if (limit := wanted.pop(RAM_LIMIT, None)) is not None:  # as a candidate's report has it
        if not re.fullmatch("[0-9]{1,13}", limit):
            raise UsageError(f"option {RAM_LIMIT} is a number of bytes: use --max-ram")
        listed = list_candidates(
            descriptions,
            objective,
            wanted,
            race=race,
            suits=suits,
            packs=packs,
            saves_ram=saves_ram,
        )
        # A candidate whose compiler takes no such limit stays as it is.
        return [(with_ram_limit([each], limit) or [each])[0] for each in listed]
    fast_ram = fast_ram_options(wanted)
    wanted = {name: value for name, value in wanted.items() if name not in fast_ram}
    unknown = sorted(set(wanted).difference(*(each.options for each in descriptions)))
    if unknown:
        known = ", ".join(sorted({name for each in descriptions for name in each.options}))
        raise UsageError(f"no compiler has an option {unknown[0]}; there are: {known or 'none'}")
    interface_options = {
        name for name, value in INTERFACE_OPTIONS.items() if wanted.get(name) == value
    }
    return [
        Candidate(description, kernels, variant | fast_ram)
        for description in sorted(descriptions, key=lambda d: d.name)
        if interface_options <= description.options.keys()
        for kernels in description.kernels
        for variant in _variant_option_sets(
            _choose_options(description, objective, wanted),
            wanted,
            _list_variants(description, suits, packs, saves_ram) if race else (),
        )
    ]


def with_ram_limit(candidates: Iterable[Candidate], limit: str) -> list[Candidate]:
    """Return the candidates whose compiler takes a limit on RAM, each with that option."""
    able = (each for each in candidates if each.compiler.can.ram_limit)
    return [replace(each, options=each.options | {RAM_LIMIT: limit}) for each in able]


def _choose_options(
    compiler: CompilerDescription, objective: Objective, wanted: Mapping[str, str]
) -> dict[str, str]:
    # An option's first value is its default.
    chosen = {name: allowed[0] for name, allowed in sorted(compiler.options.items())}
    if objective in compiler.options.get(OBJECTIVE_OPTION, ()):
        chosen[OBJECTIVE_OPTION] = objective.value
    for name in chosen.keys() & wanted.keys():
        allowed = compiler.options[name]
        if wanted[name] not in allowed:
            raise UsageError(
                f"{compiler.name}: option {name} is {' or '.join(allowed)}, not {wanted[name]!r}"
            )
        chosen[name] = wanted[name]
    return chosen


def _list_variants(
    compiler: CompilerDescription,
    suits: Callable[[ConditionalVariant], bool],
    packs: bool,
    saves_ram: bool,
) -> list[dict[str, str]]:
    """Return the options by which the compiler's variants differ; see `list_candidates`."""
    objectives = compiler.options.get(OBJECTIVE_OPTION, ())
    found = list(compiler.variants or ({OBJECTIVE_OPTION: value} for value in objectives))
    found += (each.options for each in compiler.conditional_variants or () if suits(each))
    if saves_ram and compiler.can.ram_limit and Objective.RAM in objectives:
        found.append({OBJECTIVE_OPTION: Objective.RAM.value})
    if packs and compiler.can.packed_weights and PACKED.keys() <= compiler.options.keys():
        found.append(PACKED)
        if Objective.FLASH in objectives:
            found.append(PACKED | {OBJECTIVE_OPTION: Objective.FLASH.value})
    return found


def _variant_option_sets(
    chosen: dict[str, str], wanted: Mapping[str, str], variants: Iterable[dict[str, str]]
) -> list[dict[str, str]]:
    """Return the option sets to build: `chosen`, and its `variants` as far as `wanted` allows."""
    found = [chosen]
    for variant in variants:
        options = {**chosen, **variant, **{n: wanted[n] for n in chosen.keys() & wanted.keys()}}
        if options not in found:
            found.append(options)
    return found
