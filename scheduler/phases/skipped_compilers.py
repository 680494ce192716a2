"""Decides which compilers a job does not try, and writes the note that lists them.

A compiler *races* if its candidates are built and compete. One in *reserve* is built only if the
others give no module. An *outpaced* one is in reserve because `native`, our own compiler, is
several times faster on this core. *Spare kernels* stand in for a compiler's usual ones if those
refuse a model.
"""

from __future__ import annotations

from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import ALL, AUTO, RACES
from tinymlaas.contract.device import Fpu
from tinymlaas.contract.module.compiler import CompilerDescription, CompileTask
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.results.report import candidate_name
from tinymlaas.scheduler.dispatch.pools import KnownPools
from tinymlaas.scheduler.rules.plan import CandidateRow, Plan
from tinymlaas.scheduler.work_items import WorkItem, candidate_of
from tinymlaas.targets.cores import record_of

_NOT_INSTALLED = "not installed: see 'tinymlaas doctor'"
_ONLY_SOURCE = "it makes source code that cannot be measured here"
_OUTPACED = "its floats are several times slower than native's on this core"
_MIN_MACS_TO_OUTPACE = 100  # for a model with fewer multiply-accumulates, TVM always competes


def drop_skipped_compilers(plan: Plan, pools: KnownPools) -> None:
    """Take from the table the kernels that are not installed, and compilers that cannot win.

    The rules read only the order, the model's summary and the descriptions, so the same request
    always has the same candidates.
    """
    if plan.order.compiler not in RACES:
        return
    compilers = {description.name: description for description in pools.all_compilers()}
    _hold_back_source_only(plan, compilers)
    table = plan.table
    plan.table = []
    for row in table:
        not_installed = _not_installed_reason(row, compilers)
        name_and_reason = not_installed or _cannot_win_reason(row, compilers, plan)
        if name_and_reason is not None and row.item is not None:
            plan.left_out.reserve += (row,)
        if name_and_reason is None:
            plan.table.append(row)
        else:
            (plan.left_out.not_installed if not_installed else plan.left_out.cannot_win).setdefault(
                *name_and_reason
            )
    if not plan.table and not plan.left_out.reserve:  # only they can say why there is no module
        plan.table = table
        plan.left_out.cannot_win = {}
        plan.left_out.not_installed = {}
    if plan.order.compiler == AUTO and plan.order.options:
        _hold_back_lacking_options(plan, compilers)
    _hold_back_outpaced(plan)
    if pools.not_installed:
        plan.left_out.not_installed[", ".join(pools.not_installed)] = _NOT_INSTALLED


def is_outpaced(task: CompileTask) -> bool:
    """Return whether TVM's floats take several times the cycles of our own on this core.

    Without an FPU, TVM calls the C library for each operation, and `native` has integer kernels.
    With Thumb-2's fast library or any FPU, even Helium, TVM can win on layers with few channels.
    """
    target = task.target
    if target.core.hosted or target.core.small:
        return False
    has_slow_library = target.fpu is Fpu.NONE and record_of(target.core).thumb != 2
    return has_slow_library and task.summary.macs >= _MIN_MACS_TO_OUTPACE


def _hold_back_outpaced(plan: Plan) -> None:
    """In a race for time, keep the compiler of our spare kernels in reserve where it is slow."""
    order = plan.order
    if order.compiler != AUTO or [*order.race.of(order.objective)] != [Objective.LATENCY]:
        return
    jobs = [(row, candidate_of(row.item)) for row in plan.table if row.item]
    own_compiler = plan.left_out.own_compiler
    if (
        plan.has_loss_limit
        or own_compiler is None
        or all(job.compiler != own_compiler.name for _, job in jobs)
    ):
        return
    for row, job in jobs:
        if job.compiler in own_compiler.can.spare_kernels and is_outpaced(job.task):
            plan.table.remove(row)
            plan.left_out.reserve += (row,)
            plan.left_out.outpaced += (row,)
            plan.left_out.cannot_win[job.compiler] = _OUTPACED


