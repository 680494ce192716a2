"""``python -m tests.fuzz.graphs.updatable FIRST COUNT``: any weights run in an updatable module.

Each random architecture is drawn twice, with other weights and inputs, and so with other scales.
Both must give the same C, and the first's code must compute the second as the reference does.
"""

from __future__ import annotations

import sys
import tempfile
from collections import Counter
from pathlib import Path

import numpy as np

from tests.fuzz.graphs import cases, onnx_moves, tflite_moves
from tests.fuzz.graphs.__main__ import Apart
from tests.fuzz.graphs.comparison import difference
from tests.fuzz.graphs.graph import Graph, NoReference
from tests.support.updatable import Training, add_entries
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.module.weights_layout import LAYOUT_FILE, WeightsLayout
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.verification.output_verification import promises_exactness
from tinymlaas.workers.compilers.native import plugin as native
from tinymlaas.workers.compilers.native.compile_model import encode_model

RIGHT, LEFT_OUT = "right", "left out"
_TARGETS = ("m4", "m4", "m55", "m0+", "rv32", "m7", "rv32f", "host")
_OPTIONS = ({}, {}, {}, {"objective": "flash"}, {"objective": "ram"}, {"specialise": "off"})


def draw_graph(number: int, training: int) -> Graph:
    """Return the architecture `number` with the weights of one `training`."""
    moves = (tflite_moves, onnx_moves)[number % 2]
    rng = Training(number, training, extreme=(number // 2 + training) % 3 > 0)
    return moves.grown(rng, quantised=number % 7 > 1, mixed=number % 5 == 0)


def _describe(graph: Graph) -> object:
    shapes = {name: np.shape(array) for name, array in graph.constants.items()}
    return repr(graph.nodes), graph.inputs, graph.outputs, shapes


def _compile(graph: Graph, number: int, folder: Path, *, updatable: bool = True):
    found, rng = inspect(graph.file(), "model"), np.random.default_rng(number)
    options = _OPTIONS[rng.integers(len(_OPTIONS))] | {
        "weights-block": "on" if updatable else "none"
    }
    task = CompileTask(
        name="net",
        model="model",
        format=found.format,
        summary=found.summary,
        target=cases.TARGETS[_TARGETS[rng.integers(len(_TARGETS))]],
        kernels="portable",
        options=options,
    )
    folder.mkdir()
    return task, found.model, native.compile(task, found.model, folder)


def judge(number: int) -> str:
    """Return `RIGHT`, `LEFT_OUT` if there is no pair of models, or else what is wrong."""
    first, second = draw_graph(number, 0), draw_graph(number, 1)
    if _describe(first) != _describe(second):  # the generator went by a value
        return LEFT_OUT
    with tempfile.TemporaryDirectory() as name:
        one, other = Path(name, "first"), Path(name, "second")
        try:
            for graph in (first, second):
                graph.reference()(graph.samples()[0])
            _, _, compiled = _compile(first, number, one)
            task, model, _ = _compile(second, number, other)
        except NoReference:
            return LEFT_OUT
        except Rejection as error:
            return f"not compiled: {error}" if "--updatable" in str(error) else LEFT_OUT
        layout = WeightsLayout.model_validate_json((one / LAYOUT_FILE).read_text())
        try:
            constants = encode_model(layout, model, task.format, task.summary)
        except Rejection as error:
            return f"refused: {error}"
        for file in ("model.c", LAYOUT_FILE):
            if (one / file).read_text() != (other / file).read_text():
                return f"{file} differs"
        add_entries(one / "model.c", constants, "net", "other")
        compiled = compiled.model_copy(update={"entry": "other_run", "init": "other_setup"})
        got = cases.run_here(task, compiled, one, second.samples())
    found = difference(second, got)
    if not found and promises_exactness(native.describe(), task.summary, task.kernels):
        found = cases.unlike_tflm(second, got)
    return found or RIGHT


def _judge_or_describe_error(number: int) -> str:
    try:
        return judge(number)
    except Exception as error:
        return f"{type(error).__name__}: {error}"


def main() -> int:
    first, count = map(int, sys.argv[1:])
    apart, verdicts = Apart(), Counter[str]()
    for number in range(first, first + count):
        verdict = apart(_judge_or_describe_error, number) or "the process died"
        if verdict not in (RIGHT, LEFT_OUT):
            print(number, verdict[:250], flush=True)
            verdict = "failed"
        verdicts[verdict] += 1
    apart.close()
    print(dict(verdicts))
    return int(verdicts["failed"] > 0)


if __name__ == "__main__":
    sys.exit(main())
