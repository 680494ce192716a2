"""Writes IREE's host program as C.

IREE's runtime is in no package and needs a heap. For static shapes the program that it would
interpret is a straight line of fills, copies and kernel calls; anything else in it is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from iree.compiler import ir

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.workers.compilers.plugin_program import Arena

ALIGNMENT = 64  # IREE's kernels rely on it for every buffer
_WEIGHTS = "weights"
# MLIR operations that need no C statement.
_OPERATIONS_WITHOUT_EFFECT = (
    *("arith.constant", "hal_inline.buffer_view.assert", "hal_loader.executable.lookup.function"),
    *("hal_inline.buffer.length", "util.optimization_barrier"),
)
# The layouts are those of runtime/src/iree/hal/local/executable_library.h, version 0.
_HEAD = """\
/* Calls the kernels that IREE has compiled into kernels.o. */
#include <stddef.h>
#include <stdint.h>
#include <string.h>

struct dispatch {
    uint32_t size_x, size_y;
    uint16_t size_z, constant_count;
    uint32_t count_x, count_y;
    uint16_t count_z;
    uint8_t concurrency, binding_count;
    const uint32_t *constants;
    void *const *bindings;
    const size_t *lengths;
};
struct workgroup {
    uint32_t x, y;
    uint16_t z, reserved;
    uint32_t processor;
    void *memory;
    uint32_t memory_size;
};
typedef int kernel(const void *environment, const struct dispatch *, const struct workgroup *);

static inline int call(kernel *function, uint32_t x, uint32_t y, uint16_t z,
                       const uint32_t *constants, void *const *bindings)
{
    const struct dispatch dispatch = {1, 1, 1, 0, x, y, z, 1, 0, constants, bindings, NULL};
    struct workgroup group = {0};
    for (group.z = 0; group.z < z; group.z++)
        for (group.y = 0; group.y < y; group.y++)
            for (group.x = 0; group.x < x; group.x++)
                if (function(NULL, &dispatch, &group)) return 1;
    return 0;
}

