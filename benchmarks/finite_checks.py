"""Measures what the tests for NaN and infinity cost the benchmarks' models with state or a stream.

    python -m benchmarks.finite_checks [--boards A,B] [--dtln model_1.onnx]

Each model is built with and without the tests, and its cycles are modelled.
Models with integer inputs and states have no tests, and are left out.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from tests.support.compiler.module_batch import Batches, Run
from tests.support.compiler.stream.small_streams import write_classifier
from tests.support.faults.self_tests import make_alarm, make_slow_alarm
from tinymlaas.compiler.emit import source
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.pipeline import assemble, to_graph, to_program
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.models.summary import inspect
from tinymlaas.targets import catalog
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary


def list_models(folder: Path, dtln: Path | None) -> Iterator[tuple[str, bytes, StreamRequest]]:
    """Yield the float models of int8_weights, update_pauses, state_drift and self_tests."""
    if dtln:
        yield "DTLN", dtln.read_bytes(), StreamRequest(state={"1": "1"})
    for kind, units in (("GRU", 72), ("GRU", 16), ("LSTM", 16)):
        options = write_classifier(folder / "net.onnx", kind, units, seed=1)
        yield f"{kind} of {units}", (folder / "net.onnx").read_bytes(), StreamRequest(**options)
    yield "long_fp32", make_alarm(0, frames=50).model, StreamRequest(hop=1, axis=2)
    yield "slow_fp32", make_slow_alarm(0).model, StreamRequest(state={})


def lower_model(model: bytes, request: StreamRequest) -> Program:
    """Return the program of a model with its state or stream."""
    found = add_stream_summary(inspect(model, "model"), request)
    return to_program(to_graph(found.model, found.format, Switches()), Switches(), found.summary)


def run_programs(programs: list[Program], board: str, folder: Path) -> list[Run]:
    """Run one inference of each program, on the same random input at each call."""
    device = catalog.get(board)
    random = np.random.default_rng(0)
    jobs = [
        (
            assemble(program, f"net{at}_run", device.capability_class(), Switches()),
            [random.normal(size=program.values[n].shape).astype("f4") for n in program.inputs],
        )
        for at, program in enumerate(programs)
    ]
    return list(Batches(device, folder).run(jobs))


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--boards", default="nucleo-l4r5zi,rpi-pico")
    parser.add_argument("--dtln", type=Path, metavar="FILE")
    asked = parser.parse_args()
    with TemporaryDirectory() as temporary:
        folder = Path(temporary)
        models = list(list_models(folder, asked.dtln))
        programs = [lower_model(model, request) for _, model, request in models]
        for board in asked.boards.split(","):
            checked = run_programs(programs, board, folder)
            with mock.patch.multiple(
                source, find_checked_inputs=lambda _: [], find_checked_states=lambda _: []
            ):
                unchecked = run_programs(programs, board, folder)
            for (name, *_), run, bare in zip(models, checked, unchecked, strict=True):
                if not np.array_equal(run.outputs[0], bare.outputs[0]):
                    raise SystemExit(f"{name}: the tests change the answer")
                cost = run.cycles - bare.cycles
                print(
                    f"{board:<16}{name:<12}{bare.cycles:>12,}{cost:>+8,}{cost / bare.cycles:>8.1%}"
                )


if __name__ == "__main__":
    main()
