"""Compile the digits model for a Cortex-M4 board, as float and as int8, and compare the two there.

Both run every held-out digit in the simulator. The float module must be as accurate as the
reference; the int8 module must give the very numbers that TensorFlow Lite Micro gives on this host.
"""

from __future__ import annotations

import argparse
import os
import shlex
import sys
from dataclasses import dataclass
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import numpy as np
from ai_edge_litert.interpreter import Interpreter, OpResolverType
from numpy.typing import NDArray
from rich import box
from rich.console import Console
from rich.status import Status
from rich.table import Table

import tinymlaas

HERE = Path(__file__).parent
MODEL, DIGITS = HERE / "digits.onnx", HERE / "test_digits.npz"
INT8 = HERE / "digits_int8.tflite"  # what `tinymlaas quantize` makes of it
# Without a TFLM that rounds twice, as those before 16 December 2026 do, LiteRT stands in for it.
HAS_TFLM = find_spec("tflite_micro") is not None and version("tflite-micro") < "0.dev20261216"
# The compilers that could not win, and what `make demo` has already said.
HIDDEN_NOTE_CODES = ("did-not-race", "no-sandbox")

Array = NDArray[Any]


@dataclass(frozen=True)
class Side:
    """The results for one variant of the model, float or int8: the chosen module and its run.

    `judge` names the reference runtime on the host, and `expected` has its output for each digit.
    """

    title: str
    module: tinymlaas.CompiledModel
    ran: tinymlaas.RunReport
    judge: str
    expected: Array
    labels: Array

    @property
    def differences(self) -> Array:
        """For each digit, the largest difference between the module's numbers and the judge's."""
        got = np.array([outputs[0] for outputs in self.ran.outputs])
        return np.asarray(np.abs(got - self.expected).max(axis=1))

    @property
    def host_accuracy(self) -> float:
        """The share of digits that the judge gets right."""
        return float((self.expected.argmax(axis=1) == self.labels).mean())


class Spinner(Status, tinymlaas.Progress):
    """Shows on a terminal what the compilers are doing."""

    def stage(self, who: str, what: str) -> None:
        self.update(what)


def compiled(model: Path, board: str, directory: Path) -> tinymlaas.CompiledModel:
    """Compile `model` on this machine, and say whether the module is verified."""
    print(f"compiling   {model.name} for {board}", flush=True)
    with (spinner := Spinner("starting")):
        module = tinymlaas.compile(model, board, directory, farm="none", progress=spinner)
    for remark in module.remarks:
        if tinymlaas.code_of(remark) not in HIDDEN_NOTE_CODES:
            print(f"note: {remark}", file=sys.stderr)
    print(f"compiled    the module fits the board; its outputs are {module.report.verdict}")
    return module


def run_float(board: str, directory: Path, images: Array, labels: Array) -> Side:
    """Compile the model as it is and run the digits."""
    os.environ["ORT_DISABLE_TELEMETRY"] = "1"  # before its import
    import onnxruntime

    module = compiled(MODEL, board, directory)
    ran = tinymlaas.run_samples(module.path, DIGITS, len(labels))
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1  # else one for each core of the host, also in a container
    session = onnxruntime.InferenceSession(MODEL, options, providers=["CPUExecutionProvider"])
    expected = np.concatenate([session.run(None, {"x": image})[0] for image in images])
    return Side("float32", module, ran, f"onnxruntime {onnxruntime.__version__}", expected, labels)


def run_int8(board: str, directory: Path, images: Array, labels: Array) -> Side:
    """Compile the quantised model and run the digits."""
    module = compiled(INT8, board, directory)
    litert = Interpreter(str(INT8), experimental_op_resolver_type=OpResolverType.BUILTIN_REF)
    (given,), (taken,) = litert.get_input_details(), litert.get_output_details()
    scale, zero_point = given["quantization"]
    images = np.clip(np.floor(images / scale + 0.5) + zero_point, -128, 127).astype(np.int8)
    samples = directory / "test_digits_int8.npz"
    np.savez_compressed(samples, x=images, labels=labels)
    ran = tinymlaas.run_samples(module.path, samples)
    expected = []
    if HAS_TFLM:
        from tflite_micro import runtime

        tflm = runtime.Interpreter.from_file(str(INT8))
        for image in images:
            tflm.set_input(image, 0)
            tflm.invoke()
            expected.append(tflm.get_output(0).copy())
    else:
        litert.allocate_tensors()
        for image in images:
            litert.set_tensor(given["index"], image)
            litert.invoke()
            expected.append(litert.get_tensor(taken["index"]))
    judge = "tflite-micro" if HAS_TFLM else "ai-edge-litert"
    return Side("int8", module, ran, f"{judge} {version(judge)}", np.concatenate(expected), labels)