static inline void fill(uint8_t *to, size_t length, uint64_t pattern, size_t width)
{
    for (size_t at = 0; at < length; at += width) memcpy(to + at, &pattern, width);
}
"""
# C23's fmaximumf and fminimumf. LLVM calls them on cores that have no such instruction, and C
# libraries lack them.
_MIN_MAX_SOURCE = """
float {symbol}(float a, float b);
float {symbol}(float a, float b)
{{
    return a != a || a {beyond} b ? a : b;
}}"""
_MIN_MAX_COMPARISONS = {"fmaximumf": ">", "fminimumf": "<"}


class HostProgram:
    """The public function of IREE's `hal` phase, with its buffers placed in one arena.

    `kernels` maps the name of each kernel that it calls to the symbol which the C uses, and
    `supplied` that of each function which the kernels may call.
    """

    def __init__(self, hal: Any, entry: str, arena: Arena, inputs: Sequence[ArenaTensor]) -> None:
        """Translate the MLIR module `hal` into the body of the C function `entry`.
        Its buffers are allocated in `arena`, which already holds the `inputs`.
        """
        self.kernels: dict[str, str] = {}
        self.supplied = {name: f"{entry}_{name}" for name in _MIN_MAX_COMPARISONS}
        self.output_offsets: list[int] = []
        self._entry = entry
        self._arena = arena
        self._lines: list[str] = []
        self._reads_weights = False
        # IREE marks the model's public function with this attribute.
        (main,) = (op for op in _find_ops(hal, "util.func") if "iree.abi.stub" in op.attributes)
        first, *later_blocks = main.regions[0].blocks
        if later_blocks:
            raise UnsupportedModel(
                "IREE's host program branches, which needs its runtime. Try another --compiler"
            )
        # A value of MLIR → its offset in the arena, or None for the weights.
        self._places: dict[Any, int | None] = dict(
            zip(first.arguments, (tensor.offset for tensor in inputs), strict=True)
        )
        steps: dict[str, Callable[[Any], None]] = {
            "hal_inline.buffer.allocate": self._handle_allocate,
            "hal_inline.buffer.storage": self._handle_alias,
            "hal_inline.buffer_view.buffer": self._handle_alias,
            "hal_inline.buffer_view.create": self._handle_buffer_view,
            "hal_loader.executable.dispatch": self._emit_kernel_dispatch,
            "util.buffer.copy": self._emit_copy,
            "util.buffer.fill": self._emit_fill,
            "util.global.load": self._handle_global_load,
            "util.return": self._record_output_offsets,
        }
        for op in (view.operation for view in first.operations):
            if op.name in steps:
                steps[op.name](op)
            elif op.name not in _OPERATIONS_WITHOUT_EFFECT:
                raise UnsupportedModel(
                    f"{op.name} in IREE's host program needs its runtime. Try another --compiler"
                )

    def source(self, weights: bytes) -> str:
        """Return the C source that calls IREE's kernels in order, with the `weights` embedded."""
        parts = [_HEAD, *(f"kernel {symbol};" for symbol in self.kernels.values())]
        for name, symbol in self.supplied.items():
            parts.append(_MIN_MAX_SOURCE.format(symbol=symbol, beyond=_MIN_MAX_COMPARISONS[name]))
        if self._reads_weights:
            rows = (
                ",".join(map(str, weights[start : start + 24]))
                for start in range(0, len(weights), 24)
            )
            array = f"static _Alignas({ALIGNMENT}) const uint8_t {_WEIGHTS}[]"
            parts.append(f"\n{array} = {{\n" + ",\n".join(rows) + "\n};")
        body = "".join(f"    {line}\n" for line in (*self._lines, "return 0;"))
        signature = f"int32_t {self._entry}(uint8_t *arena)"
        return "\n".join((*parts, f"\n{signature};\n{signature}\n{{\n{body}}}\n"))

    def _handle_allocate(self, op: Any) -> None:
        # Operand 1 is the size in bytes.
        offset = self._arena.alloc(_constant_value(op.operands[1]))
        self._places |= dict.fromkeys(op.results, offset)

    def _handle_alias(self, op: Any) -> None:
        self._places[op.result] = self._places[op.operands[0]]

    def _handle_global_load(self, op: Any) -> None:
        # The only global buffer is that of the weights.
        self._places[op.result] = None

    def _handle_buffer_view(self, op: Any) -> None:
        # The operands begin with the buffer, and the view's offset in it.
        base = self._places[op.operands[0]]
        self._places[op.result] = None if base is None else base + _constant_value(op.operands[1])

    def _record_output_offsets(self, op: Any) -> None:
        for value in op.operands:
            if (arena_offset := self._places[value]) is None:
                raise UnsupportedModel(
                    "one of its outputs is a constant, which IREE cannot return here. "
                    "Try another --compiler"
                )
            self.output_offsets.append(arena_offset)

    def _c_address(self, buffer: Any, offset: Any) -> str:
        """Return the C pointer to `offset` in `buffer`, which is in the arena or the weights."""
        if (base_offset := self._places[buffer]) is not None:
            return f"arena + {base_offset + _constant_value(offset)}"
        self._reads_weights = True
        return f"(void *)(uintptr_t)({_WEIGHTS} + {_constant_value(offset)})"

    def _emit_fill(self, op: Any) -> None:
        pattern, target, _, offset, length = op.operands
        to = self._c_address(target, offset)
        width = max(1, pattern.type.width // 8)
        bits = _bit_pattern(pattern)
        if width == 1 or bits == 0:
            self._lines.append(f"memset({to}, {bits}, {_constant_value(length)});")
        else:
            self._lines.append(f"fill({to}, {_constant_value(length)}, {bits}u, {width});")

    def _emit_copy(self, op: Any) -> None:
        source, _, start, target, _, offset, length = op.operands
        addresses = f"{self._c_address(target, offset)}, {self._c_address(source, start)}"
        self._lines.append(f"memmove({addresses}, {_constant_value(length)});")

    def _emit_kernel_dispatch(self, op: Any) -> None:
        """Add the C call of one kernel, for a grid of x × y × z workgroups."""
        # MLIR has the operands in one flat list, and the length of each group in an attribute.
        operands = iter(op.operands)
        _, function, x, y, z, constants, buffers, offsets, _ = (
            [next(operands) for _ in range(size)] for size in op.attributes["operandSegmentSizes"]
        )
        name = function[0].owner.attributes["entry_point"].value[-1]
        symbol = self.kernels.setdefault(name, f"{self._entry}_{len(self.kernels)}")
        groups = ", ".join(str(_constant_value(group_count[0])) for group_count in (x, y, z))
        numbers = ", ".join(f"{_bit_pattern(constant)}u" for constant in constants)
        pushed = f"(const uint32_t[]){{{numbers}}}" if constants else "NULL"
        bindings = ", ".join(map(self._c_address, buffers, offsets))
        self._lines.append(
            f"if (call({symbol}, {groups}, {pushed}, (void *const[]){{{bindings}}})) return 1;"
        )


def packed_weights(stream: Any) -> bytes:
    """Extract the model's packed weights from the MLIR of IREE's `stream` phase.

    Without the runtime's allocator the later phases lose them, and report no error.
    """
    composites = []
    for initializer in _find_ops(stream, "util.initializer"):
        for op in (op.operation for block in initializer.regions[0].blocks for op in block):
            if op.name == "stream.cmd.execute":
                raise UnsupportedModel(
                    "IREE would compute constants on the device. Try another --compiler"
                )
            if op.name == "util.buffer.constant":
                composites.append(op.attributes["value"])
    if len(composites) > 1:
        raise UnsupportedModel("IREE keeps its weights in several buffers. Try another --compiler")
    # Python sees the parts of a `#util.composite` only in its text, one on each line.
    lines = str(composites[0]).splitlines()[1:-1] if composites else []
    parts = (ir.DenseElementsAttr(ir.Attribute.parse(line.strip(" ,"))) for line in lines)
    return b"".join(np.ascontiguousarray(part).tobytes() for part in parts)


def _find_ops(module: Any, name: str) -> list[Any]:
    return [op.operation for op in module.body if op.operation.name == name]


def _constant_value(value: Any) -> Any:
    owner = value.owner
    if isinstance(owner, ir.Block) or owner.operation.name != "arith.constant":
        raise UnsupportedModel(
            "IREE's host program computes sizes, which needs its runtime. Try another --compiler"
        )
    return owner.attributes["value"].value


def _bit_pattern(value: Any) -> int:
    """Return the bit pattern of an MLIR integer or float constant as an unsigned integer."""
    number = _constant_value(value)
    width = max(8, int(value.type.width))
    if isinstance(number, float):
        return int.from_bytes(np.array(number, f"<f{width // 8}").tobytes(), "little")
    return int(number) % (1 << width)
