"""Writes the reference page of which format works with which target and option.

Each cell is the scheduler's own decision for a small dense network, so it follows from what the
compilers declare. tests/integration/workers/compilers/test_combinations.py compiles the cells.
"""

# ruff: noqa: E501 - Markdown has a sentence a line

from __future__ import annotations

from dataclasses import dataclass

from scripts import reference_journeys
from tinymlaas.contract.accelerators import GPU
from tinymlaas.contract.compiler_names import TFLM_SOURCE
from tinymlaas.contract.front_ends.feature_keys import Features
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest, Window
from tinymlaas.contract.models.model import ModelFormat, ModelSummary, OperatorUse
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.scheduler.rules.rejections import find_rejection
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.registry import load_single_compiler


@dataclass(frozen=True)
class Target:
    """A compiler with the `kernels` that are tried, on one `board` of its kind of `hardware`."""

    hardware: str
    compiler: str
    kernels: str
    board: str = "nucleo-l4r5zi"


TARGETS = (
    Target("processor", "native", "portable"),
    Target("processor", "tvm", "alone"),
    Target("Cortex-M", "cmsis-nn", "arm"),
    Target("processor", "tflm", TFLM_SOURCE),
    Target("processor", "iree", "generated"),
    Target("processor", "emx", "generated"),
    Target("Ethos-U", "ethos-u", "generated", "corstone-300-u55-128"),
    Target("GPU", "gpu", "generated", "gpu"),
    Target("FPGA", "fpga", "generated", "icebreaker"),
)
FLOAT_ONNX = "float ONNX"
INT8_ONNX = "quantised ONNX"
FLOAT_TFLITE = "float TFLite"
INT8_TFLITE = "int8 TFLite"
FORMATS = {
    FLOAT_ONNX: (ModelFormat.ONNX, DType.FLOAT32, "Gemm"),
    INT8_ONNX: (ModelFormat.ONNX, DType.INT8, "Gemm"),
    FLOAT_TFLITE: (ModelFormat.TFLITE, DType.FLOAT32, "FULLY_CONNECTED"),
    INT8_TFLITE: (ModelFormat.TFLITE, DType.INT8, "FULLY_CONNECTED"),
}
PLAIN = "plain"
FEATURES = "--features"
STREAM = "--stream"
STATE = "--state"
MAX_LOSS = "--max-loss"
OPTIONS = (PLAIN, FEATURES, STREAM, STATE, MAX_LOSS)
YES = "yes"
QUANTISED = "as int8"
EMULATED = "in float"

# Why a cell says no, by the compiler and by whether the format or the option stands in the way.
_FORMAT = "format"
_OPTION = "option"
REASONS = {
    ("tflm", _FORMAT): "Without TFLM's source tree the module is source code that holds your file "
    "for TFLM's interpreter, which reads only TFLite.",
    ("tflm", _OPTION): "Without TFLM's source tree its interpreter cannot be compiled, so nothing "
    "can be built around it or run in a simulator.",
    ("gpu", _OPTION): "A job has neither a GPU nor a simulator of one, so it cannot measure the "
    "module's loss. Use `tinymlaas compress`, and compile the model that it writes.",
    ("emx", _FORMAT): "emx-onnx-cgen reads only ONNX and computes quantised layers in float, so "
    "it cannot give the results of TFLite's integer kernels.",
}

FEATURE_KEYS = {
    **{"kind": "mfcc", "like": "librosa", "sample_rate": 8000},
    **{"fft": 64, "hop": 32, "bands": 8, "coefficients": 6},
    **{"center": False, "top_db": False},
}
_FRAMES = TensorSpec(name="x", shape=(1, 4, 6), dtype=DType.FLOAT32)

