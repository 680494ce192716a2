"""The cycles that `compress` estimates, against the trace of the module."""

from __future__ import annotations

import numpy as np
import pytest

import tinymlaas
from tests.support.compiler.traced_models import trace_model
from tests.support.features.front_end_costs import FRONT_ENDS, M0, M4, M55, ours
from tests.support.models.tflite import networks
from tests.support.project.project import DIGITS
from tinymlaas.compiler.cycle_estimate import estimate_cycles, estimate_front_end_cycles
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.prepare.training.networks import fit_network
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.windows import WindowPool
from tinymlaas.targets import catalog, speed


@pytest.mark.pairwise(each=1)
@pytest.mark.wide("wake_word-flash-nucleo-l4r5zi")
@pytest.mark.parametrize("board", ["nucleo-l4r5zi", "rpi-pico", "nucleo-h743zi", "lpc55s69-evk"])
@pytest.mark.parametrize("objective", ["latency", "flash"])
@pytest.mark.parametrize("family", ["wake_word", "activity"])
def test_estimated_cycles_are_within_a_quarter_of_the_traced(
    family, objective, board, tmp_path, cache
):
    """The prices were fitted on other networks. If this fails, see benchmarks/kernel_prices.py."""
    model, profile = networks.write(family, 2, tmp_path).read_bytes(), catalog.get(board)
    target = profile.capability_class()
    built, work = trace_model(model, target, {"objective": objective}, cache)
    traced = speed.estimate_cycles(work.total, profile)
    assert estimate_cycles(built, target, profile.timing) == pytest.approx(traced, rel=0.25)


@pytest.mark.wide("nucleo-f446re")
@pytest.mark.parametrize("board", ["nucleo-f446re", "rpi-pico", "nucleo-h743zi"])
def test_estimated_cycles_of_small_convolutions_are_within_a_quarter(board, cache):
    """They get the compact kernel, which has no prices of its own."""
    profile = catalog.get(board)
    target = profile.capability_class()
    built, work = trace_model((DIGITS / "digits_int8.tflite").read_bytes(), target, {}, cache)
    traced = speed.estimate_cycles(work.total, profile)
    estimate = estimate_cycles(built, target, profile.timing, is_stated=True)
    assert estimate == pytest.approx(traced, rel=0.25)


@pytest.mark.parametrize(("window", "fft", "axes"), [(50, 16, 6), (300, 128, 2)])
def test_estimated_cycles_of_motion_features_are_near_the_traced(window, fft, axes):
    """The prices were fitted on other shapes."""
    keys = FRONT_ENDS["motion, 3 axes"] | {"window": window, "fft": fft, "axes": axes}
    traced = ours(keys, M4).cycles
    assert estimate_front_end(keys, M4) == pytest.approx(traced, rel=0.15)


@pytest.mark.slow
@pytest.mark.parametrize("board", [M4, M0, "esp32-c3"])
@pytest.mark.parametrize(
    ("name", "changes"),
    [
        ("log-mel, 512 points", {"fft": 256, "bands": 24}),
        ("MFCC, 512 points", {"window": 1024, "coefficients": 10}),
        ("motion, 3 axes", {"window": 64, "fft": 16}),
    ],
)
def test_estimated_cycles_of_front_ends_are_within_a_third_on_each_core(name, changes, board):
    """The prices were fitted on other sizes, except the one factor for fixed point on RV32."""
    keys = FRONT_ENDS[name] | changes
    traced = ours(keys, board).cycles
    assert estimate_front_end(keys, board) == pytest.approx(traced, rel=0.33)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "board"),
    [("micro", M4), ("micro", M55), ("MFCC, 512 points", M55)],
)
def test_estimated_cycles_of_front_ends_follow_the_cores_unit(name, board):
    """The factors were measured on other sizes."""
    keys = FRONT_ENDS[name] | {"window": 250, "bands": 24}
    traced = ours(keys, board).cycles
    assert estimate_front_end(keys, board) == pytest.approx(traced, rel=0.33)


@pytest.mark.slow
def test_estimated_cycles_of_motion_features_are_within_a_third_on_an_avr():
    """The factor was measured on other sizes."""
    keys = FRONT_ENDS["motion, 3 axes"] | {"window": 48, "fft": 16}
    traced = ours(keys, "arduino-mega2560").cycles
    assert estimate_front_end(keys, "arduino-mega2560") == pytest.approx(traced, rel=0.33)


@pytest.mark.slow
@pytest.mark.parametrize("family", ["plain", "separable"])
def test_estimated_cycles_of_int8_networks_are_within_a_third_on_an_avr(family, cache):
    """The factor was measured on other sizes."""
    rows = np.arange(8)
    pool = WindowPool(
        np.random.default_rng(0).normal(size=(8, 48, 6)).astype("f4"), rows % 4, rows, 0
    )
    design = Design(window=48, axes=6, outputs=4, family=family, size=8, int8=True)
    model = fit_network(design, pool, rows, 0.01).write().data
    target = catalog.get("arduino-mega2560").capability_class()
    built, work = trace_model(model, target, {}, cache)
    assert estimate_cycles(built, target, None) == pytest.approx(work.total.cycles, rel=0.33)


def estimate_front_end(keys, board):
    wanted = tinymlaas.read_features(keys)
    fed = TensorSpec(name="x", shape=(1, wanted.definition.width), dtype=DType.FLOAT32)
    made = front_end(wanted, fed, continuous=False, fpu=board in (M4, M55))
    return estimate_front_end_cycles(made, catalog.get(board).capability_class())
