"""Calls Vela, Arm's compiler, as its own command does, and reads the TFLite file that it writes."""

from __future__ import annotations

import io
from collections.abc import Iterator, Mapping
from contextlib import redirect_stdout
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from tinymlaas.compiler.layers.step_check import internal_error
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import Graph, Operator, from_tflite
from tinymlaas.models.library_output import suppress_output
from tinymlaas.models.tflite.model import open_root
from tinymlaas.workers.compilers.ethos_u.memories import REFERENCE_MEMORIES, Memories

NPU_OPERATOR = "CUSTOM.ethos-u"
"""The operator that Vela puts in place of those that the NPU runs.

Its first inputs are the driver's payload, the weights, and its part of the arena.
"""
# The metadata entry with Vela's memory plan. It has a header of three int32 words, and then an
# offset for each tensor (TFLM's docs/memory_management.md).
_PLAN = b"OfflineMemoryAllocation"


@dataclass(frozen=True, eq=False)
class VelaOutput:
    """A model with NPU operators, the offsets of its tensors in the arena, and the NPU's work."""

    graph: Graph
    offsets: Mapping[int, int]
    cycles: int
    macs: int

    @property
    def npu_operators(self) -> list[Operator]:
        """The operators that run on the NPU."""
        return [operator for operator in self.graph.operators if operator.name == NPU_OPERATOR]

    @property
    def weights(self) -> bytes:
        """The weights and tables of the NPU operators, which all share one array."""
        arrays = {operator.inputs[1] for operator in self.npu_operators}
        if len(arrays) > 1:
            raise internal_error("Vela has given the NPU several arrays of weights")
        return b"".join(array.data.tobytes() for array in arrays if array.data is not None)

    @property
    def arena_bytes(self) -> int:
        """The NPU's part of the arena, with the tensors that Vela hides."""
        return max((operator.inputs[2].shape[0] for operator in self.npu_operators), default=0)

    def iterate_free_numbers(self) -> Iterator[int]:
        """Return numbers for further tensors."""
        return count(max(*self.offsets, *(x.number or 0 for x in self.graph.tensors())) + 1)


def optimise(
    data: bytes,
    accelerator: str,
    room: int,
    *,
    least_ram: bool = False,
    memories: Memories = REFERENCE_MEMORIES,
) -> VelaOutput:
    """Run Arm's Vela compiler on a TFLite file, for an arena of up to `room` bytes.

    Raises:
        UnsupportedModel: Vela refuses it.
    """
    # Regor is Vela's compiler core. It takes its settings as the text of two INI files.
    from ethosu import regor

    # A name such as "ethos-u55-128" ends with the multiply-accumulates per cycle of all its cores.
    _, product, macs = accelerator.split("-")
    cores = 2 if accelerator == "ethos-u65-512" else 1
    reference_file = Path(regor.__file__).parent / "config_files/Arm/vela.ini"
    system = f"[architecture]\nmacs={int(macs) // cores}\ncores={cores}\n"
    system += memories.write_settings(product, reference_file)
    options = (
        "[compiler]\noutput_format=TFLite\ncop_format=COP1\n"
        f"[scheduler]\noptimize={'Size' if least_ram else 'Performance'}\narena_size_limit={room}\n"
        "cpu_tensor_alignment=16\ntensor_allocator=HillClimb\n"
        # On a U85 Vela would keep variables itself, and nothing would give them a first value.
        "[graph]\nignore_ops=VAR_HANDLE,READ_VARIABLE,ASSIGN_VARIABLE\n"
    )
    try:
        # It may print a line for each tensor. Its last words before a crash go to stderr.
        with suppress_output(descriptors=(1,)), redirect_stdout(io.StringIO()):
            compilation = regor.compile(
                f"Ethos{product.upper()}", data, "TFLITE", system, options=options
            )
    except (RuntimeError, ValueError) as error:
        raise UnsupportedModel(f"Vela cannot compile it: {error}. Try another --compiler") from None
    file = bytes(compilation.model)
    report = compilation.perf_report
    return VelaOutput(from_tflite.read(file), _offsets(file), report.totalCycles, report.macCount)


def _offsets(file: bytes) -> dict[int, int]:
    """Return each tensor's arena offset by its number, except for those that Vela did not place."""
    model = open_root(file)
    entries = map(model.Metadata, range(model.MetadataLength()))
    plan = next(
        model.Buffers(metadata.Buffer()) for metadata in entries if metadata.Name() == _PLAN
    )
    offsets = plan.DataAsNumpy().view("<i4")[3:][: model.Subgraphs(0).TensorsLength()]
    return {number: int(offset) for number, offset in enumerate(offsets) if offset >= 0}