_HEAD = """\
# Formats, targets and options

## Compilers

This table says which kind of model works with which compiler and option.
It is derived from the [abilities](plugin-interface.md#abilities) that the compilers declare, and a test compiles a small dense network for enough cells to cover every pair of target, format and option.
[Operators](operators.md) lists what each compiler takes beyond that network.

| cell | meaning |
| --- | --- |
| yes | you get a module that is checked against the reference on your own file |
| as int8 | the hardware or the library computes only integers: add `--calibration`, and `--accept-loss` if int8 harms a layer |
| in float | the compiler computes the integer layers in float, so [integer kernels win a race](../models/choose-a-compiler.md#who-races) |
| no | see the numbered reason below the table |
"""
_FOOT = """\
With [TFLM's source tree](../models/choose-a-compiler.md#cmsis-nn-and-tflm), `tflm` takes ONNX models and all options; the tests try that only with a stand-in for the tree.
`cmsis-nn` is tested with a stand-in for Arm's sources too.
"""


def _described(target: Target) -> CompilerDescription:
    """Return the description as if all tools were installed, but for TFLM's tree."""
    found = load_single_compiler(target.compiler).describe()
    if target.kernels in found.can.source_kernels:
        found = found.model_copy(
            update={"abilities": found.can.model_copy(update={"wrapped": False})}
        )
    return found.model_copy(update={"unavailable": {}})


def _summary(kind: str, option: str) -> ModelSummary:
    format, dtype, operator = FORMATS[kind]
    window = Window(inputs=(0,), axis=1, length=2, hop=1) if option == STREAM else None
    stream = Stream(asked=StreamRequest(), inputs=(), outputs=(), window=window)
    features = front_end(Features.model_validate(FEATURE_KEYS), _FRAMES, continuous=False, fpu=True)
    return ModelSummary(
        digest="",
        format=format,
        opset=None,
        inputs=(),
        outputs=(),
        operators=(OperatorUse(name=operator, dtype=dtype, indices=(0,)),),
        dtype=dtype,
        macs=0,
        weight_bytes=0,
        parameters=0,
        estimated_flash_bytes=0,
        estimated_ram_bytes=0,
        stream=stream if option in (STREAM, STATE) else None,
        front_end=features if option == FEATURES else None,
    )


def _takes(target: Target, kind: str, option: str) -> bool:
    board = catalog.get(target.board).capability_class()
    is_source = target.kernels in _described(target).can.source_kernels
    if option == MAX_LOSS and (is_source or board.accelerator == GPU):
        return False  # a loss is measured by running the module on its target or a simulator
    candidate = Candidate(_described(target), target.kernels)
    return find_rejection(candidate, _summary(kind, option), board) is None


def cell(target: Target, kind: str, option: str) -> str | tuple[str, str]:
    """Return how a combination works, or else the key of its reason in `REASONS`."""
    can = _described(target).can
    if _takes(target, kind, option):
        # One that converts quantised models has integer kernels, and emulates only rare layers.
        return EMULATED if can.emulates(_summary(kind, option)) and not can.converted_int8 else YES
    is_float = FORMATS[kind][1] is DType.FLOAT32
    if is_float and can.integers_only and _takes(target, INT8_TFLITE, option):
        return QUANTISED
    return target.compiler, _OPTION if _takes(target, kind, PLAIN) else _FORMAT


def page() -> str:
    """Return the page. A "no" for which no reason is written down raises KeyError."""
    reasons: dict[str, int] = {}

    def shown(found: str | tuple[str, str]) -> str:
        if isinstance(found, str):
            return found
        return f"no ({reasons.setdefault(REASONS[found], len(reasons) + 1)})"

    options = [each if each == PLAIN else f"`{each}`" for each in OPTIONS]
    rows = [["target", "compiler", "model", *options], ["---"] * (3 + len(OPTIONS))]
    for target in TARGETS:
        name = f"{target.compiler}/{target.kernels}".removesuffix("/generated")
        for kind in FORMATS:
            cells = (shown(cell(target, kind, option)) for option in OPTIONS)
            rows.append([target.hardware, f"`{name}`", kind, *cells])
    table = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    numbered = "".join(f"{number}. {reason}\n" for reason, number in reasons.items())
    return f"{_HEAD}\n{table}\n{numbered}\n{_FOOT}\n{reference_journeys.section()}"
