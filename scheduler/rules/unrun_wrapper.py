"""Explains a job whose only module is source code for another runtime.

Such a module is a *wrapper*: it hands the model to that runtime, and cannot be run or measured
here.
"""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.codes import Code
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.scheduler.rules.missed_candidates import shorten_first_reason
from tinymlaas.scheduler.rules.plan import Plan


def unrun_wrapper_notes(plan: Plan, result: CompileResult) -> Iterator[str]:
    """If such a wrapper has won, yield why our compiler gave no module, and what may help."""
    compiler = plan.left_out.own_compiler
    if result.chosen is None or compiler is None:
        return
    # The result's candidates are the rows that have a report, so `chosen` applies to both.
    build = [row for row in plan.table if row.report is not None][result.chosen].build
    winner = result.candidates[result.chosen]
    our_reports = [
        report
        for report in result.candidates
        if report.compiler == compiler.name and report.reasons
    ]
    if build is None or winner.kernels not in build.abilities.source_kernels or not our_reports:
        return
    yield Code.UNRUN_WRAPPER(why=shorten_first_reason(our_reports[0]))
    # Only a build has an action digest. TVM's kernels follow one that has refused the model.
    spares = compiler.can.spare_kernels
    lacks_tvm = any(report.kernels in spares and not report.action_digest for report in our_reports)
    if lacks_tvm and our_reports[0].action_digest:
        yield Code.INSTALL_TVM(how="ask the farm's operator for the extra 'tvm'")
    else:
        yield Code.CHANGE_MODEL_OR_ADD_TFLM()
