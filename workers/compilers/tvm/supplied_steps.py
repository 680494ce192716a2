"""Turns TVM's output for a model, or for a part of one, into steps of a program."""

from __future__ import annotations

import re
from dataclasses import replace
from itertools import compress
from typing import Any

import tvm
from tvm.relax.analysis import has_reshape_pattern

from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.tensors import DType
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of
from tinymlaas.workers.compilers.tvm.c_expression import CodegenError, nbytes
from tinymlaas.workers.compilers.tvm.c_function import FunctionWriter, LoopFunction
from tinymlaas.workers.compilers.tvm.loop_lowering import lower
from tinymlaas.workers.compilers.tvm.relax_fusion import fuse
from tinymlaas.workers.compilers.tvm.schedule.machine import cost_model_for
from tinymlaas.workers.compilers.tvm.schedule.reschedule import reschedule


class TvmPartCompiler:
    """Compiles parts of one model with TVM; `kernels` collects their functions by C name.

    `emulated` collects the names of TFLite's quantised operators that are computed in float.
    """

    def __init__(self, target: CapabilityClass, switches: Switches) -> None:
        """Prepare to compile for `target`, with loops tiled for the objective in `switches`."""
        self._machine = cost_model_for(target, small=switches.objective == "flash")
        self._avr = family_of(target.core) is CoreFamily.AVR
        self.kernels: dict[str, LoopFunction] = {}
        self.emulated: set[str] = set()

    def compile_to_program(self, mod: tvm.IRModule) -> Program:
        """Compile a TVM Relax module into a program of C kernel calls. TVM's errors propagate."""
        mod = reschedule(fuse(mod), self._machine)
        main = _RelaxMainReader(mod)
        functions = lower(mod)
        kernels = dict[str, LoopFunction]()
        steps = []
        for called, inputs, outputs in main.calls:
            if called not in kernels:
                words = re.sub(r"[^A-Za-z0-9]+", "_", called)[:40].strip("_")
                name = f"k{len(self.kernels)}_{words}"
                writer = FunctionWriter(functions[called], avr=self._avr)
                self.kernels[name] = kernels[called] = writer.to_kernel(
                    name, len(inputs), len(outputs)
                )
            # The C function lacks the parameters that it does not use.
            used_inputs = tuple(compress(inputs, kernels[called].used))
            steps.append(Step(kernels[called].layer, used_inputs, outputs, called))
        return Program(main.values, tuple(steps), main.inputs, main.outputs).with_outputs_copied()


class _RelaxMainReader:
    """Reads a fused Relax ``main`` as `calls` of loop functions on numbered flat `values`.

    Raises:
        CodegenError: it contains more than such calls, reshapes and tuples.
    """

    def __init__(self, mod: tvm.IRModule) -> None:
        self._mod = mod
        main = mod["main"]
        self.values: dict[int, Value] = {}
        # Each call is the function's name, and the numbers of its inputs and of its outputs.
        self.calls: list[tuple[str, tuple[int, ...], tuple[int, ...]]] = []
        self._constants: dict[tuple[str, bytes], int] = {}  # equal ones share a value
        # For each Relax variable, the number of its tensor, or a tuple of such numbers.
        self._bound: dict[Any, Any] = {
            param: self._add(_flat_value(param.ty)) for param in main.params
        }
        self.inputs = tuple(self._bound.values())
        for block in main.body.blocks:
            for binding in block.bindings:
                self._bound[binding.var] = self._resolve_expression(binding.value)
        self.outputs = _flatten(self._resolve_expression(main.body.body))

    def _add(self, value: Value) -> int:
        self.values[len(self.values)] = value
        return len(self.values) - 1

    def _resolve_expression(self, expr: Any) -> Any:
        """Resolve a Relax expression to the number of its tensor, or to a tuple of such numbers."""
        if expr in self._bound:
            return self._bound[expr]
        match kind := type(expr).__name__:
            case "Tuple":
                return tuple(map(self._resolve_expression, expr.fields))
            case "TupleGetItem":
                return self._resolve_expression(expr.tuple_value)[expr.index]
            case "GenericConst":
                value = _flat_value(expr.ty)
                data = expr.value.numpy().reshape(-1)
                if (key := (str(data.dtype), data.tobytes())) not in self._constants:
                    self._constants[key] = self._add(replace(value, data=data))
                return self._constants[key]
            case "Call":
                return self._read_call(expr)
        raise CodegenError(f"needs a Relax {kind} expression, which cannot be translated to C")

    def _read_call(self, expr: Any) -> Any:
        """Record a Relax call, and return the number of its result, or a tuple of such numbers."""
        op = str(getattr(expr.op, "name", expr.op))
        if op == "relax.reshape":
            return self._resolve_expression(expr.args[0])
        if op != "relax.call_tir":
            raise CodegenError(f"uses the operation {op}, for which there are no loops")
        # The arguments of call_tir are the loop function, and the tuple of its inputs.
        inputs = _flatten(self._resolve_expression(expr.args[1]))
        results = [_flat_value(ty) for ty in getattr(expr.ty, "fields", [expr.ty])]
        if len(inputs) == 1 and has_reshape_pattern(self._mod[expr.args[0]]):
            source = self.values[inputs[0]]
            if (source.shape, source.dtype) == (results[0].shape, results[0].dtype):
                return inputs[0]  # it only copies all elements in order
        outputs = tuple(map(self._add, results))
        self.calls.append((str(expr.args[0].name_hint), inputs, outputs))
        return outputs if hasattr(expr.ty, "fields") else outputs[0]


def _flat_value(ty: Any) -> Value:
    """Convert a Relax tensor type to a one-dimensional value, of bytes if its type is unusual."""
    size = nbytes(getattr(getattr(ty, "shape", None), "values", [None]), ty.dtype)
    dtype = DType(str(ty.dtype)) if str(ty.dtype) in set(DType) else DType.UINT8
    return Value("", (size // dtype.itemsize,), dtype)


def _flatten(value: Any) -> tuple[int, ...]:
    return sum(map(_flatten, value), ()) if isinstance(value, tuple) else (value,)
