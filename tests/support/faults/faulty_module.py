"""Builds a module's C for the host, with single faults that can be switched on at run time.

The C is that of a board, with the board's arena. Its kernels take their portable paths here.
"""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import re
import subprocess
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np

from tinymlaas.compiler.emit.source import emit_weights
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.workers.compilers.native import plugin

Array = np.ndarray[Any, Any]

IN_CONSTANT = ("sign of a constant", "constant is 0", "neighbour's constant", "constant + 1")
IN_RESULT = ("layer skipped", "last position is not written", "one channel is not written")
IN_CLAMP = ("upper clamp - 1", "lower clamp + 1", "saturation wraps")
IN_STATE = ("oldest state is stale", "state is lost every 256 calls")
IN_KERNEL = ("ties round up", "truncation", "sum of 16 bits", "corner tap is lost")
_NUMBERS = {kind: n for n, kind in enumerate((*IN_RESULT, *IN_CLAMP, *IN_STATE, *IN_KERNEL), 1)}

_SWITCH = """#include <stdint.h>
#include <string.h>
#include <sys/time.h>
enum { SKIPPED = 1, LAST, CHANNEL, UPPER, LOWER, WRAPS, STALE, LOST };
enum { TIES = LOST + 1, TRUNCATE, SHORT, CORNER };
struct { int32_t kind, step, offset, bytes, row, item, channel; } fault;
static int32_t active, calls;
static uint8_t before[%d];

static int begin_step(uint8_t *arena, int32_t step) {
  active = step == fault.step ? fault.kind : 0;
  if (active) memcpy(before, arena + fault.offset, fault.bytes);
  return active != SKIPPED;
}

static void end_step(uint8_t *arena) {
  int8_t *out = (int8_t *)arena + fault.offset;
  const int32_t last = fault.bytes - (fault.row < fault.bytes ? fault.row : fault.item);
  if (active == LAST) memcpy(out + last, before + last, fault.bytes - last);
  if (active == STALE) memcpy(out, before, fault.row < fault.bytes ? fault.row : fault.item);
  if (active == LOST && calls %% 256 == 255) memset(out, 0x80, fault.bytes);
  for (int32_t i = fault.channel * fault.item; active == CHANNEL && i < fault.bytes; i += fault.row)
    memcpy(out + i, before + i, fault.item);
  for (int32_t i = 0; active >= UPPER && active <= WRAPS && i < fault.bytes; i++) {
    if (out[i] == 127) out[i] = active == UPPER ? 126 : active == WRAPS ? -128 : 127;
    else if (out[i] == -128) out[i] += active == LOWER;
  }
  active = 0;
}
"""
_ENTRIES = """
void start(uint8_t *arena) { calls = 0; %s }
/* A wrong index may loop for ever; the timer then ends the process. */
void invoke(uint8_t *arena) {
  struct itimerval limit = {{0, 0}, {%d, 50000}}, none = {{0, 0}, {0, 0}};
  setitimer(ITIMER_VIRTUAL, &limit, 0);
  %s(arena);
  setitimer(ITIMER_VIRTUAL, &none, 0);
  calls++;
}
"""
_REQUANTISED = "  return nn_rounding_shift(nn_doubling_high_mul(scaled, multiplier), right);"
_WRONGLY_REQUANTISED = """\
  if (active == TIES) return ((int64_t)scaled * multiplier + (1LL << (30 + right))) >> (31 + right);
  if (active == TRUNCATE) return nn_doubling_high_mul(scaled, multiplier) >> right;
  if (active == SHORT)
    return nn_rounding_shift(nn_doubling_high_mul((int16_t)scaled, multiplier), right);
"""
_OUTSIDE = "x >= input_dims->w)"
_WRONGLY_OUTSIDE = "x >= input_dims->w - (active == CORNER && y == input_dims->h - 1))"
_MACS_A_SECOND = 1_000_000  # far fewer than any host computes
_FLAGS = ("-w", "-ftree-vectorize", "-fno-strict-aliasing", "-ffp-contract=off")


@dataclass(frozen=True)
class Fault:
    """A fault of some `kind` in one `step`; `index` is in the constant `array`, or a channel."""

    kind: str
    step: int
    array: str = ""
    index: int = 0


