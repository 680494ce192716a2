"""A model and a board for which each objective has a winner of its own."""

import itertools
from pathlib import Path

import numpy as np
import pytest
from onnx import helper

from tests.integration.scheduler.services import service
from tests.support.models.builders import float_onnx
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateReport

SIZES = (8, 6, 4)


def dense_with_leaky_relu(folder: Path) -> Path:
    """Two small dense layers, then a leaky relu, for which integer kernels need a table."""
    rng = np.random.default_rng(1)
    nodes, constants, last = [], {}, "x"
    for number, (inputs, outputs) in enumerate(itertools.pairwise(SIZES)):
        weights = rng.standard_normal((inputs, outputs)).astype(np.float32) * 0.3
        biases = rng.standard_normal(outputs).astype(np.float32)
        constants |= {f"w{number}": weights, f"b{number}": biases}
        nodes += [helper.make_node("Gemm", [last, f"w{number}", f"b{number}"], [f"c{number}"])]
        nodes += [helper.make_node("Relu", [f"c{number}"], [f"r{number}"])]
        last = f"r{number}"
    nodes[-1] = helper.make_node("LeakyRelu", [nodes[-1].input[0]], ["y"], alpha=0.1)
    path = folder / "leaky.onnx"
    path.write_bytes(float_onnx(nodes, (1, SIZES[0]), (1, SIZES[-1]), constants))
    samples = rng.standard_normal((50, SIZES[0])).astype(np.float32)
    np.savez(folder / "samples.npz", x=samples)
    return path


@pytest.mark.slow
def test_latency_flash_and_ram_objectives_pick_different_winners(
    tmp_path: Path, cache: Path
) -> None:
    """Which compiler wins may change with the compilers, so only the figures are compared."""
    model = dense_with_leaky_relu(tmp_path)
    racing = service(tmp_path, cache)
    winners: dict[Objective, CandidateReport] = {}
    for objective in Objective:
        asked = Options(objective=objective, calibration=tmp_path / "samples.npz")
        done = racing.compile(model, "nucleo-l4r5zi", asked, tmp_path).result
        assert done.chosen is not None
        winners[objective] = done.candidates[done.chosen]
    fast, small, lean = (winners[objective] for objective in Objective)
    others = (small, lean)
    assert all(fast.cycles * 1.02 < other.cycles for other in others)
    assert all(small.flash_bytes * 1.02 < other.flash_bytes for other in (fast, lean))
    assert all(lean.ram_bytes * 1.02 < other.ram_bytes for other in (fast, small))
