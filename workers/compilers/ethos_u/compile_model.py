"""Makes one module of Vela's command streams and our kernels, in the arena that Vela planned.

Vela is Arm's compiler for the Ethos-U NPU. It replaces the operators that the NPU can run by NPU
operators, each with a command stream. Our kernels compute the rest on the CPU, "the core".

A tensor is "placed" if Vela has fixed its offset in the arena. A hop is the new input that a
streaming module takes in one call.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np
from jinja2 import StrictUndefined, Template

from tinymlaas.compiler import placed
from tinymlaas.compiler.build import generic_kernels
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.kernels.common.code import Constant, define_c_array
from tinymlaas.compiler.layers import DelegatedLayer
from tinymlaas.compiler.layers.step_check import internal_error
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.pipeline import add_stream_and_features, to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, MemoryKind
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.models.graph import Graph
from tinymlaas.workers.compilers.ethos_u import vela
from tinymlaas.workers.compilers.ethos_u.dependencies import link_npu_operators
from tinymlaas.workers.compilers.ethos_u.memories import REFERENCE_MEMORIES, Memories
from tinymlaas.workers.compilers.ethos_u.preparation import prepare_and_optimise
from tinymlaas.workers.compilers.ethos_u.weights_in_ram import (
    add_copied_weights,
    optimise_for_weights_in_ram,
)

NPU_FILE = "npu.c"
_BESIDE_ARENA = 4096  # bytes of RAM that are left for stack, data and our kernels' scratch


@dataclass(frozen=True, eq=False)
class NpuModule:
    """A compiled Ethos-U module: steps on the CPU, some of which call the NPU.

    The NPU can access the first `shared` bytes of the arena. `built` is the CPU's part, and
    `optimised` is Vela's result. If setup copies the NPU's weights into the arena, they lie at
    `weights_offset`. If it does not, but could, the NPU would then take `cycles_from_ram`.
    """

    name: str
    accelerator: str
    built: BuiltModule
    optimised: vela.VelaOutput
    shared: int
    weights_offset: int | None = None
    cycles_from_ram: int | None = None

    @property
    def constants(self) -> dict[str, bytes]:
        """The arrays that the NPU reads from flash, by their names in C."""
        arrays = {
            f"{self.name}_npu_commands{operator.origin.index}": payload.tobytes()
            for operator in self.optimised.npu_operators
            if (payload := operator.inputs[0].data) is not None
        }
        if self.weights_offset is None:
            arrays[f"{self.name}_npu_weights"] = self.optimised.weights
        return arrays

    def write(self, folder: Path) -> None:
        """Write the Ethos-U module's C sources and NPU constants into `folder`."""
        self.built.write(folder)
        arrays = (Constant(n, np.frombuffer(c, np.uint8)) for n, c in self.constants.items())
        (folder / f"{self.name}_npu_constants.h").write_text(
            "\n".join(define_c_array(array, alignment=placed.CACHE_LINE) for array in arrays),
            newline="\n",
        )
        weights = f"{self.name}_npu_weights"
        if self.weights_offset is not None:
            weights = f"arena + {self.weights_offset}u"
        indices = (operator.origin.index for operator in self.optimised.npu_operators)
        text = Path(__file__).with_name("driver.c.j2").read_text()
        source = Template(text, undefined=StrictUndefined, trim_blocks=True).render(
            name=self.name,
            accelerator=self.accelerator,
            steps=self.built.module.entry,
            cpu_setup=self.built.module.init_name,
            shared_bytes=self.shared,
            weights=weights,
            weight_bytes=len(self.optimised.weights),
            calls=[
                (_function_name(self.name, index), f"{self.name}_npu_commands{index}")
                for index in indices
            ],
        )
        (folder / NPU_FILE).write_text(source + "\n", newline="\n")


