"""Compiles generated C for this machine and runs it in this process."""

from __future__ import annotations

import ctypes
import tempfile
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import numpy.typing as npt

from tests.support import libraries
from tinymlaas.compiler.built_module import BuiltModule

Array = npt.NDArray[np.generic]

_GUARD = 0xA5
_GUARD_BYTES = 4096
STRICT = ("-std=c11", "-Wall", "-Wextra", "-Werror", "-Wno-maybe-uninitialized")


def run(
    made: BuiltModule, inputs: Sequence[Array], folder: Path, *, obj: bytes = b""
) -> list[Array]:
    """Return the outputs of `made` on `inputs`; flat arrays of the outputs' own types.

    Warnings are errors, and so is a write behind the arena.
    """
    # Each library needs a new name: one with a loaded name would not be loaded again.
    folder = Path(tempfile.mkdtemp(dir=folder))
    if obj:
        source = folder / "model.o"
        source.write_bytes(obj)
        library = libraries.load(source, ["-Wl,-z,notext"])
    else:
        library = libraries.load(made.write(folder), [*STRICT, *made.cflags, "-O0"])
    entry = getattr(library, made.module.entry)
    entry.restype = ctypes.c_int32
    memory = np.full(made.layout.size + _GUARD_BYTES, _GUARD, np.uint8)
    arena = memory[-memory.ctypes.data % 16 :]
    for number, values in zip(made.program.inputs, inputs, strict=True):
        raw = np.frombuffer(np.ascontiguousarray(values).tobytes(), np.uint8)
        assert raw.nbytes == made.program.values[number].nbytes
        offset = made.layout.values[number]
        arena[offset : offset + raw.nbytes] = raw
    assert entry(ctypes.c_void_p(arena.ctypes.data)) == 0
    assert (arena[made.layout.size :] == _GUARD).all(), "wrote behind the arena"
    return [_read(made, arena, number) for number in made.program.outputs]


def _read(made: BuiltModule, arena: npt.NDArray[np.uint8], number: int) -> Array:
    buffer, offset = made.program.values[number], made.layout.values[number]
    raw = arena[offset : offset + buffer.nbytes].tobytes()
    return np.frombuffer(raw, buffer.dtype.value)


def reference(model: bytes, rng: np.random.Generator) -> tuple[list[Array], list[Array]]:
    """Return random inputs of a TFLite model, and the outputs of LiteRT's reference kernels."""
    from ai_edge_litert.interpreter import Interpreter, OpResolverType

    interpreter = Interpreter(
        model_content=model, experimental_op_resolver_type=OpResolverType.BUILTIN_REF
    )
    interpreter.allocate_tensors()
    inputs = []
    for detail in interpreter.get_input_details():
        inputs.append(_random(rng, detail["shape"], np.dtype(detail["dtype"])))
        interpreter.set_tensor(detail["index"], inputs[-1])
    interpreter.invoke()
    return inputs, [interpreter.get_tensor(d["index"]) for d in interpreter.get_output_details()]


def _random(rng: np.random.Generator, shape: Sequence[int], dtype: np.dtype) -> Array:
    if dtype == np.float32:
        return rng.normal(0, 3, shape).astype(dtype)
    if dtype.name in ("int8", "uint8", "int16"):
        info = np.iinfo(dtype)
        return rng.integers(info.min, info.max + 1, shape).astype(dtype)
    low, high = {"bool": (0, 2), "int32": (1, 4), "int64": (1, 4)}[dtype.name]  # some divide
    return rng.integers(low, high, shape).astype(dtype)
