"""Measures `--int8-weights`: a denoiser beside its float module, and layers beside CMSIS-NN's.

    python benchmarks/int8_weights.py dtln model_1.onnx [--speech FILE.wav]
    TINYMLAAS_CMSIS_NN_ROOT=… python benchmarks/int8_weights.py layers

`model_1.onnx` is the first stage of DTLN (github.com/breizhn/DTLN). Its error is measured over
2,000 calls in a row, against onnxruntime with the float model. The speech is 16 kHz mono; by
default espeak-ng synthesises it. Cycles are modelled, with the waits for each board's flash.
"""

from __future__ import annotations

import argparse
import io
import subprocess
import sys
import tempfile
import wave
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import layer_sweep
import numpy as np

import tinymlaas
from tests.support.compiler.module_batch import Batches
from tests.support.models.tflite.layer_cases import Layers, Written
from tinymlaas.compiler.pipeline import assemble, to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.float_origin import INT8_WEIGHTS_MARK
from tinymlaas.models.int8_weights import change_matrices, round_rows
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import summarise
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.source_trees.arm_tree import configured_tree

_BOARDS = "nucleo-l4r5zi,nucleo-h743zi,mps3-an547"
_CALLS = 2000
_RATE = 16_000
_FRAME = 512
_HOP = 128
_TEXT = (
    "A small device listens to the room all day. It removes the noise of the fan and of the "
    "street, and it passes on what people say. Nobody restarts it, so an error that grows with "
    "time would spoil the sound by the evening. That is why we play a long recording, and compare "
    "every answer with that of the original network."
)
_SHAPES = ((257, 512), (128, 512), (128, 257), (32, 32))  # DTLN's matrices, and a small one
_ROUNDED = "int8 weights"


def read_speech(file: Path | None) -> np.ndarray:
    """Return speech at `_RATE` with a peak of 0.5, repeated to the length of the measurement."""
    content = (
        file.read_bytes() if file else subprocess.check_output(["espeak-ng", "--stdout", _TEXT])
    )
    with wave.open(io.BytesIO(content)) as opened:
        audio = np.frombuffer(opened.readframes(1 << 20), "<i2")
        audio = np.fft.irfft(np.fft.rfft(audio), len(audio) * _RATE // opened.getframerate())
    return np.resize(0.5 * audio / np.abs(audio).max(), _FRAME + _HOP * (_CALLS - 1))


def measure_errors(
    model: Path, module: tinymlaas.CompiledModel, file: Path | None
) -> Iterator[str]:
    """Yield the module's RMS error, as a share of the masks' deviation, at three noise levels."""
    speech = read_speech(file)
    session = ort.InferenceSession(model)
    names = [each.name for each in session.get_inputs()]
    for decibels in (0, 10, 30):
        noise = np.random.default_rng(0).normal(0, speech.std(), speech.size) / 10 ** (
            decibels / 20
        )
        frames = np.lib.stride_tricks.sliding_window_view(speech + noise, _FRAME)[::_HOP]
        spectra = np.abs(np.fft.rfft(frames)).astype(np.float32)[:, None]
        state = np.zeros((1, 2, 128, 2), np.float32)
        masks = []
        for spectrum in spectra:
            mask, state = session.run(None, {names[0]: spectrum[None], names[1]: state})
            masks.append(mask)
        errors = np.ravel(module.predict(spectra, sequence=True)) - np.ravel(masks)
        yield f"error at {decibels} dB SNR: {np.sqrt(np.mean(errors**2)) / np.std(masks):.2%}"


def measure_denoiser(model: Path, boards: list[str], speech: Path | None) -> Iterator[str]:
    """Yield the sizes and cycles of both modules on each board, and the errors on the first."""
    for board in boards:
        for int8_weights in (False, True):
            module = tinymlaas.compile(
                model,
                board,
                state="1=1",
                compiler="native",
                options={"objective": "latency"},
                int8_weights=int8_weights,
            )
            report = module.report
            yield (
                f"{board:<20} {_ROUNDED if int8_weights else 'float':<13}"
                f"{report.flash_bytes:>10,} B flash {report.ram_bytes:>7,} B RAM"
                f"{report.cycles or 0:>11,} cycles"
            )
        if board == boards[0]:
            yield from measure_errors(model, module, speech)


def make_case(inputs: int, units: int, dtype: str) -> layer_sweep.Case:
    """Return a dense layer, with an input and the reference's result."""
    random = np.random.default_rng(0)
    graph = Layers(random, "float32" if dtype == _ROUNDED else dtype)
    result = graph.dense(graph.input(1, inputs), units)
    data = graph.file(result)
    if dtype == _ROUNDED:
        data = change_matrices(data, ModelFormat.TFLITE, round_rows, INT8_WEIGHTS_MARK)
    summary = summarise(data, ModelFormat.TFLITE)
    program = to_program(to_graph(data, summary.format, Switches()), Switches(), summary)
    given = layer_sweep.draw_inputs(program, random)
    expected = open_reference(data, summary.format, summary.dtype).run(given)
    return layer_sweep.Case(
        ("dense", dtype, ""), data, Written(result), program, given, expected, False
    )


def measure_layers(boards: list[str], folder: Path) -> Iterator[str]:
    """Yield the cycles of our layers, and of CMSIS-NN's int8 and int16 ones of the same shapes."""
    ours, int8, int16 = (
        [make_case(*shape, dtype) for shape in _SHAPES] for dtype in (_ROUNDED, "int8", "int16")
    )
    tree = configured_tree()
    yield f"{'':<36}{_ROUNDED:>15}{'CMSIS-NN int8':>15}{'CMSIS-NN int16':>15}"
    for name in boards:
        board = catalog.get(name)
        target = board.capability_class()
        built = {
            x: assemble(x.program, f"layer{n}_run", target, Switches()) for n, x in enumerate(ours)
        }
        if tree is not None:
            built |= layer_sweep.build_with_arms_kernels([*int8, *int16], target, tree)
        runs = Batches(board, folder / name, tree).run([(built[x], x.inputs) for x in built])
        cells = {
            case: f"{run.cycles:,}" if case.is_right(run) else "WRONG"
            for case, run in zip(built, runs, strict=True)
        }
        for (inputs, units), *cases in zip(_SHAPES, ours, int8, int16, strict=True):
            label = f"{name} {inputs} to {units}"
            yield f"{label:<36}" + "".join(f"{cells.get(each, '–'):>15}" for each in cases)


def main() -> None:
    """Print the table that the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("table", choices=("dtln", "layers"))
    parser.add_argument("model", nargs="?", type=Path, default=Path("model_1.onnx"))
    parser.add_argument("--boards", default=_BOARDS)
    parser.add_argument("--speech", type=Path)
    asked = parser.parse_args()
    boards = asked.boards.split(",")
    with tempfile.TemporaryDirectory() as folder:
        if asked.table == "dtln":
            lines = measure_denoiser(asked.model, boards, asked.speech)
        else:
            lines = measure_layers(boards, Path(folder))
        for line in lines:
            print(line, flush=True)


if __name__ == "__main__":
    main()