def build(
    data: bytes,
    name: str,
    target: CapabilityClass,
    *,
    least_ram: bool = False,
    max_ram: int | None = None,
    overlap: bool = False,
    summary: ModelSummary | None = None,
    memories: Memories = REFERENCE_MEMORIES,
) -> NpuModule:
    """Compile the TFLite file `data` for the core and the NPU of `target`.

    `max_ram` is the job's limit on RAM, in bytes.
    With `overlap`, outputs stay where Vela puts them, even if that is on an input.
    With a `summary`, the core also computes its features, and keeps its window and its state.

    Raises:
        UnsupportedModel: neither takes an operator, or the NPU takes none.
        Failure: we cannot build what Vela has made of it.
    """
    graph = to_graph(data, ModelFormat.TFLITE, placed.SWITCHES)
    cpu_program, switches = _lower_for_cpu(graph)
    available_ram = _available_ram(cpu_program, summary, target, max_ram)
    from_flash = partial(
        vela.optimise,
        accelerator=target.accelerator,
        room=available_ram,
        least_ram=least_ram,
        memories=replace(memories, weights_in_ram=False),
    )
    model, optimised = prepare_and_optimise(
        data, graph, switches, target.accelerator, from_flash, 0 if least_ram else available_ram
    )
    if not optimised.npu_operators:
        raise UnsupportedModel(
            f"none of its operators runs on an {target.accelerator}. "
            "For the NPU, give an int8 model with layers such as convolutions"
        )
    optimise = partial(vela.optimise, model.file, target.accelerator, least_ram=least_ram)
    from_ram = optimise_for_weights_in_ram(optimise, optimised, memories, available_ram)
    copies_weights = memories.weights_in_ram and from_ram is not None
    if from_ram is not None and copies_weights:
        optimised = from_ram
        available_ram -= len(optimised.weights)
    optimised = model.restore(optimised)
    # Lower Vela's graph, keep its offsets, and add the steps around the network.
    linked = link_npu_operators(optimised)
    network = _lower_vela_graph(linked.graph, name, switches)
    offsets = {n: offset for n, offset in linked.offsets.items() if n in network.values}
    program = add_stream_and_features(network, summary, placed=True)
    npu_bytes = optimised.arena_bytes
    if not overlap:
        max_bytes = npu_bytes if least_ram else available_ram
        program, offsets = placed.move_outputs_off_inputs(program, offsets, npu_bytes, max_bytes)
    # Samples and hops are read before the network starts, so they can borrow its memory. A value
    # that is marked `last` cannot: it must lie at the arena's end.
    for number in program.inputs:
        if number not in network.values and not program.values[number].last:
            live_values = (*network.inputs, *program.inputs, *program.outputs)
            offsets[number] = placed.first_free_offset(program, offsets, number, live_values)
    # Our own tensors and scratch memory go behind all that the NPU can reach.
    shared_bytes = placed.round_up_to_cache_lines(
        max(npu_bytes, placed.placed_end_offset(program, offsets))
    )
    # Each call reads and writes the driver's failure flag, which has a cache line of its own.
    offsets |= dict.fromkeys(linked.links, shared_bytes)
    reserved_bytes = shared_bytes + placed.CACHE_LINE
    if copies_weights:
        program = add_copied_weights(program, optimised.weights)
    built = placed.build_around_placed_tensors(
        program, f"{name}_cpu_run", target, offsets, reserved_bytes, overlap=overlap
    )
    module = NpuModule(name, target.accelerator, built, optimised, shared_bytes)
    if copies_weights:
        (number,) = built.module.copied_weights
        return replace(module, weights_offset=built.layout.persistent[number])
    return replace(module, cycles_from_ram=from_ram.cycles if from_ram else None)


def _lower_for_cpu(graph: Graph) -> tuple[Program, Switches]:
    """Lower a model for the CPU alone; return the program, and the pass switches it needs.

    Constants are folded only if a layer requires it, since what reads them must stay on the core.

    Raises:
        UnsupportedModel: names operators by their indices in the user's file, which Vela changes.
    """
    unfolded = replace(placed.SWITCHES, off=placed.SWITCHES.off | {"constant-folding"})
    try:
        return to_program(graph, unfolded, placed=True), unfolded
    except UnsupportedModel:
        return to_program(graph, placed.SWITCHES, placed=True), placed.SWITCHES


def _available_ram(
    network: Program, summary: ModelSummary | None, target: CapabilityClass, max_ram: int | None
) -> int:
    """Return the RAM bytes left for Arm's Vela compiler after features, window and state."""
    # The tensors that these steps add need RAM of their own, unless they are constants, or inputs
    # that can borrow the network's memory.
    full_program = add_stream_and_features(network, summary, placed=True)
    inputs_in_network_memory = {
        number for number in full_program.inputs if not full_program.values[number].last
    }
    added_values = full_program.values.keys() - network.values.keys() - inputs_in_network_memory
    added_bytes = sum(
        full_program.values[n].nbytes for n in added_values if full_program.values[n].data is None
    )
    # The added steps come from no operator of the model. Their kernels need scratch memory too.
    added_steps = replace(
        full_program, steps=tuple(step for step in full_program.steps if step.operator is None)
    )
    codes = generic_kernels(added_steps, "own", target, placed.SWITCHES)
    scratch = max((code.scratch_bytes for code in codes), default=0)
    # The arena lies in the largest RAM. It is limited to 1 GiB, also where no RAM is known.
    rams = [region.length for region in target.memory if region.kind is MemoryKind.RAM]
    ram_bytes = min(max(rams, default=1 << 30), max_ram or 1 << 30, 1 << 30)
    return max(ram_bytes - _BESIDE_ARENA - added_bytes - scratch, 1)


def _function_name(name: str, index: int) -> str:
    return f"{name}_npu{index}"


def _lower_vela_graph(graph: Graph, name: str, switches: Switches) -> Program:
    """Lower a `LinkedGraph`'s graph, with a driver call for each NPU operator.

    No optimisation pass runs, because Vela has already planned the tensors' lifetimes.

    Raises:
        Failure: an operator cannot be lowered, although all of the user's model can.
    """
    npu_labels_by_index = {
        operator.origin.index: "on the NPU"
        for operator in graph.operators
        if operator.name == vela.NPU_OPERATOR
    }
    try:
        program = to_program(graph, switches, foreign=npu_labels_by_index, placed=True)
    except UnsupportedModel as error:
        raise internal_error(f"in the graph that Vela has made, {error}") from None

    def called(step: Step) -> Step | None:
        """Return the driver call that replaces an NPU operator's step; None for other steps."""
        if not isinstance(step.layer, DelegatedLayer):
            return None
        if step.layer.index not in npu_labels_by_index:
            raise internal_error(f"{step.origin}, as compiled by Vela: {step.layer.reason}")
        function = _function_name(name, step.layer.index)
        layer = placed.accelerator_call(function, len(step.inputs), len(step.outputs))
        return replace(step, layer=layer, origin=f"DRIVER {step.layer.index}")

    return replace(program.rewrite_steps(called), outputs=program.outputs[:-1])