def _hold_back_lacking_options(plan: Plan, compilers: dict[str, CompilerDescription]) -> None:
    """Keep a compiler in reserve if another takes more of the user's options.

    Its module would ignore them, and could still win. An option at its default asks for nothing.
    An accelerator's compiler stays out of this: an option must not move a model to other hardware.
    """
    racing = {candidate_of(row.item).compiler for row in plan.table if row.item}
    offered = {name: compilers[name].options for name in racing if not compilers[name].accelerators}
    changed = {
        option
        for options in offered.values()
        for option, (default, *_) in options.items()
        if plan.order.options.get(option, default) != default
    }
    supported_options = {name: changed & options.keys() for name, options in offered.items()}
    reserve_names = {
        name
        for name, option_names in supported_options.items()
        # A proper subset: another compiler takes all of these options, and more.
        if any(option_names < other for other in supported_options.values())
    }
    for name in reserve_names:
        plan.left_out.cannot_win[name] = (
            f"it has no option {min(changed - supported_options[name])}"
        )
    table = plan.table
    plan.table = []
    for row in table:
        is_held = row.item is not None and candidate_of(row.item).compiler in reserve_names
        if is_held:
            plan.left_out.reserve += (row,)
        else:
            plan.table.append(row)


def _hold_back_source_only(plan: Plan, compilers: dict[str, CompilerDescription]) -> None:
    """Keep candidates that emit only source code in reserve, since they cannot be measured."""
    # `native` is recognised by its spare kernels, since rules do not know compilers by name.
    plan.left_out.own_compiler = next((c for c in compilers.values() if c.can.spare_kernels), None)
    table = plan.table
    plan.table = []
    for row in table:
        if row.item is None or not _emits_only_source(row.item):
            plan.table.append(row)
            continue
        plan.left_out.reserve += (row,)
        compiler = compilers[candidate_of(row.item).compiler]
        absent = plan.left_out.not_installed if compiler.unavailable else plan.left_out.cannot_win
        absent[compiler.name] = next(iter(compiler.unavailable.values()), _ONLY_SOURCE)


def _emits_only_source(item: WorkItem) -> bool:
    return candidate_of(item).task.kernels in item.abilities.source_kernels


def _not_installed_reason(
    row: CandidateRow, compilers: dict[str, CompilerDescription]
) -> tuple[str, str] | None:
    """Return the name of a row's kernels and the reason if they are not installed, or None."""
    report = row.report
    compiler = compilers.get(report.compiler) if report else None
    if report is None or compiler is None:
        return None
    reason = compiler.unavailable.get(report.kernels)
    return None if reason is None else (_compiler_display_name(compiler, report.kernels), reason)


def _cannot_win_reason(
    row: CandidateRow, compilers: dict[str, CompilerDescription], plan: Plan
) -> tuple[str, str] | None:
    """Return a compiler's name and the reason if it cannot win this job, or else None.

    This also applies to its rejections, which would only obscure those of the competing compilers.
    """
    order = plan.order
    made_by = candidate_of(row.item) if row.item else row.report
    compiler = compilers.get(made_by.compiler) if made_by else None
    if compiler is None or row.summary is None or order.compiler != AUTO:
        return None
    objectives = [*order.race.of(order.objective)]
    reason = compiler.cannot_win(row.summary, objectives)
    return None if reason is None else (compiler.name, reason)


def _compiler_display_name(compiler: CompilerDescription, kernels: str) -> str:
    return candidate_name(compiler.name, kernels if len(compiler.kernels) > 1 else "", {})


def skipped_compilers_note(plan: Plan, *, lacks_compiler: bool) -> tuple[str, ...]:
    """Return the line that names the compilers and variants that did not race, if there are any.

    Those that are not installed are named only if the job `lacks_compiler` for its model.
    """
    left_out = plan.left_out.cannot_win | (plan.left_out.not_installed if lacks_compiler else {})
    raced = {report.compiler for report in plan.reports() if report.action_digest}
    absent = [
        f"{name} ({reason})" for name, reason in sorted(left_out.items()) if name not in raced
    ]
    absent += (f"{name} ({reason})" for name, reason in sorted(plan.left_out.needless.items()))
    if not absent:
        return ()
    reserve_builds = (
        row.item for row in plan.left_out.reserve if row.item and not _emits_only_source(row.item)
    )
    waiting = {candidate_of(item).compiler for item in reserve_builds} - raced
    advice = (
        f"; to try every installed compiler, use --compiler {ALL}"
        if waiting or plan.left_out.needless
        else ""
    )
    return (Code.DID_NOT_RACE(compilers=", ".join(absent), advice=advice),)
