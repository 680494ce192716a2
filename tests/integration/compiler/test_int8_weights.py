"""The kernels of int8 weights give onnxruntime's results for the rounded model, on each core."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler import rounded_networks as networks
from tests.support.compiler.module_batch import Batches
from tests.support.compiler.operators.simulate import simulate
from tests.support.optional import optional
from tinymlaas.compiler.switches import Switches
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect
from tinymlaas.targets import catalog, xtensa
from tinymlaas.workers.compilers.native.compile_model import build

_S3 = "esp32-s3-devkitc-1"
_BOARDS = ("nucleo-l4r5zi", "nucleo-h743zi", "mps3-an547", "rpi-pico", _S3)


@pytest.fixture
def run(tmp_path):
    """Yields the module's and the reference's output for each model and function that fills it."""

    def run_cases(board, cases, objective="latency"):
        if board == _S3:
            return [run_on_s3(*case, tmp_path / str(n)) for n, case in enumerate(cases)]
        profile = catalog.get(board)
        jobs = []
        expected = []
        for number, (model, fill) in enumerate(cases):
            found = inspect(networks.with_int8_weights(model), "model")
            built = build(
                found.model,
                f"m{number}_run",
                profile.capability_class(),
                Switches(objective),
                fmt=found.format,
                summary=found.summary,
            )
            assert any(each.data.dtype == np.int8 for each in built.module.constants())
            inputs = [fill(found.summary.inputs[0].shape).astype(np.float32)]
            jobs.append((built, inputs))
            expected.append(OnnxReference(found.model).run(inputs)[0].ravel())
        got = [each.outputs[0] for each in Batches(profile, tmp_path).run(jobs)]
        return list(zip(got, expected, strict=True))

    return run_cases


def run_on_s3(model, fill, folder):
    if not xtensa.tools_installed():
        pytest.skip(optional("this distribution has no clang-22"))
    found = inspect(networks.with_int8_weights(model), "model")
    inputs = [fill(found.summary.inputs[0].shape).astype(np.float32)]
    _, ran = simulate(found.model, catalog.get(_S3).capability_class(), folder, [inputs])
    assert "ee.vmulas" in (folder / "out/model.c").read_text()
    return np.ravel(ran.outputs[0]), OnnxReference(found.model).run(inputs)[0].ravel()


def noise(shape):
    return np.random.default_rng(0).normal(size=shape)


def assert_close(results):
    for number, (got, expected) in enumerate(results):
        assert np.abs(got - expected).max() <= 1e-4 * np.ptp(expected), f"case {number}"


@pytest.mark.wide("nucleo-l4r5zi")
@pytest.mark.parametrize("board", _BOARDS)
def test_long_sums_do_not_overflow(board, run):
    assert_close(run(board, [(networks.largest_sums(n), np.ones) for n in (512, 530, 65_536)]))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("board", "objective"), [*((each, "latency") for each in _BOARDS), (_BOARDS[0], "flash")]
)
def test_each_kind_of_layer_is_right(board, objective, run):
    models = [
        networks.dense(16, 16),
        networks.dense(35, 8, batch=3),
        networks.dense(257, 67),
        networks.dense(100, 3, batch=80),
        networks.dense(496, 33),
        networks.recurrent("LSTM", 17, 20, clip=1.5),
        networks.dense(1030, 17),
        networks.pointwise(),
        networks.recurrent("LSTM", 19, 17, peepholes=True, clip=1.5, direction="bidirectional"),
        networks.recurrent("LSTM", 3, 18),  # one of the two matrices stays float
        networks.recurrent("LSTM", 40, 7),
        networks.recurrent("GRU", 18, 21),
        networks.recurrent("GRU", 5, 19, linear_before_reset=1),
        networks.recurrent("GRU", 33, 5),
        networks.recurrent("RNN", 17, 18),
    ]
    if board == _S3:  # each model is a program of its own there
        models = [*models[:2], *models[5:7]]
    assert_close(run(board, [(each, noise) for each in models], objective))


@pytest.mark.slow
@pytest.mark.parametrize("board", _BOARDS)
def test_each_row_of_inputs_has_its_own_scale_and_a_nan_is_kept(board, run):
    def fill(shape):
        rows = noise(shape) * np.array([[1e30], [1e-25], [0], [1], [1]])
        rows[3:, -1] = np.nan, np.inf
        return rows

    n = networks.Net(5, 21)
    ((got, expected),) = run(board, [(n.model(n("MatMul", "x", n.weights(21, 20))), fill)])
    assert_close(zip(got.reshape(5, -1)[:3], expected.reshape(5, -1), strict=False))
    assert np.isnan(got.reshape(5, -1)[3:]).all()
