"""Gives a model's program the inputs and outputs of its module, where these differ."""

from __future__ import annotations

from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.passes.front_end import with_front_end
from tinymlaas.contract.model import ModelSummary


def for_module(program: Program, summary: ModelSummary | None) -> Program:
    """Return `program`, whose outputs are apart, with the ends that `summary` has."""
    if summary is not None and summary.stream is not None:
        from tinymlaas.compiler.stream import streamed

        program = streamed(program, summary.stream)
    return with_front_end(program, summary.front_end if summary else None)