def comparison(sides: list[Side]) -> Table:
    """Return the table that sets the ways to run the digits side by side."""
    count, first = len(sides[0].labels), sides[0].ran
    reports = [side.module.report for side in sides]

    def share(right: float | None) -> str:
        return "–" if right is None else f"{right:.2%} ({round(right * count)} of {count})"

    def nearness(off: Array) -> str:
        same = (off == 0).sum()
        return f"bit-exact on {same} of {count}" if same else f"within {off.max():.1e}"

    def number(value: float | None, unit: str = "", digits: int = 0) -> str:
        return "–" if value is None else f"{value:,.{digits}f}{unit}"

    table = Table(box=box.SIMPLE_HEAD, title=f"{count} held-out digits", title_justify="left")
    table.add_column("")
    for side in sides:
        table.add_column(side.title, justify="right")
    for title, cells in {
        f"accuracy on the board's core, {first.level}": [share(s.ran.accuracy) for s in sides],
        "accuracy on this host": [share(side.host_accuracy) for side in sides],
        "  computed by": [side.judge for side in sides],
        "  outputs beside it": [nearness(side.differences) for side in sides],
        "flash, linked": [number(report.flash_bytes, " B") for report in reports],
        "RAM, linked, with the stack": [number(report.ram_bytes, " B") for report in reports],
        "instructions, simulated": [number(side.ran.instructions) for side in sides],
        f"time, {reports[0].cycle_level}": [number(r.milliseconds, " ms", 2) for r in reports],
    }.items():
        table.add_row(title, *cells)
    return table


def verdict(plain: Side, integer: Side) -> list[str]:
    """Return the demo's failed checks; the result is empty if all have passed."""
    wrong = [
        f"the {side.title} module is not as accurate as {side.judge}"
        for side in (plain, integer)
        if side.ran.accuracy != side.host_accuracy
    ]
    if HAS_TFLM and integer.differences.any():
        wrong.append(f"the int8 module differs from {integer.judge}")
    return wrong


def replace_read_only_home(directory: Path) -> str:
    """If home cannot be written, keep all files in `directory`; return the shell's setting."""
    if os.access(os.path.expanduser("~"), os.W_OK):
        return ""
    os.environ.setdefault("XDG_CACHE_HOME", str(directory.absolute() / "cache"))
    os.environ.setdefault("XDG_DATA_HOME", str(directory.absolute() / "data"))
    keys = os.environ.setdefault("TINYMLAAS_KEYS", str(directory.absolute() / "keys"))
    print(f"note: your home cannot be written, so the signing key is in {keys}", file=sys.stderr)
    return f"TINYMLAAS_KEYS={shlex.quote(keys)} "


def main() -> int:
    """Run the demo; the exit status is 0 if both modules compute what they must."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--board", default="nucleo-l4r5zi")
    parser.add_argument("--digits", type=int, default=360, help="how many test digits to run")
    parser.add_argument("-o", "--output", type=Path, default=Path("out"))
    asked = parser.parse_args()
    setting = replace_read_only_home(asked.output)
    with np.load(DIGITS) as data:  # pixels from 0 to 16
        images = data["x"][: asked.digits].astype(np.float32).reshape(-1, 1, 1, 8, 8)
        labels = data["labels"][: asked.digits]
    try:
        sides = [run(asked.board, asked.output, images, labels) for run in (run_float, run_int8)]
    except tinymlaas.TinymlaasError as error:
        print(*(f"error: {reason}" for reason in error.reasons), sep="\n", file=sys.stderr)
        return error.exit_code
    Console(width=None if sys.stdout.isatty() else 120).print(comparison(sides))
    for side in sides:
        print(f"{side.title:<11} {side.module.path}")
    module = shlex.quote(str(sides[-1].module.path))
    switch = " --no-sandbox" if os.environ.get("TINYMLAAS_UNSAFE_NO_SANDBOX") == "1" else ""
    print(f"check it    {setting}.venv/bin/tinymlaas verify {module} --rerun{switch}")
    for line in (wrong := verdict(*sides)):
        print(f"failed: {line}", file=sys.stderr)
    return 1 if wrong else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        os._exit(130)  # without waiting for the threads that wait for compilers
