"""Tells the user whether a module's header gives a detector's boxes, or the best class."""

from __future__ import annotations

from collections.abc import Iterator

from tinymlaas.contract.codes import Code, code_of
from tinymlaas.contract.models.evaluation import TaskName
from tinymlaas.contract.results.report import CandidateReport

_BOX_CODES = tuple(
    kind.code for kind in (Code.BOX_LAYOUT, Code.BOX_LAYOUT_OPEN, Code.COARSE_BOXES, Code.NO_BOXES)
)
_MEANING_OF_TASK = {TaskName.DETECTION: "boxes", TaskName.PEAKS: "heatmap"}


def header_notes(winner: CandidateReport) -> Iterator[str]:
    """Yield what the `winner`'s build has said of its header, as notes on the whole job.

    A build does not see the user's samples. If only these show a detector, say how to get boxes.
    """
    build_notes = [note for note in winner.reasons if code_of(note) in _BOX_CODES]
    yield from build_notes
    yield from filter(Code.SPLIT_OPEN.matches, winner.reasons)
    outputs = winner.evaluation.outputs if winner.evaluation and not build_notes else ()
    for output in outputs[:1]:
        if output.task in _MEANING_OF_TASK and not output.stated:
            yield Code.NO_BOXES(why=f"to get one, give --meaning {_MEANING_OF_TASK[output.task]}")
