"""The kernels for the ESP32-S3's vector unit, on our model of its instructions and in plain C."""

from __future__ import annotations

import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.integration.compiler.vector_unit_runs import (
    ESP32,
    extremes,
    fill_arena,
    read_outputs,
    run_on_host,
    run_without_vector_unit,
    separable,
    source_of,
)
from tests.support.compiler.int8_graphs import (
    S3,
    Network,
    draw_samples,
    find_wrong_outputs,
    random_graph,
    run_on_s3,
)
from tests.support.compiler.operators import networks
from tests.support.compiler.operators.core_cases import CASES
from tests.support.compiler.operators.random_cases import draw, merged
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.operators.simulate import compile_for
from tests.support.optional import optional
from tinymlaas.compiler.memory import kernel_choice
from tinymlaas.contract.errors import Failure
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.library_job import compile_source
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify import run
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.targets import xtensa
from tinymlaas.targets.cores import record_of

pytestmark = pytest.mark.skipif(
    not xtensa.tools_installed(), reason=optional("this distribution has no clang-22")
)
HERE, HARNESS = Path(__file__).parent, Path(run.__file__).with_name("harness")


def test_depthwise_sums_of_three_taps_equal_tflm(tmp_path: Path) -> None:
    """Their high halves are read in a shorter way. Some of these sums are beyond 16 bits."""
    model = Model()
    shape = (1, 9, 10, 12)
    x = model.input(T(shape, *networks.KIND))
    for window in ((3, 1), (1, 3), (1, 2)):
        weights = np.random.default_rng(0).choice([-128, 127, -90, 5], (1, *window, 12))
        weights[..., :2] = (-128, 127)
        model.outputs.append(networks.depthwise(model, x, weights.astype(np.int8), shape))
    assert run_on_s3(model, tmp_path) == []
    assert source_of(tmp_path).count("TK_SHARED void tk_pie_depthwise") == 3


def test_extreme_scales_and_sizes_equal_tflm(tmp_path: Path) -> None:
    assert run_on_s3(extremes(), tmp_path) == []
    assert "tk_mac16" not in source_of(tmp_path)
    assert source_of(tmp_path).count("ee.vmin.s8") == 2
    assert all(f"tk_pie_dot_{taps}(" in source_of(tmp_path) for taps in (16, 80, 544, 1280))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "options"),
    [(0, {}), (10, {"weights": "ram"}), (20, {"packing": "huffman"}), (30, {"steps": "layers"})],
)
def test_random_graphs_equal_tflm(first: int, options: dict[str, str], tmp_path: Path) -> None:
    assert (
        run_on_s3(merged([*map(random_graph, range(first, first + 10))]), tmp_path, options) == []
    )
    assert source_of(tmp_path).count("TK_PIE_SHARED") > 10