class FaultyModule:
    """The module that `native` builds for a `task`, as a shared library in `folder`.

    `level` is that of gcc's optimisation.
    """

    def __init__(self, task: CompileTask, model: bytes, folder: Path, level: str = "-O2") -> None:
        built = plugin.build_model(task, model)
        assert built is not None
        self.compiled = built.to_record(task, "native", "0")
        self._module = built.module
        source = _SWITCH % max(built.arena_bytes, 1) + self._add_switches(
            built.source, task.summary.macs
        )
        weights = emit_weights(built.module).replace("static const ", "")
        self.digest = hashlib.sha256((source + weights).encode()).hexdigest()[:16]
        library = folder / f"{self.digest}.so"
        if not library.exists():
            (folder / built.module.weights_file).write_text(weights)
            (folder / "faulty.c").write_text(source)
            command = [
                "gcc",
                level,
                *_FLAGS,
                "-shared",
                "-fPIC",
                "faulty.c",
                "-o",
                library.name,
                "-lm",
            ]
            subprocess.run(command, cwd=folder, check=True)
        self._library = ctypes.CDLL(str(library))
        memory = np.zeros(built.arena_bytes + 64, np.uint8)
        self._arena = memory[-memory.ctypes.data % 64 :][: built.arena_bytes]

    def _add_switches(self, source: str, macs: int) -> str:
        module = self._module
        steps = iter(self._module.live_steps())
        head, entry, body = source.rpartition(f"int32_t {module.entry}(uint8_t *arena) {{")
        body = re.sub(
            r"^  (.*) NN_FORGET\(arena\);",
            lambda call: f"  if (begin_step(arena, {next(steps)[0]})) {call[1]} end_step(arena);",
            body,
            count=len(module.live_steps()),
            flags=re.MULTILINE,
        )
        head = head.replace(_REQUANTISED, _WRONGLY_REQUANTISED + _REQUANTISED)
        setup = f"{module.init_name}(arena);" if module.init_name else ""
        ends = _ENTRIES % (setup, macs // _MACS_A_SECOND, module.entry)
        return head.replace(_OUTSIDE, _WRONGLY_OUTSIDE) + entry + body + ends

    def draw_faults(self, random: np.random.Generator) -> Iterator[Fault]:
        """Yield faults for ever, perhaps twice: a step, then one of its kinds, then a place."""
        module = self._module
        stored = self._module.unique_constants()
        steps = module.live_steps()
        for _ in count():
            index, step, code = steps[random.integers(len(steps))]
            value = module.program.values[step.outputs[0]]
            names = [c.name for c in code.constants] + [f"{module.entry}_c{n}" for n in step.inputs]
            arrays = [stored[name] for name in names if name in stored and stored[name].data.size]
            kinds = [*IN_RESULT, *IN_CONSTANT * 2 * bool(arrays)]
            kinds += IN_CLAMP * (value.dtype == "int8") + IN_STATE * value.persistent
            kinds += IN_KERNEL * any(name.startswith("arm_") for name in code.library)
            kind = kinds[random.integers(len(kinds))]
            if kind in IN_CONSTANT:
                array = arrays[random.integers(len(arrays))]
                yield Fault(kind, index, array.name, int(random.integers(array.data.size)))
            else:
                channel = random.integers(value.depth) if kind == IN_RESULT[2] else 0
                yield Fault(kind, index, index=int(channel))

    @contextlib.contextmanager
    def plant(self, fault: Fault) -> Iterator[None]:
        """Run with `fault` within the context. A wrong index in a table may crash the process."""
        if fault.array:
            values = self._find_constant(fault.array)
            right = values[fault.index].copy()
            values[fault.index] = _spoil(fault.kind, values, fault.index)
        else:
            self._set_switch(fault)
        try:
            yield
        finally:
            if fault.array:
                values[fault.index] = right
            self._find_switch()[0] = 0

    def _find_constant(self, name: str) -> Array:
        data = self._module.unique_constants()[name].data
        return np.frombuffer((ctypes.c_uint8 * data.nbytes).in_dll(self._library, name), data.dtype)

    def _find_switch(self) -> Array:
        return np.frombuffer((ctypes.c_int32 * 7).in_dll(self._library, "fault"), np.int32)

    def _set_switch(self, fault: Fault) -> None:
        module = self._module
        number = module.program.steps[fault.step].outputs[0]
        value = module.program.values[number]
        offsets = module.layout
        offset = {**offsets.values, **offsets.persistent}[number]
        item = value.dtype.itemsize
        place = offset, value.nbytes, value.depth * item, item, fault.index
        self._find_switch()[:] = _NUMBERS[fault.kind], fault.step, *place

    def run(
        self,
        samples: Sequence[Sequence[Array]],
        shown: Collection[int] = (),
        *,
        with_inner_tensors: bool = False,
    ) -> Iterator[tuple[list[Array], bytes]]:
        """Yield the outputs for a sequence of `samples`, and the arena if it is to be `shown`.

        `with_inner_tensors` adds the tensors that a debug module keeps, after its outputs.
        """
        arena = self._arena
        compiled = self.compiled
        address = ctypes.c_void_p(arena.ctypes.data)
        kept = [inner.tensor for inner in compiled.taps if with_inner_tensors]
        inputs, outputs = (
            [np.ndarray(t.spec.shape, t.spec.dtype.value, arena, t.offset) for t in side]
            for side in (compiled.inputs, (*compiled.outputs, *kept))
        )
        arena[:] = 0xA5  # as the harness fills it
        self._library.start(address)
        for number, sample in enumerate(samples):
            for place, values in zip(inputs, sample, strict=True):
                place[...] = values
            self._library.invoke(address)
            yield [each.copy() for each in outputs], arena.tobytes() if number in shown else b""


def _spoil(kind: str, values: Array, index: int) -> Any:
    """Return the wrong value. Plus 1 gives a float's successor, which turns < into <=."""
    right = values[index : index + 1]
    if kind == "constant + 1":
        return (np.nextafter(right, np.inf) if values.dtype.kind == "f" else right + 1)[0]
    return {"sign of a constant": (0 - right)[0], "constant is 0": 0}.get(kind, values[index - 1])
