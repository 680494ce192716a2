"""An output that a last DEQUANTIZE makes may differ by as many steps as its integers may."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.workers.build.networks import build_with
from tests.support.workers.build.planted import Misled
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.reference.mixed_models import find_dequantised_steps
from tinymlaas.module.verify.replay.archive_run import replay_golden
from tinymlaas.storage import keys

UNITS = 8
STEP = 1 / 32
INTEGERS, DEQUANTISED, RESHAPED, FLOAT_INPUT, FLOAT_COPY = 3, 4, 6, 7, 8


def dense(outputs: tuple[int, ...], off_by_steps: int = 0, gain: float = 1.0) -> bytes:
    """An int8 dense layer, whose result is dequantised, beside floats that are only scaled."""
    shape = (1, UNITS)
    weights = np.random.default_rng(0).integers(-60, 61, (UNITS, UNITS), "i1")
    tensors = [
        Tensor(shape, "int8", scale=STEP),
        Tensor(weights.shape, "int8", weights, 1 / 128),
        Tensor((UNITS,), "int32", np.full(UNITS, 128 * off_by_steps, "i4"), STEP / 128),
        Tensor(shape, "int8", scale=STEP),
        Tensor(shape),
        Tensor((1,), "int32", np.int32([UNITS])),
        Tensor((UNITS,)),
    ]
    operators = [
        Op("FULLY_CONNECTED", [0, 1, 2], [INTEGERS], "FullyConnectedOptions"),
        Op("DEQUANTIZE", [INTEGERS], [DEQUANTISED]),
        Op("RESHAPE", [DEQUANTISED, 5], [RESHAPED]),
    ]
    if FLOAT_COPY not in outputs:
        return build(tensors, operators, [0], outputs)
    tensors += [Tensor(shape), Tensor(shape), Tensor((1,), data=np.float32([gain]))]
    operators.append(Op("MUL", [FLOAT_INPUT, 9], [FLOAT_COPY], "MulOptions"))
    return build(tensors, operators, [0, FLOAT_INPUT], outputs)


class WithoutPromise(Misled):
    """A compiler that translates a twin of the model, and does not promise TFLM's bits."""

    def describe(self):
        description = super().describe()
        operators = tuple(row.model_copy(update={"exact": False}) for row in description.operators)
        return description.model_copy(update={"operators": operators})


def build_twin(cache, outputs, **fault):
    compiler = WithoutPromise("native", dense(outputs, **fault))
    return build_with(compiler, dense(outputs), "net.tflite", cache, "portable", "host")[:2]


def test_only_dequantised_outputs_and_their_reshapes_have_steps():
    model = dense((INTEGERS, DEQUANTISED, RESHAPED, FLOAT_COPY))
    assert find_dequantised_steps(model) == (None, STEP, STEP, None)


@pytest.mark.parametrize(
    "outputs", [pytest.param((DEQUANTISED,), marks=pytest.mark.slow), (INTEGERS, RESHAPED)], ids=str
)
def test_dequantised_output_may_be_a_step_off_also_when_it_is_run_again(outputs, cache):
    outcome, store = build_twin(cache, outputs, off_by_steps=1)
    assert outcome.report.verdict == "near", outcome.report.reasons
    archive = read_archive(store.get(keys.module_archive(outcome.archive_digest)))
    assert replay_golden(archive, cache).numerics.max_rel_error > 1e-3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outputs", "fault"),
    [((DEQUANTISED,), {"off_by_steps": 60}), ((DEQUANTISED, FLOAT_COPY), {"gain": 1.01})],
    ids=["too many steps", "a float output beside it"],
)
def test_other_differences_still_fail(outputs, fault, cache, expected_defects):
    outcome, _ = build_twin(cache, outputs, **fault)
    assert outcome.report.status == "failed"
    assert "different results" in outcome.report.reasons[0]