@pytest.mark.slow
def test_every_operator_equals_tflm(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(kernel_choice, "is_worth_fast_kernel", lambda *_: True)
    assert run_on_s3(merged([draw(case, 12)[-1] for case in CASES]), tmp_path) == []


@pytest.mark.slow
def test_strips_use_the_vector_unit(tmp_path: Path) -> None:
    net = Network(1, (1, 40, 9, 3)).conv(24, (3, 3)).conv(None, (3, 3)).conv(48)
    model = net.conv(None, (3, 3), (2, 2)).conv(4).finish()
    assert run_on_s3(model, tmp_path, {"max-ram": "12000"}) == []
    assert all(name in source_of(tmp_path) for name in ("_strips(", "tk_pie_dot", "tk_pie_depth"))


def test_plain_c_equals_tflm_on_the_host(tmp_path: Path) -> None:
    model = merged([extremes(), separable(), *map(random_graph, range(4))])
    assert run_on_host(model, tmp_path) == []


@pytest.mark.slow
def test_a_build_without_the_vector_unit_equals_tflm(tmp_path: Path, cache: Path) -> None:
    model = merged([extremes(), *map(random_graph, range(4, 14))])
    ran = run_without_vector_unit(model, tmp_path, cache, "on")
    assert find_wrong_outputs(model, ran.outputs) == []


@pytest.mark.slow
def test_a_build_without_the_vector_unit_is_near_the_scalar_kernels(
    tmp_path: Path, cache: Path
) -> None:
    unused, scalar = (
        run_without_vector_unit(separable(), tmp_path / option, cache, option)
        for option in ("on", "off")
    )
    assert unused.instructions < 2 * scalar.instructions


@pytest.mark.slow
def test_the_trace_has_what_the_model_ran_and_an_esp32_has_no_vector_unit(
    tmp_path: Path, cache: Path
) -> None:
    model = separable()
    _, compiled = compile_for(model.to_bytes(), S3, tmp_path, {})
    assert any("own model of those instructions" in note for note in compiled.notes)
    library = build_library(job_files.read(tmp_path / "out"), compiled, "net", S3)
    samples = draw_samples(model)
    ran = run_module(library, "net", S3, compiled, samples, cache=cache, layers=compiled.layers)
    assert find_wrong_outputs(model, ran.outputs) == []
    assert ran.instructions < 0.5 * (144 * 32 * 73 + 36 * 64 * 73)  # the MACs
    assert ran.work.total.instructions == pytest.approx(ran.instructions, abs=4)
    assert ran.work.total.flash.lines[2][-1] * 32 == pytest.approx(compiled.weight_bytes, rel=0.06)
    with pytest.raises(Failure, match=r"trap: .* \(in tk_pie"):
        run_module(library, "net", ESP32, compiled, samples, cache=cache)


def test_the_option_gives_the_scalar_kernels_of_an_esp32(tmp_path: Path) -> None:
    data = separable().to_bytes()
    _, compiled = compile_for(data, S3, tmp_path / "off", {"vector-unit": "off"})
    compile_for(data, ESP32, tmp_path / "esp32", {})
    assert source_of(tmp_path / "off") == source_of(tmp_path / "esp32")
    assert "tk_pie" not in source_of(tmp_path / "off")
    assert not compiled.notes


@pytest.mark.parametrize("limit", [{"objective": "ram"}, {"max-ram": "11000"}])
def test_the_vector_unit_does_not_raise_the_least_ram(
    limit: dict[str, str], tmp_path: Path
) -> None:
    data = separable().to_bytes()
    _, scalar = compile_for(data, ESP32, tmp_path / "esp32", limit)
    _, vector = compile_for(data, S3, tmp_path / "s3", limit)
    assert vector.arena.size <= max(scalar.arena.size, int(limit.get("max-ram", 0)) - 512)


@pytest.mark.parametrize(
    ("flags", "assembly"),
    [
        ("-DESP_PLATFORM -Is3 -O0 -fno-omit-frame-pointer", True),
        ("-DESP_PLATFORM -Is3 -Os", True),
        ("-DESP_PLATFORM -Is3 -DTK_NO_PIE", False),
        ("-DESP_PLATFORM -Iesp32", False),
        ("-D__ZEPHYR__ -D__XCHAL_HAVE_MAC16=1 -O0 -fno-omit-frame-pointer", False),
        ("-DESP_PLATFORM -D__ZEPHYR__ -DCONFIG_IDF_TARGET_ESP32S3", False),
    ],
)
def test_gcc_gets_the_assembly_only_in_a_build_for_esp_idf_on_an_s3(
    flags: str, assembly: bool, tmp_path: Path
) -> None:
    compile_for(separable().to_bytes(), S3, tmp_path, {})
    for folder, chip in (("s3", "ESP32S3"), ("esp32", "ESP32")):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "sdkconfig.h").write_text(f"#define CONFIG_IDF_TARGET_{chip} 1\n")
    tools = record_of(S3.core).tools
    command = [f"{tools.prefix}gcc", "-isystem/usr/lib/xtensa-lx106-elf/include", *flags.split()]
    done = subprocess.run(
        [*command, "-S", "-o-", "out/model.c"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=True,
    )
    assert ("loop a" in done.stdout) == assembly
    assert ("mula.da" in done.stdout) == ("MAC16" in flags)
    assert ("vector-unit=off" in done.stderr) == (not assembly and "NO_PIE" not in flags)


@pytest.mark.slow
def test_the_kernels_run_with_the_windowed_abi(tmp_path: Path) -> None:
    model, toolchain = merged([extremes(), separable()]), toolchain_for(S3.core)
    _, compiled = compile_for(model.to_bytes(), S3, tmp_path, {})
    call0 = toolchain.cflags(S3)
    windowed = (*call0, "-I.", "-Xclang", "-target-feature", "-Xclang", "+windowed")
    compile_source(toolchain, windowed, "out/model.c", "model.o", tmp_path)
    for name in ("pie_model.c", "traps_xtensa.S"):
        compile_source(toolchain, call0, str(HARNESS / name), f"{name}.o", tmp_path)
    assembler = ["-Xclangas" if word == "-Xclang" else word for word in windowed]
    start = [
        *toolchain.command(toolchain.compiler, assembler),
        "-w",
        "-c",
        HERE / "windowed/start.s",
    ]
    subprocess.run(start, cwd=tmp_path, check=True)
    (tmp_path / "map.ld").write_text(
        "SECTIONS { .text 0xfe000000 : { *(.vectors) *(.literal* .text*) } on_trap = 0;"
        " .data 0x1000000 : { *(.rodata* .data*) } .bss : { *(.bss*) } "
        "tinymlaas_stack_top = 0x2000000; }"
    )
    outputs = []
    for sample in draw_samples(model):
        numbers = ",".join(map(str, fill_arena(compiled, sample)))
        (tmp_path / "arena.h").write_text(f"static _Alignas(16) uint8_t arena[] = {{{numbers}}};")
        compile_source(toolchain, windowed, str(HERE / "windowed/main.c"), "main.o", tmp_path)
        link = [toolchain.path("ld"), "--no-relax", "-Tmap.ld", *tmp_path.glob("*.o")]
        subprocess.run(link, cwd=tmp_path, check=True)
        qemu = "qemu-system-xtensa -M sim -cpu de233_fpu -nodefaults -display none -semihosting"
        arena = subprocess.check_output(
            [*qemu.split(), "-kernel", "a.out"], cwd=tmp_path, timeout=60
        )
        outputs.append(read_outputs(compiled, arena))
    assert find_wrong_outputs(model, outputs) == []
