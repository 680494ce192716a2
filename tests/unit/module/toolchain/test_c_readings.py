"""Firmware that knows only the header puts real readings where the module expects them."""

from __future__ import annotations

import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.support.module.example_image import IMAGE
from tests.unit.module.toolchain.weights_header import CODE_ID, STRICT, tensors
from tinymlaas.contract.errors import InvalidModel
from tinymlaas.contract.front_ends.feature_keys import Features
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.front_ends.sensor import Readings, Sensor
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest, Window
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled
from tinymlaas.contract.tensors import Quantization, TensorSpec
from tinymlaas.models.readings import encode_readings, find_readings
from tinymlaas.module import image
from tinymlaas.module.toolchain.c_interface import HeaderFacts, generate_header
from tinymlaas.module.weights_image import Weights, with_weights

STEPS = (0.001, 0.001, 0.25)
SCORES = TensorSpec(name="y", shape=(1, 2), dtype="float32")
MOTION = front_end(
    Features(kind="motion", sample_rate=62.5, axes=3, window=8, resolution=STEPS),
    TensorSpec(name="x", shape=(1, 18), dtype="float32"),
    continuous=False,
    fpu=True,
)
FEED = """
  NET_INPUT0_TYPE input[NET_INPUT0_ELEMENTS];
  float real[NET_READINGS][NET_AXES];
  if (!fread(real, sizeof real, 1, stdin)) return 1;
  in_use = fread(slot, 1, sizeof slot, stdin) ? slot : 0;
  for (uint32_t i = 0; i < NET_READINGS; i++)
    for (uint32_t axis = 0; axis < NET_AXES; axis++)
      input[NET_READING_INDEX(i, axis)] = net_quantise_reading(real[i][axis], axis);
  fwrite(input, sizeof input, 1, stdout);
"""


def make_header(x, *, features=None, stream=None, trained=None, columns=None, **more) -> str:
    summary = ModelSummary.model_construct(inputs=(x,), front_end=features, stream=stream)
    readings = find_readings(summary, encode_readings(trained).encode(), Sensor(columns=columns))
    compiled = Compiled(
        compiler="native",
        version="1",
        entry="net_run",
        weight_bytes=0,
        inputs=(ArenaTensor(spec=x, offset=8),),
        outputs=(ArenaTensor(spec=SCORES, offset=0),),
        arena=ArenaPlan(size=1024),
        front_end=features,
        stream=stream,
    )
    facts = HeaderFacts(classes=("no", "yes"), scored=0, readings=readings, **more)
    return generate_header("net", compiled, facts)


def build(folder: Path, header: str, body: str, *command: str) -> str:
    """Build a program of the statements `body` without a warning; return what the compiler says."""
    (folder / "net.h").write_text(header)
    start = '#include <stdio.h>\nunsigned char slot[1024], *in_use;\n#include "net.h"\n'
    (folder / "main.c").write_text(f"{start}int main(void) {{\n{body}\nreturn 0;\n}}\n")
    words = [*(command or ["gcc", "-std=c99"]), *STRICT, "main.c"]
    done = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stderr


def run(folder: Path, given: bytes = b"") -> bytes:
    return subprocess.check_output([folder / "a.out"], input=given)


def test_each_axis_is_converted_by_its_own_step(tmp_path: Path) -> None:
    real = np.float32(np.random.default_rng(0).normal(0, [1, 1, 200], (8, 3)))
    real[0] = (40, np.nan, -np.inf)
    header = make_header(MOTION.input, features=MOTION, code_id=CODE_ID)
    assert build(tmp_path, header, FEED, "gcc", "-DTINYMLAAS_MODULE_H") == ""
    wanted = np.nan_to_num(real / STEPS).clip(-32768, 32767).round()
    assert run(tmp_path, real.tobytes()) == wanted.astype("int16").tobytes()


@pytest.mark.parametrize(("shape", "time"), [((1, 4, 6), 1), ((1, 6, 4), 2), ((1, 2, 4, 3), 2)])
def test_a_streams_readings_go_along_its_axis_of_time(tmp_path: Path, shape, time: int) -> None:
    x = TensorSpec(name="x", shape=shape, dtype="float32")
    window = Window(inputs=(0,), axis=time, length=16, hop=4)
    stream = Stream(asked=StreamRequest(hop=4), inputs=(x,), outputs=(SCORES,), window=window)
    build(tmp_path, make_header(x, stream=stream), FEED)
    wanted = np.arange(24, dtype="float32").reshape(shape)
    assert run(tmp_path, np.moveaxis(wanted, time, 0).tobytes()) == wanted.tobytes()


def test_readings_follow_the_scale_of_the_weights_in_use(tmp_path: Path) -> None:
    x = TensorSpec(name="x", shape=(1, 2, 3), dtype="int8")
    linked = Quantization(scale=0.5, zero_point=1)
    header = make_header(x, columns=("a", "b"), graph_scale=linked, code_id=CODE_ID)
    build(tmp_path, header, FEED, "gcc", "-DNET_WEIGHTS=in_use")
    real = np.float32([[1, 10], [2, 20], [3, 30]]).tobytes()
    new = with_weights(IMAGE, Weights(CODE_ID, b""), tensors((0.1, -5), (1, 0)))
    assert list(run(tmp_path, real)) == [3, 5, 7, 21, 41, 61]
    assert list(run(tmp_path, real + image.encode(new))) == [5, 15, 25, 95, 127, 127]


