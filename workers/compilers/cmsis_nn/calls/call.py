"""Represents a layer as calls of Arm's CMSIS-NN kernels, before their buffers' sizes are known.

The library is either a source tree on this machine (`CmsisNnTree`), or the copy in the user's own
project, whose release is unknown (`UsersCmsisNn`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from tinymlaas.compiler.kernels.common.cmsis_call import CmsisCall
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, Snippet, body_of, braces
from tinymlaas.compiler.strides import Shape, index
from tinymlaas.contract.device import CapabilityClass, Mve
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.cmsis_nn.source.users_library import UsersCmsisNn
from tinymlaas.workers.compilers.source_trees.arm_buffers import size_function_suffix
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree

# A layer's C function gets its tensors as the byte pointers `in`, `in2` and `out`.
IN_S16 = "(const int16_t *)in"
OUT_S16 = "(int16_t *)out"
_ALIGNMENT = 16  # bytes, of each buffer in the scratch memory
MAIN_HEADER = "arm_nnfunctions.h"


class NoKernel(Exception):
    """CMSIS-NN has no kernel that computes this layer correctly; the message says why."""

    def __init__(self, reason: str = "CMSIS-NN has no such kernel") -> None:
        """Record why CMSIS-NN cannot compute the layer, for a note to the user."""
        super().__init__(reason)


@dataclass(frozen=True)
class CallSite:
    """The context for generating a CMSIS-NN call: the layer's C function, release and target.

    The module includes CMSIS-NN through `header`.
    """

    function: str
    tree: CmsisNnTree | UsersCmsisNn
    target: CapabilityClass
    header: str = MAIN_HEADER

    @property
    def vectors(self) -> bool:
        """True if Arm's kernels use Helium, the vector extension that is also called MVE."""
        return self.target.mve is not Mve.NONE

    def buffer_size(self, kernel: str, arguments: str = "&params, &input, &filter, &output") -> str:
        """Return the C expression that asks CMSIS-NN for the scratch buffer size of `kernel`."""
        # A tree's size function runs on this machine, so a suffix selects the target's variant.
        # That of the user's copy runs on the target itself, and needs no suffix.
        suffix = size_function_suffix(self.target) if isinstance(self.tree, CmsisNnTree) else ""
        return f"{kernel}_get_buffer_size{suffix}({arguments})"

    def require(self, kernel: str) -> str:
        """Return the name `kernel`, after checking that this CMSIS-NN release has that function.

        Raises:
            NoKernel: the tree lacks it.
        """
        if self.tree.defines(kernel):
            return kernel
        if isinstance(self.tree, UsersCmsisNn):
            raise NoKernel(f"only cmsis-nn/arm calls {kernel}")
        raise NoKernel(f"CMSIS-NN {self.tree.release} has no {kernel}")


@dataclass(frozen=True, eq=False)
class Call:
    """The C code that calls CMSIS-NN for one layer.

    Attributes:
        statements: The C statements that make the call.
        structs: The C definitions of the constant structs that they use.
        buffers: The bytes of each ``cmsis_nn_context`` by its name, as a C expression over the
            structs.
        arrays: The layer's constant arrays, such as its weights, by the ends of their C names.
        sums: Precomputed sums of the weights' rows, which some kernels read from their first
            buffer. If they are given, that buffer is this constant array and not scratch memory.
        inputs: The number of the layer's input tensors.
        outputs: The number of its output tensors.
        in_place: Whether the output may overwrite an input.
        includes: The headers that it needs besides CMSIS-NN's.
        snippets: The helper code that the statements use.
    """

    statements: Sequence[str]
    structs: Sequence[str] = ()
    buffers: Mapping[str, str] = field(default_factory=dict)
    arrays: Mapping[str, Array] = field(default_factory=dict)
    sums: Array | None = None
    inputs: int = 1
    outputs: int = 1
    in_place: bool = False
    includes: tuple[str, ...] = ()
    snippets: tuple[Snippet, ...] = ()

    @staticmethod
    def of(call: CmsisCall, size: str, sums: Array | None = None) -> Call:
        """Convert a `call` that was generated for our own kernels, which have Arm's signatures.

        `size` is the C expression for the bytes of its one buffer.
        """
        structs = call.params, *call.dims
        return Call((*call.quant, call.call), structs, {"ctx": size}, call.arrays, sums)

    def to_kernel_code(self, site: CallSite, sizes: Sequence[int]) -> KernelCode:
        """Return the C code of this CMSIS-NN layer, given the `sizes` of its scratch buffers."""
        arrays = dict(self.arrays)
        contexts = list[str]()
        scratch_end = 0
        for name, size in zip(self.buffers, sizes, strict=True):
            # The first buffer may be the constant sums. The others are packed into scratch memory.
            if size and self.sums is not None and not contexts:
                arrays["sums"] = self.sums
                address = f"(void *){site.function}_sums"
            else:
                start = -(-scratch_end // _ALIGNMENT) * _ALIGNMENT if size else 0
                address = f"scratch + {start}" if start else "scratch"
                scratch_end = max(scratch_end, start + size)
            contexts.append(f"const cmsis_nn_context {name} = {braces(address, size)};")
        body = body_of([*contexts, *self.structs, *self.statements], self.inputs, self.outputs)
        text = "".join([body.statements, *(snippet.text for snippet in self.snippets)])
        return KernelCode(
            site.function,
            body,
            tuple(Constant(f"{site.function}_{key}", data) for key, data in arrays.items()),
            scratch_bytes=scratch_end,
            includes=(f'"{site.header}"', *self.includes),
            snippets=self.snippets,
            in_place=self.in_place,
            external=tuple(sorted(site.tree.functions_in(text))),
        )


def in_loops(counts: Shape, statement: str) -> list[str]:
    """Return `statement` in nested loops over `counts`, whose variables are ``i0 …``."""
    heads = [f"for (int32_t i{d} = 0; i{d} < {n}; i{d}++)" for d, n in enumerate(counts)]
    return ["  " * depth + line for depth, line in enumerate([*heads, statement])]


def pointer_at(pointer: str, strides: Shape, offset: int = 0) -> str:
    """Return a C expression for `pointer` advanced by `strides` in the loops of `in_loops`."""
    offset_expression = index(strides, offset)
    return pointer if offset_expression == "0" else f"{pointer} + {offset_expression}"
