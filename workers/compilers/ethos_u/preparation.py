"""Prepares a model for Vela, Arm's compiler, so that as much as possible runs on the Ethos-U.

Operators are first rewritten (`rewrites`), and functions of one value become lookup tables
(`tables`). What must still stay on the CPU (`placement`) is hidden from Vela (`masking`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from tinymlaas.compiler import placed
from tinymlaas.compiler.pipeline import to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph import Graph, Operator
from tinymlaas.workers.compilers.ethos_u.masking import mask_operators, unmask_operators
from tinymlaas.workers.compilers.ethos_u.placement import cpu_operators, may_cost_ram
from tinymlaas.workers.compilers.ethos_u.rewrites import rewrite_for_npu
from tinymlaas.workers.compilers.ethos_u.splicing import replace_operators
from tinymlaas.workers.compilers.ethos_u.tables import tabulate_functions, write_tables
from tinymlaas.workers.compilers.ethos_u.vela import VelaOutput


@dataclass(frozen=True, eq=False)
class PreparedModel:
    """A model as Vela gets it.

    Attributes:
        file: The TFLite file, in which the CPU's operators are masked.
        graph: The graph of that file before the masking.
        tables: The real lookup table for each marker.
        accelerator: The name of the NPU.
    """

    file: bytes
    graph: Graph
    tables: dict[bytes, bytes]
    accelerator: str

    def restore(self, optimised: VelaOutput) -> VelaOutput:
        """Return Vela's result for `file` with the real tables and the CPU's operators."""
        return unmask_operators(write_tables(optimised, self.tables, self.accelerator), self.graph)


def prepare_and_optimise(
    data: bytes,
    graph: Graph,
    switches: Switches,
    accelerator: str,
    optimise: Callable[[bytes], VelaOutput],
    max_bytes: int,
) -> tuple[PreparedModel, VelaOutput]:
    """Prepare the TFLite file `data`, whose graph is `graph`; return that and Vela's result.

    If the arena would exceed `max_bytes`, the operators that may need more RAM on the NPU are also
    tried on the CPU. They stay there if the arena is then smaller.
    """
    model = _prepare(data, graph, switches, accelerator, saves_ram=False)
    optimised = optimise(model.file)
    if optimised.arena_bytes > max_bytes and any(map(may_cost_ram, graph.operators)):
        lean_model = _prepare(data, graph, switches, accelerator, saves_ram=True)
        lean = optimise(lean_model.file)
        if lean.npu_operators and lean.arena_bytes < optimised.arena_bytes:
            return lean_model, lean
    return model, optimised


def _prepare(
    data: bytes, graph: Graph, switches: Switches, accelerator: str, *, saves_ram: bool
) -> PreparedModel:
    operators = rewrite_for_npu(graph, accelerator, saves_ram=saves_ram)
    data, graph = _with_operators(data, graph, operators)
    tabulated = tabulate_functions(graph, to_program(graph, switches, placed=True), accelerator)
    data, graph = _with_operators(data, graph, tabulated.operators)
    folds = switches.is_on("constant-folding")
    cpu_indices = set(cpu_operators(graph, accelerator, folds=folds, saves_ram=saves_ram))
    masked = mask_operators(data, graph, sorted(cpu_indices - tabulated.placeholder_indices))
    return PreparedModel(masked, graph, tabulated.tables, accelerator)


def _with_operators(data: bytes, graph: Graph, operators: list[Operator]) -> tuple[bytes, Graph]:
    """Return the file and the graph that have `operators` in place of those of `graph`."""
    if operators == graph.operators:
        return data, graph
    new_data = replace_operators(data, graph, operators)
    return new_data, to_graph(new_data, ModelFormat.TFLITE, placed.SWITCHES)