@pytest.mark.parametrize("flag", ["-O0", "-Ofast"])
def test_nan_becomes_the_mean_of_training_and_no_count_is_reserved(tmp_path: Path, flag) -> None:
    trained = Readings(axes=3, count=8, means=(0.0, 9.81, -50.0))
    real = np.full((8, 3), np.nan, "float32")
    real[1] = (-1e9, 1e9, 0)
    build(tmp_path, make_header(MOTION.input, features=MOTION, trained=trained), FEED, "gcc", flag)
    counts = np.frombuffer(run(tmp_path, real.tobytes()), "int16")
    assert counts[:6].tolist() == [0, 9810, -200, -32768, 32767, 0]

    floats = TensorSpec(name="x", shape=(1, 24), dtype="float32")
    build(tmp_path, make_header(floats, trained=trained), FEED, "gcc", flag)
    values = np.frombuffer(run(tmp_path, real.tobytes()), "float32")
    assert values[:6].tolist() == pytest.approx([0, 9.81, -50, -1e9, 1e9, 0])


@pytest.mark.parametrize("command", [("gcc", "-std=c99"), ("gcc", "-xc++", "-Ofast")])
def test_bridge_repeats_one_reading_and_then_reports_a_dead_sensor(tmp_path: Path, command) -> None:
    body = """static struct tinymlaas_bridge bridge[2];
      float reading[2];
      while (fread(reading, sizeof reading, 1, stdin)) {
        if (tinymlaas_bridge_reading(bridge, reading, 2) == TINYMLAAS_SENSOR_DEAD) puts("dead");
        else printf("%g,%g\\n", (double)reading[0], (double)reading[1]);
      }"""
    build(tmp_path, make_header(MOTION.input, features=MOTION), body, *command)
    cases = [
        ((np.nan, 0), "dead"),
        ((1, 2), "1,2"),
        ((np.nan, 3), "1,3"),
        ((4, -np.inf), "4,3"),
        *[((5, np.nan), "dead")] * 70_000,
        ((6, 3e38), "6,3e+38"),
        ((-np.nan, np.inf), "6,3e+38"),
    ]
    printed = run(tmp_path, np.float32([reading for reading, _ in cases]).tobytes())
    assert printed.decode().split() == [line for _, line in cases]


def test_any_heading_stays_text_in_the_header(tmp_path: Path) -> None:
    names = (
        "acc x (m/s²)",
        '*/ "\\\n#error ??/',
        "温度",
        "a-b",
        "a b",
        "",
        "{0}%s",
        "name",
        "step",
    )
    trained = Readings(axes=len(names), count=2, names=names, rate=12.5)
    header = make_header(TensorSpec(name="x", shape=(1, 18), dtype="float32"), trained=trained)
    body = """for (uint32_t i = 0; i <= NET_AXES; i++) printf("%s|", net_axis_name(i));
      printf("%d %d %u %g", NET_AXIS_ACC_X_M_S2, NET_AXIS_STEP, NET_WINDOW, NET_SAMPLE_RATE);"""
    build(tmp_path, header, body)
    assert run(tmp_path).decode().split("|") == [*names, "", "0 8 2 12.5"]


def test_the_header_states_only_what_is_known() -> None:
    stated = make_header(MOTION.input, features=MOTION, columns=("2", "3", "4"))
    assert "NET_SAMPLE_RATE 62.5 " in stated
    assert "NET_AXIS_" not in stated
    assumed = make_header(MOTION.input, features=MOTION, trained=Readings(axes=3, count=8))
    assert "NET_SAMPLE_RATE" not in assumed
    assert "NET_AXES" not in make_header(MOTION.feeds, trained=Readings(axes=3, count=8))


def test_a_damaged_list_of_axes_is_refused() -> None:
    with pytest.raises(InvalidModel, match="list of axes is damaged"):
        make_header(SCORES, trained=Readings.model_construct(axes=0, count=1))


@pytest.mark.parametrize("language", ["-xc", "-xc++"])
@pytest.mark.parametrize("compiler", ["gcc", pytest.param("clang", marks=pytest.mark.slow)])
def test_counts_still_work_and_the_compiler_names_the_other_helper(
    tmp_path: Path, compiler: str, language: str
) -> None:
    header = make_header(MOTION.input, features=MOTION)
    body = """int16_t (*convert)(float) = net_quantise_input0;
      printf("%d %d", net_quantise_input0(-300), convert(7));"""
    assert "call net_quantise_reading" in build(tmp_path, header, body, compiler, language)
    assert run(tmp_path) == b"-300 7"
    assert build(tmp_path, header, body, compiler, language, "-DNET_PASSES_COUNTS") == ""
