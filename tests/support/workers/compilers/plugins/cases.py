"""Small ONNX models and tasks for the compiler contract, and a way to run what comes out."""

import ctypes
import subprocess
from pathlib import Path

import numpy as np

from tests.support.scheduler.facts import summary_of
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.models.model import ModelFormat, OperatorUse
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.sandbox import job_files
from tinymlaas.workers.compilers.interface import CompilerOutput

SHAPE = (2, 3, 4)


def model_of(operators: list[str], shape: tuple[int, ...] = SHAPE) -> bytes:
    """Return an ONNX model that applies `operators` in turn; two-input ones also take `b`."""
    from onnx import TensorProto, helper

    nodes, last = [], "a"
    for index, operator in enumerate(operators):
        inputs = [last, "b"] if operator in ("Add", "Mul", "Sub") else [last]
        last = "y" if index == len(operators) - 1 else f"t{index}"
        nodes.append(helper.make_node(operator, inputs, [last]))
    values = [helper.make_tensor_value_info(n, TensorProto.FLOAT, shape) for n in ("a", "b")]
    result = helper.make_tensor_value_info("y", TensorProto.FLOAT, shape)
    graph = helper.make_graph(nodes, "g", values, [result])
    opset = [helper.make_opsetid("", 17)]
    return helper.make_model(graph, opset_imports=opset, ir_version=8).SerializeToString()


def task_of(operators: list[str], core: Core = Core.HOST, dtype: DType = DType.FLOAT32):
    """Return the task for `model_of(operators)`."""
    spec = {name: TensorSpec(name=name, shape=SHAPE, dtype=dtype) for name in ("a", "b", "y")}
    data = model_of(operators)
    summary = summary_of(
        digest=sha256(data),
        inputs=(spec["a"], spec["b"]),
        outputs=(spec["y"],),
        operators=tuple(OperatorUse(name=o, dtype=dtype, indices=(0,)) for o in operators),
        dtype=dtype,
    )
    task = CompileTask(
        name="tiny",
        model="model.onnx",
        format=ModelFormat.ONNX,
        summary=summary,
        target=CapabilityClass(core=core),
    )
    return task, data


def run_on_host(folder: Path, made: CompilerOutput, inputs: list[np.ndarray]) -> list[np.ndarray]:
    """Build the compiler's output with the host's gcc in `folder`, and run its entry once."""
    compiled, out, library = made.compiled, folder / "out", folder / "lib.so"
    job_files.write(out, made.files)
    sources = [str(out / s) for s in compiled.sources] + [str(out / o) for o in compiled.objects]
    includes = [f"-I{out / d}" for d in compiled.include_dirs]
    command = ["gcc", "-std=c11", "-O1", "-shared", "-fPIC", *compiled.cflags, *includes]
    subprocess.run([*command, *sources, "-lm", "-o", str(library)], check=True)
    raw = np.zeros(compiled.arena.size + 64, np.uint8)
    start = -raw.ctypes.data % compiled.arena.alignment
    arena = raw[start : start + compiled.arena.size]
    loaded = ctypes.CDLL(str(library))
    pointer = ctypes.c_void_p(arena.ctypes.data)
    for tensor, value in zip(compiled.inputs, inputs, strict=True):
        arena[tensor.offset : tensor.offset + value.nbytes] = np.frombuffer(value.tobytes(), "u1")
    if compiled.init:
        assert getattr(loaded, compiled.init)(pointer) == 0
    assert getattr(loaded, compiled.entry)(pointer) == 0
    return [
        np.frombuffer(arena[t.offset : t.offset + t.spec.nbytes].tobytes(), t.spec.dtype).reshape(
            t.spec.shape
        )
        for t in compiled.outputs
    ]
