"""``NAME_boxes`` gives the boxes of Python's decoder, bit for bit, on real and simulated cores."""

import subprocess
from itertools import product

import numpy as np
import pytest

from tests.integration.module.exports.flag_sets import STRICT_WARNINGS
from tests.support.detectors import EXPORTS, RAW_HEADS, DetectorOutputs, make_export, make_raw_heads
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled
from tinymlaas.data.evaluate.box_decoder import BoxDecoder, BoxLimits
from tinymlaas.data.evaluate.box_scenes import make_scene
from tinymlaas.module.toolchain.c_interface import HeaderFacts, generate_header
from tinymlaas.module.verify.box_check import BoxCase, check_decoder, list_test_cases
from tinymlaas.module.verify.run import RunFailed
from tinymlaas.targets import catalog

HOST = CapabilityClass(core=Core.HOST)
ROOM = 80


def build_header(export, dtype):
    # With int8, the class numbers count from 1, as if the names began with the background.
    layout = export.decide(dtype).layout.model_copy(update={"first_class": int(dtype == "int8")})
    return write_header(layout, export.specs(dtype))


def write_header(layout, specs):
    # The outputs lie in reverse order, so that the function must look before its pointer too.
    offsets = np.cumsum([0, *(spec.nbytes // 16 * 16 + 16 for spec in reversed(specs))]).tolist()
    outputs = [ArenaTensor(spec=x, offset=n) for x, n in zip(specs, offsets[-2::-1], strict=True)]
    compiled = Compiled(
        compiler="none",
        version="1",
        entry="run",
        inputs=(),
        outputs=outputs,
        arena=ArenaPlan(size=offsets[-1]),
        weight_bytes=0,
    )
    header = generate_header("net", compiled, HeaderFacts(box_layout=layout)).encode()
    return header, outputs, BoxDecoder(layout, specs)


def random_bytes(spec, random):
    return (
        random.integers(256, size=spec.nbytes, dtype=np.uint8).view(spec.dtype).reshape(spec.shape)
    )


def list_cases(decoder):
    """Return scenes with ties, saturated scores, NaN, no object and too many, and sheer noise."""
    random = np.random.default_rng(1)
    cases = []
    scenes = ((0, 1), (1, 1), (5, 9), (40, 3), (120, 1))
    limits = (BoxLimits(0.25, 0.5, ROOM), BoxLimits(0, 1, ROOM), BoxLimits(0.5, 0, 3))
    for seed, ((objects, copies), limit) in enumerate(product(scenes, limits)):
        outputs = make_scene(
            decoder.layout, decoder.specs, seed, objects, copies, with_nan=seed % 2
        )
        cases.append(BoxCase(outputs, limit))
    layout = decoder.layout
    noisy_outputs = layout.outputs if layout.heads else {layout.main_output, layout.scores.output}
    for limit in (*limits, BoxLimits(float("nan"), 0.5, 3), BoxLimits(2, 0.5, 3)):
        outputs = make_scene(decoder.layout, decoder.specs, 0, 120, 1)
        for number in noisy_outputs:
            outputs[number] = random_bytes(decoder.specs[number], random)
        cases.append(BoxCase(outputs, limit))
    return cases


def check(kind, dtype, target, cache, *, transposed):
    export = make_export(kind)
    compare(*build_header(export.transposed() if transposed else export, dtype), target, cache)


def compare(header, outputs, decoder, target, cache):
    cases = list_cases(decoder)
    check_decoder("net", header, outputs, decoder, cases, target, cache)
    counts = {len(decoder.decode(*case)) for case in cases}
    assert {0, 3} < counts
    assert 1 in counts or decoder.layout.heads  # whose scenes may have more than their objects
    assert max(counts) > 32  # more than one pass finds


@pytest.fixture(scope="module")
def cache(tmp_path_factory):
    return tmp_path_factory.mktemp("objects")


@pytest.mark.parametrize("kind", EXPORTS)
@pytest.mark.parametrize("dtype", ["float32", "int8"])
def test_c_gives_the_boxes_of_python_on_the_host(kind, dtype, cache):
    check(kind, dtype, HOST, cache, transposed=dtype == "int8")


def test_c_finds_an_objectness_that_key_points_separate_from_the_classes(cache):
    (rows,) = make_export("yolov5").outputs
    rows = np.insert(rows, [5] * 8, 0.5, axis=2)
    export = DetectorOutputs([rows], ("other:4 sigmoid*:1 other:8 sigmoid*:3",))
    layout = export.decide(names=3).layout
    assert (layout.objectness.first, layout.scores.first, layout.scores.count) == (4, 13, 3)
    compare(*write_header(layout, export.specs()), HOST, cache)


@pytest.mark.parametrize("kind", RAW_HEADS)
@pytest.mark.parametrize("dtypes", ["float32", "int8", "uint8 float32 int16"])
def test_c_decodes_raw_heads_as_python_does_on_the_host(kind, dtypes, cache):
    compare(*write_header(*make_raw_heads(kind, dtypes)), HOST, cache)


@pytest.mark.slow
@pytest.mark.pairwise(each=1)
@pytest.mark.parametrize("kind", RAW_HEADS)
@pytest.mark.parametrize("dtypes", ["float32", "int8"])
@pytest.mark.parametrize(
    "board", ["nucleo-f446re", "esp32-s3-devkitc-1", "mps3-an547", "arduino-zero"]
)
def test_c_decodes_raw_heads_as_python_does_on_simulated_cores(kind, dtypes, board, cache):
    header, outputs, decoder = write_header(*make_raw_heads(kind, dtypes))
    cases = list_test_cases(decoder, make_scene(decoder.layout, decoder.specs, 3, 2))
    target = catalog.get(board).capability_class()
    check_decoder("net", header, outputs, decoder, cases, target, cache)


@pytest.mark.slow
@pytest.mark.parametrize("kind", EXPORTS)
@pytest.mark.parametrize(
    ("board", "dtype", "transposed"),
    [
        ("nucleo-f446re", "float32", True),
        ("nucleo-f446re", "int8", False),
        ("esp32-s3-devkitc-1", "float32", False),
        ("esp32-s3-devkitc-1", "uint8", True),
        ("mps3-an547", "int16", True),
    ],
)
def test_c_gives_the_boxes_of_python_on_simulated_cores(kind, board, dtype, transposed, cache):
    check(kind, dtype, catalog.get(board).capability_class(), cache, transposed=transposed)


@pytest.mark.slow
@pytest.mark.parametrize("board", ["arduino-zero", "visionfive-2"])
def test_the_stated_stack_holds_on_the_cores_with_the_largest_frames(board, cache):
    header, outputs, decoder = build_header(make_export("yolov5"), "int8")
    cases = [BoxCase(make_scene(decoder.layout, decoder.specs, 0, 6), BoxLimits(max_boxes=4))]
    target = catalog.get(board).capability_class()
    check_decoder("net", header, outputs, decoder, cases, target, cache)


def test_a_row_of_raw_heads_leads_to_its_other_columns(tmp_path):
    layout, specs = make_raw_heads("anchors")
    (tmp_path / "net.h").write_bytes(write_header(layout, specs)[0])
    row = 2 * 8 * 12 + 1 * 4 * 6 + 2 * 6 + 5  # the second stride's second anchor, at (5, 2)
    element = np.ravel_multi_index((0, 1, 2, 5, 7), specs[1].shape)
    is_right = f"NET_BOX_OUTPUT({row}) == 1 && NET_BOX_ELEMENT({row}, 7) == {element}"
    (tmp_path / "main.c").write_text(
        f'#include "net.h"\nint main(void) {{ return !({is_right}); }}'
    )
    subprocess.run("gcc -O1 main.c && ./a.out", shell=True, cwd=tmp_path, check=True)


def test_the_check_finds_a_decoder_that_keeps_duplicates(cache):
    header, outputs, decoder = build_header(make_export("yolov8"), "int8")
    broken = header.replace(b"- both) * max_iou", b"- both) * (max_iou + 1.0f)")
    with pytest.raises(RunFailed, match="other boxes than Python"):
        check_decoder("net", broken, outputs, decoder, list_cases(decoder), HOST, cache)


@pytest.mark.parametrize("kind", [*EXPORTS, *RAW_HEADS])
def test_the_header_compiles_without_a_warning_and_costs_nothing_unused(kind, tmp_path):
    (tmp_path / "unused.c").write_text('#include "net.h"\n')
    warnings = [f"-W{name}" for name in (*STRICT_WARNINGS, "error", "conversion", "cast-align")]
    for dtype, level in (("float32", "-O0"), ("int8", "-O2")):
        if kind in RAW_HEADS:
            header, _, _ = write_header(*make_raw_heads(kind, dtype))
        else:
            header, _, _ = build_header(make_export(kind), dtype)
        (tmp_path / "net.h").write_bytes(header)
        subprocess.run(["gcc", level, *warnings, "-c", "unused.c"], cwd=tmp_path, check=True)
        assert not subprocess.check_output(["nm", "unused.o"], cwd=tmp_path)
    subprocess.run(
        ["g++", "-Wall", "-Werror", "-fsyntax-only", "unused.c"], cwd=tmp_path, check=True
    )
