"""Lowers a WHILE with a fixed number of iterations, as in LSTM, GRU and other recurrent layers."""

from __future__ import annotations

from collections.abc import Callable

from tinymlaas.compiler.layers import ReshapeLayer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import Graph, Tensor
from tinymlaas.models.graph.while_loops import Unconvertible, while_to_loop


def loop(context: Context, lower: Callable[[Graph], Program]) -> None:
    """Lower WHILE or LOOP. `lower` makes the program of its body."""
    operator = context.operator
    # Results of a WHILE that are only copies of other tensors, each with its source.
    copies: dict[Tensor, Tensor] = {}
    try:
        if operator.name == "WHILE":
            operator, copies = while_to_loop(operator)
        program = lower(operator.subgraphs[0])
    except Unconvertible as error:
        raise CannotLower(str(error)) from None
    except UnsupportedModel as error:
        raise CannotLower(f"in its body, {error}") from None
    if any(value.persistent for value in program.values.values()):
        raise CannotLower("its body must not keep variables")
    # The numbers of iterations, of tensors carried from one to the next, and of input sequences.
    turns, states, rows = map(operator.option, ("turns", "states", "rows"))
    context.add(LoopLayer(turns, program, states, rows), operator.inputs, operator.outputs)
    for target, source in copies.items():
        # A reshape serves as a plain copy.
        context.add(ReshapeLayer(target.nbytes), [source], [target])
