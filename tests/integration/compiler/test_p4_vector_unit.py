"""The kernels for the ESP32-P4's vector unit, on our model of its instructions and in plain C."""

from __future__ import annotations

import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.integration.compiler.vector_unit_runs import extremes, run_on_host, separable, source_of
from tests.support.compiler.int8_graphs import (
    P4,
    Network,
    draw_samples,
    find_wrong_outputs,
    random_graph,
    run_on_p4,
)
from tests.support.compiler.operators.random_cases import merged
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.simulate import compile_for
from tests.support.optional import optional
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.targets import catalog, esp32_p4, simulator_choice
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.p4_pie_instructions import VERSIONS, encode_p4_pie
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.native import plugin

pytestmark = pytest.mark.skipif(
    not esp32_p4.can_verify_vector_unit(P4), reason=optional("there is no QEMU for RISC-V")
)
SCALAR = P4.model_copy(update={"cpu": ""})


def test_only_the_p4_has_the_unit_and_its_earlier_modules_are_still_its_own() -> None:
    p4 = catalog.get("ESP32-P4NRW32").capability_class()
    assert p4.without_memory() == P4
    assert p4.describes(p4.model_copy(update={"cpu": ""}))
    assert catalog.get("ch32v307v-evt-r1").capability_class().cpu == ""
    assert not SCALAR.describes(P4)


def test_extreme_scales_and_sizes_equal_tflm(tmp_path: Path) -> None:
    assert run_on_p4(extremes(), tmp_path) == []
    assert all(f"tk_pie_dot_{taps}(" in source_of(tmp_path) for taps in (8, 72, 530, 1280))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "options"),
    [
        (0, {}),
        (10, {"weights": "ram"}),
        (20, {"packing": "huffman"}),
        (30, {"steps": "layers"}),
    ],
)
def test_random_graphs_equal_tflm(first: int, options: dict[str, str], tmp_path: Path) -> None:
    model = merged([*map(random_graph, range(first, first + 10))])
    assert run_on_p4(model, tmp_path, options) == []
    assert source_of(tmp_path).count("TK_PIE_SHARED") > 10


