"""A module of the compiler `tflm` guards the model's variables against NaN and overflows."""

import ctypes
import os
import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.stateful_models import tally
from tests.support.compiler.operators.options import AddOptions, VarHandleOptions
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.optional import needs, optional
from tests.support.workers.compilers.tflm import fake_tree
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import ArenaTensor, CompileTask
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.summary import summarise
from tinymlaas.module.toolchain.c_interface import generate_header
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.tflm import plugin, source_tree
from tinymlaas.workers.compilers.tflm.cpp_source import FiniteChecks, TflmModule, generate_source
from tinymlaas.workers.compilers.tflm.finite_checks import find_finite_checks

needs("tflite_micro", "tflm")

TREE = os.environ.get("TINYMLAAS_TEST_TFLM")
ROW = T((1, 3), "float32")
NOT_FINITE = -1000


def model_with_variable(kind: str) -> bytes:
    model = Model()
    reading = model.input(ROW)
    handle = model.add(T((), "resource"))
    model.operators.append(Op("VAR_HANDLE", (), (handle,), VarHandleOptions("", "sum")))
    before = model.op("READ_VARIABLE", (handle,), ROW)

    def add(one: int, other: int) -> int:
        return model.op("ADD", (one, other), ROW, AddOptions(0, False))

    if kind == "missing values":
        is_missing = model.op("NOT_EQUAL", (reading, reading), T((1, 3), "bool"))
        reading = model.op("SELECT_V2", (is_missing, before, reading), ROW)
    elif kind == "infinite constant":
        reading = add(reading, model.add(T((1, 3), "float32", data=np.float32([[0, 0, np.inf]]))))
    total = add(before, reading)
    kept = reading if kind == "delay" else total
    if kind == "square":  # TFLM's ADD saturates, so a sum alone never overflows
        kept = model.op("SQUARE", (total,), ROW)
    model.operators.append(Op("ASSIGN_VARIABLE", (handle, kept), ()))
    if kind == "mask":
        total = model.op("SOFTMAX", (add(total, model.input(ROW)),), ROW)
    model.outputs.append(total)
    return model.to_bytes()


def load_module(folder: Path, arena_bytes: int, output_offset: int, *words: object):
    """Build model.cc, and return a function from a reading to the status and the output."""
    command = ["g++", "-std=c++17", "-shared", "-fPIC", "-fno-exceptions", "-ffinite-math-only"]
    subprocess.run([*command, *words, "-o", "net.so"], cwd=folder, check=True)
    library = ctypes.CDLL(str(folder / "net.so"))
    arena = np.zeros(arena_bytes // 4, np.float32)
    assert library.net_start(arena.ctypes) == 0

    def run(*reading: float) -> tuple[int, list[float]]:
        arena[: len(reading)] = reading
        return library.net_run(arena.ctypes), arena[output_offset // 4 :][: len(reading)].tolist()

    return run


@pytest.mark.parametrize(
    ("kind", "inputs", "states"),
    [
        ("sum", (0,), 1),
        ("delay", (0,), 0),
        ("missing values", (), 1),
        ("mask", (0,), 1),
        ("infinite constant", (0,), 0),
    ],
)
def test_only_tensors_that_must_be_finite_are_checked(kind: str, inputs: tuple, states: int):
    checks = find_finite_checks(model_with_variable(kind))
    assert (checks.inputs, len(checks.states)) == (inputs, states)


@pytest.mark.parametrize(
    ("kind", "promises"),
    [
        ("sum", [True, True]),
        ("missing values", [False, True]),
        ("infinite constant", [True, False]),
    ],
)
def test_header_promises_only_the_checks_that_the_module_has(kind: str, promises, tmp_path):
    data = model_with_variable(kind)
    task = CompileTask(
        name="net",
        model="model.tflite",
        format=ModelFormat.TFLITE,
        summary=summarise(data, ModelFormat.TFLITE),
        target=catalog.get("nucleo-l4r5zi").capability_class(),
        kernels=plugin.describe().kernels[0],
    )
    header = generate_header("net", plugin.compile(task, data, tmp_path))
    assert ["has NaN" in header, "has overflowed" in header] == promises
    assert "NET_STATE_BYTES" not in header


def test_integer_model_has_no_checks():
    assert find_finite_checks(tally()) == FiniteChecks()


def test_bad_input_does_not_reach_the_interpreter(tmp_path):
    spec = TensorSpec(name="x", shape=(fake_tree.BYTES // 4,), dtype=DType.FLOAT32)
    given, result = ([ArenaTensor(spec=spec, offset=offset)] for offset in (0, 32))
    checks = FiniteChecks(inputs=(0,))
    module = TflmModule("net", b"TFL3", ["AddReshape"], given, result, 0, 64, 800, 512, checks)
    (fake_tree.make(tmp_path) / "model.cc").write_text(generate_source(module))
    flags = ("-O2", "-Wall", "-Wextra", "-Werror", "-I.", "-Ithird_party/flatbuffers/include")
    sources = ("model.cc", "tensorflow/lite/micro/micro_interpreter.cc")
    run = load_module(tmp_path, 1312, 32, *flags, *sources)
    for bad in (np.nan, np.inf, -np.inf):
        status, output = run(1, 2, 3, 4, 5, bad)
        assert status == NOT_FINITE
        assert np.isnan(output).all()
        assert run(1, 2, 3, 4, 5, 6) == (0, [1, 2, 3, 4, 5, 6])


@pytest.mark.slow
@pytest.mark.skipif(not TREE, reason=optional("TINYMLAAS_TEST_TFLM names no tree"))
def test_bad_input_keeps_a_variable_and_an_overflow_resets_it(tmp_path, monkeypatch):
    monkeypatch.setenv(source_tree.VARIABLE, TREE)
    data = model_with_variable("square")
    task = CompileTask(
        name="net",
        model="model.tflite",
        format=ModelFormat.TFLITE,
        summary=summarise(data, ModelFormat.TFLITE),
        target=catalog.get("host").capability_class(),
        kernels="reference",
    )
    made = plugin.compile(task, data, tmp_path)
    words = (*made.cflags, *(f"-I{each}" for each in made.include_dirs), *made.sources)
    run = load_module(tmp_path, made.arena.size, made.outputs[0].offset, *words)
    assert run(1, 2, 3) == (0, [1, 2, 3])
    assert run(1, 2, np.nan)[0] == NOT_FINITE
    assert run(1, 2, 3) == (0, [2, 6, 12])
    assert run(1, 2, 1e30)[0] == NOT_FINITE  # only the variable overflows, not the output
    assert run(1, 2, 3) == (0, [1, 2, 3])
