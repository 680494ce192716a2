"""Lets labelled samples say where one linear output splits two classes.

The header depends on that, but only the quantiser or a finished module runs the samples. So a job
whose samples settle it is planned once more, as if ``--meaning`` had said so.
"""

from __future__ import annotations

from collections.abc import Mapping

from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.models.heads import SPLITS
from tinymlaas.scheduler.rules.plan import Plan


def find_splits(plan: Plan) -> dict[str, Meaning]:
    """Return the meanings that the samples have shown so far, by the name of the output."""
    # With --max-loss, only the measurement of a module's loss sees the samples of --data.
    losses = (row.report.loss for row in plan.table if row.report is not None)
    sources = (plan.model.quantisation, *plan.table, *losses)
    return {
        output.output: output.meaning
        for source in sources
        if source is not None and source.evaluation is not None
        for output in source.evaluation.outputs
        if output.split_by_labels and output.meaning in SPLITS
    }


def apply_splits(plan: Plan, splits: Mapping[str, Meaning]) -> None:
    """Add the meanings of `find_splits` to a new plan's order, with a note on each."""
    meanings = {**(plan.order.meanings or {}), **splits}
    plan.order = plan.order.model_copy(update={"meanings": meanings})
    plan.has_splits = True
    plan.notes += tuple(
        Code.SPLIT_BY_SAMPLES(
            output=repr(name[:40]), threshold=SPLITS[meaning], meaning=meaning.value
        )
        for name, meaning in splits.items()
    )