@pytest.mark.slow
def test_strips_use_the_vector_unit(tmp_path: Path) -> None:
    net = Network(1, (1, 40, 9, 3)).conv(24, (3, 3)).conv(None, (3, 3)).conv(48)
    model = net.conv(None, (3, 3), (2, 2)).conv(4).finish()
    assert run_on_p4(model, tmp_path, {"max-ram": "12000"}) == []
    assert all(name in source_of(tmp_path) for name in ("_strips(", "tk_pie_dot", "tk_pie_depth"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_stream_equals_tflm_on_its_last_window(seed: int, tmp_path: Path, cache: Path) -> None:
    rng = np.random.default_rng(seed)
    width, depth, channels, taps = map(int, rng.integers((1, 3, 8, 2), (6, 20, 50, 6)))
    hop = int(rng.choice([4, 8]))
    net = Network(seed, (1, 40, width, depth)).conv(channels, (taps, 1), padding=1)
    model = net.conv(None, (3, 1), dilation=(2, 1), padding=1).conv(channels + 5).finish()
    found = add_stream_summary(inspect(model.to_bytes(), "model"), StreamRequest(hop=hop, axis=1))
    about = {"format": found.format, "summary": found.summary, "target": P4}
    task = CompileTask(name="net", model="model", kernels="portable", **about)
    compiled = plugin.compile(task, found.model, tmp_path)
    assert "tk_pie_dot_" in (tmp_path / "model.c").read_text()
    library = build_library(job_files.read(tmp_path), compiled, "net", P4)
    window = draw_samples(model)[0][0]
    hops = [[each] for each in np.split(window, window.shape[1] // hop, axis=1)]
    last = np.ravel(run_module(library, "net", P4, compiled, hops, cache=cache).outputs[-1])
    wanted = np.ravel(Oracle(model.to_bytes()).run([window], 1))
    np.testing.assert_array_equal(last, wanted[-len(last) :])


@pytest.mark.slow
def test_plain_c_equals_tflm_on_the_host(tmp_path: Path) -> None:
    model = merged([extremes(), separable(), *map(random_graph, range(4))])
    assert run_on_host(model, tmp_path, P4) == []


def test_the_trace_has_what_the_model_ran_and_other_firmware_runs_plain_c(
    tmp_path: Path, cache: Path
) -> None:
    model = separable()
    _, compiled = compile_for(model.to_bytes(), P4, tmp_path, {})
    assert any("ESP32-P4's vector unit ran on tinymlaas's own model" in n for n in compiled.notes)
    library = build_library(job_files.read(tmp_path / "out"), compiled, "net", P4)
    samples = draw_samples(model)
    ran = run_module(
        library, "net", P4, compiled, samples, cache=cache, layers=compiled.layers, bound_stack=True
    )
    assert find_wrong_outputs(model, ran.outputs) == []
    assert ran.work.total.instructions == pytest.approx(ran.costs[0], abs=8)
    assert ran.work.total.flash.lines[2][-1] * 32 == pytest.approx(compiled.weight_bytes, rel=0.06)
    assert ran.stack.bound >= ran.stack_bytes
    plain = run_module(library, "net", SCALAR, compiled, samples, cache=cache)
    assert find_wrong_outputs(model, plain.outputs) == []
    assert plain.instructions > 3 * ran.instructions


@pytest.mark.slow
@pytest.mark.parametrize("version", VERSIONS)
def test_a_run_finds_a_wrong_word_in_either_encoding(
    version: int, tmp_path: Path, cache: Path
) -> None:
    model = Network(0, (1, 4, 4, 16)).conv(16).finish()
    _, compiled = compile_for(model.to_bytes(), P4, tmp_path, {})
    (other,) = set(VERSIONS) - {version}
    right, wrong = (f"{encode_p4_pie('esp.zero.qacc', each):#010x}" for each in (version, other))
    (tmp_path / "out/model.c").write_text(source_of(tmp_path).replace(right, wrong))
    library = build_library(job_files.read(tmp_path / "out"), compiled, "net", P4)
    with pytest.raises(Failure, match=r"trap: .* \(in tk_pie_dot_16"):
        run_module(library, "net", P4, compiled, draw_samples(model), cache=cache)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("product", "saturation_bit"),
    [
        ("esp.vmulas.s8.qacc.ld.xp q7, a4, a5, q2, q2", 1 << 8),
        ("esp.vsmulas.s8.qacc.ld.incp q7, a4, q2, q2, 0", 1 << 23),
    ],
)
@pytest.mark.parametrize("saturates", [True, False])
def test_the_model_saturates_as_the_word_says(
    product: str, saturation_bit: int, saturates: bool, tmp_path: Path, cache: Path
) -> None:
    """2^18 products of -128 with itself add 2^32, so only a sum that wraps stays the same."""
    model = Network(0, (1, 1, 1, 512)).conv(16).finish()
    _, compiled = compile_for(model.to_bytes(), P4, tmp_path, {})
    source = source_of(tmp_path)
    for version in VERSIONS:
        word = encode_p4_pie(product, version)
        word &= ~saturation_bit if version == 22 and not saturates else -1
        products = [f".word {word:#010x}"] * 8
        # The routine leaves a4, a5 and a7 unused, and has its weights in t0.
        loop = ["li a5, 0", "li a7, 32768", "9:", "mv a4, t0", *products, "addi a7, a7, -1"]
        store = f".word {encode_p4_pie('esp.st.qacc.l.l.128.ip a2, 16', version):#010x}"
        assert source.count(store) == 1
        source = source.replace(store, "\\n".join([*loop, "bnez a7, 9b", store]))
    (tmp_path / "out/model.c").write_text(source)
    library = build_library(job_files.read(tmp_path / "out"), compiled, "net", P4)
    sample = [np.full((1, 1, 1, 512), -128, np.int8)]
    outputs = run_module(library, "net", P4, compiled, [sample] * 2, cache=cache).outputs
    reference = np.ravel(Oracle(model.to_bytes()).run(sample, 1))
    # One sample runs version 2.1, which always saturates, and the other 2.2.
    wrapped_runs = sum(np.array_equal(np.ravel(output), reference) for output in outputs)
    assert wrapped_runs == (0 if saturates else 1)


@pytest.mark.parametrize(
    "options", [{"vector-unit": "off"}, {"objective": "ram"}, {"objective": "flash"}]
)
def test_the_option_and_small_modules_keep_the_scalar_kernels(
    options: dict[str, str], tmp_path: Path
) -> None:
    data = separable().to_bytes()
    _, compiled = compile_for(data, P4, tmp_path / "p4", options)
    compile_for(data, SCALAR, tmp_path / "scalar", options)
    assert source_of(tmp_path / "p4") == source_of(tmp_path / "scalar")
    assert not compiled.notes


def test_unicorn_gets_scalar_kernels_and_a_note(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv(simulator_choice.VARIABLE, simulator_choice.UNICORN)
    _, compiled = compile_for(separable().to_bytes(), P4, tmp_path, {})
    assert "tk_pie" not in source_of(tmp_path)
    assert any("Only QEMU can check them" in note for note in compiled.notes)


@pytest.mark.parametrize(
    ("flags", "revisions", "versions"),
    [
        ("-DESP_PLATFORM -O0 -fno-omit-frame-pointer", (1, 199), {21}),
        ("-DESP_PLATFORM -Os", (301, 399), {22}),
        ("-DESP_PLATFORM -DTK_NO_PIE", (301, 399), set()),
        ("-DESP_PLATFORM -O1", (400, 499), {21, 22}),
        ("-DESP_PLATFORM -D__ZEPHYR__ -include sdkconfig.h -O1", (301, 399), {21, 22}),
    ],
)
def test_the_revision_in_sdkconfig_chooses_the_encoding(
    flags: str, revisions: tuple[int, int], versions: set[int], tmp_path: Path
) -> None:
    """With both encodings, neither runs unless the firmware defines `tinymlaas_pie_version`."""
    model = Network(0, (1, 4, 4, 16)).conv(None, (3, 3)).conv(16).finish()
    compile_for(model.to_bytes(), P4, tmp_path, {})
    (tmp_path / "sdkconfig.h").write_text(
        "#define CONFIG_SOC_CPU_HAS_PIE 1\n"
        f"#define CONFIG_ESP32P4_REV_MIN_FULL {revisions[0]}\n"
        f"#define CONFIG_ESP32P4_REV_MAX_FULL {revisions[1]}\n"
    )
    core = record_of(P4.core)
    command = [f"{core.tools.prefix}gcc", *core.tools.specs, *core.flags, *flags.split(), "-I."]
    done = subprocess.run(
        [*command, "-Wall", "-Wextra", "-Wundef", "-Werror", "-S", "-o-", "out/model.c"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=True,
    )
    words = {each: f"{encode_p4_pie('esp.zero.qacc', each):#010x}" for each in VERSIONS}
    assert {each for each, word in words.items() if word in done.stdout} == versions
    assert ("tinymlaas_pie_version" in done.stdout) == (len(versions) == 2)
    assert ("vector-unit=off" in done.stderr) == (len(versions) == 2)
