"""zig builds modules that give gcc's numbers, and that gcc's firmware links without a warning."""

from __future__ import annotations

import json
import subprocess
import zipfile
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from tests.fuzz.graphs import cases, routes
from tests.support.cli import spoken_words, streamed_signal
from tests.support.cli.runner import Cli
from tests.support.models import mlperf
from tests.support.optional import needs
from tests.support.pairwise import choose_count
from tests.support.project.project import DIGITS
from tests.support.toolchain import gcc_beside_zig
from tests.support.toolchain.handmade import DENSE, INTEGER, M4F, NAME, TARGETS, body, unpacked
from tinymlaas.contract.device import CapabilityClass, Core, FloatAbi, Fpu
from tinymlaas.contract.errors import ToolNotInstalled
from tinymlaas.module.toolchain import board_fit, float_abi
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.verify.run import run_module
from tinymlaas.system.tool_paths import VARIABLE

needs("ziglang", "standalone")
BARE_METAL = {name: each for name, each in TARGETS.items() if name.startswith(("m", "rv32"))}
BARE_METAL["rv32imafc"] = CapabilityClass(
    core=Core.RV32IMAFC, fpu=Fpu.SINGLE, float_abi=FloatAbi.HARD, memory=M4F.memory
)
# A core of each instruction set and calling convention. zig builds a runtime for each core.
_ABIS = ("m0plus", "m4f", "m4f-softfp", "m55f", "rv32imc", "rv32imafc")
_BY_VARIETY = list(dict.fromkeys([*_ABIS, *BARE_METAL]))
STANDALONE = routes.ROUTES[1]
words, scores = spoken_words.words, streamed_signal.scores  # fixtures


def random_samples(module) -> list[list[np.ndarray]]:
    rng, specs = np.random.default_rng(0), [each.spec for each in module.compiled.inputs]
    scale = 1 if module is DENSE else 100
    return [[(rng.uniform(-1, 1, s.shape) * scale).astype(s.dtype.value) for s in specs]]


def link_with_gcc(library, target: CapabilityClass, folder: Path) -> str:
    """Link a firmware with gcc's own C library and linker script; return what gcc says."""
    archive, include = unpacked(library, folder)
    (folder / "use.c").write_text(
        f'#include "{NAME}.h"\nint use(void) {{ return {NAME}_invoke(); }}\n'
    )
    toolchain = toolchain_for(target.core)
    command = [toolchain.path("gcc"), *toolchain.cflags(target), f"-I{include}", "-nostartfiles"]
    command += ["-Wl,--fatal-warnings,--entry=use", "use.c", archive, "-lm"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    return done.stderr or ("failed" if done.returncode else "")


@pytest.mark.wide("m4f", "rv32imc")
@pytest.mark.parametrize("core", BARE_METAL)
def test_zigs_libraries_link_into_gcc_firmware_without_a_warning(
    core: str, tmp_path: Path, monkeypatch
) -> None:
    target = BARE_METAL[core]
    other = float_abi.with_other_abi(target)
    for name, module in (("integer", INTEGER), ("libm", DENSE)):
        monkeypatch.setenv(VARIABLE, "zig")
        library = module.build(target)
        assert library.toolchain.startswith("zig (clang ")
        links = [(library, target)]
        if other is not None and library.neutral:
            links.append((library, other))
        elif other is not None:
            converted = library.other and replace(library, library=library.other)
            links.append((converted or module.build(other), other))
        monkeypatch.setenv(VARIABLE, "gcc")
        for number, (each, firmware) in enumerate(links):
            assert link_with_gcc(each, firmware, tmp_path / f"{name}{number}") == ""


@pytest.mark.slow
@pytest.mark.parametrize("core", _BY_VARIETY[: choose_count(len(_ABIS), long=len(BARE_METAL))])
def test_either_toolchain_runs_the_library_of_the_other(core: str, cache, monkeypatch) -> None:
    target = BARE_METAL[core]
    for module in (INTEGER, DENSE):
        outputs, samples = [], random_samples(module)
        for builder, runner in (("gcc", "gcc"), ("zig", "gcc"), ("gcc", "zig")):
            monkeypatch.setenv(VARIABLE, builder)
            library = module.build(target)
            monkeypatch.setenv(VARIABLE, runner)
            ran = run_module(library, NAME, target, module.compiled, samples, cache=cache)
            outputs.append(ran.outputs[0][0])
        assert np.any(outputs[0])
        np.testing.assert_allclose(outputs[1:], [outputs[0]] * 2, atol=1e-6)


@pytest.mark.slow
def test_a_function_that_only_a_c_library_has_names_gccs_packages(cache, monkeypatch) -> None:
    monkeypatch.setenv(VARIABLE, "zig")
    library = body("*y = rand();", "#include <stdlib.h>").build(M4F)
    with pytest.raises(ToolNotInstalled, match=r"needs rand, .* apt-get install gcc-arm"):
        board_fit.link(library, NAME, M4F, cache=cache)


@pytest.mark.slow
def test_a_module_from_zig_is_verified_and_names_its_toolchain(cli: Cli) -> None:
    asked = ("compile", DIGITS / "digits_int8.tflite", "--board", "nucleo-l4r5zi", "--json")
    result = cli(*asked, TINYMLAAS_TOOLCHAIN="zig").json
    assert result["candidates"][result["chosen"]]["status"] == "verified"
    module = cli.home / result["module"]
    with zipfile.ZipFile(module) as archive:
        toolchain = json.loads(archive.read("manifest.json"))["compiler"]["toolchain"]
        assert toolchain.startswith("zig (clang ")
        assert b"clang version" in archive.read("lib/libdigits_int8.a")
        parts = json.loads(archive.read("sbom.cdx.json"))
    assert '"name": "zig"' in json.dumps(parts)


@pytest.mark.slow
@pytest.mark.parametrize("board", ["nucleo-l4r5zi", "rpi-pico", "esp32-c3-devkitm-1"])
@pytest.mark.parametrize("model", ["digits_int8.tflite", "digits.onnx"])
@pytest.mark.no_fork
@pytest.mark.pairwise(each=1)
def test_zig_makes_device_images_and_rebuilds_the_same_bytes(cli: Cli, model, board) -> None:
    cli.environment[VARIABLE] = "zig"
    module = cli("compile", DIGITS / model, "--board", board, "--json").json["module"]
    for command in (("image", module, "--version", "1"), ("rebuild", module)):
        ran = cli(*command)
        assert ran.status == 0, ran.err


@pytest.mark.slow
def test_zig_and_unicorn_verify_a_float_front_end(cli: Cli, words) -> None:
    cli.environment |= STANDALONE
    spoken_words.check_float_audio_module_matches_python_features(cli, words)


@pytest.mark.slow
def test_zig_and_unicorn_verify_a_fixed_point_front_end(cli: Cli, words) -> None:
    cli.environment |= STANDALONE
    spoken_words.check_quantised_module_uses_fixed_point_features_without_an_fpu(
        cli, words, "words"
    )


@pytest.mark.slow
def test_zig_and_unicorn_verify_a_stream(cli: Cli, scores) -> None:
    cli.environment |= STANDALONE
    streamed_signal.check_a_stream_is_timed_and_runs_a_recording(cli, scores)


@pytest.mark.slow
def test_zig_and_unicorn_verify_a_forest(cli: Cli) -> None:
    from skl2onnx import to_onnx
    from sklearn.ensemble import RandomForestClassifier

    rows = np.random.default_rng(0).normal(size=(200, 6)).astype(np.float32)
    forest = RandomForestClassifier(5, random_state=0).fit(rows, (rows[:, 0] > rows[:, 1]) * 1)
    model = to_onnx(forest, rows[:1], options={"zipmap": False})
    (cli.home / "forest.onnx").write_bytes(model.SerializeToString())
    result = cli("compile", "forest.onnx", "--board", "rpi-pico", "--json", **STANDALONE).json
    assert result["candidates"][result["chosen"]]["status"] == "verified"


@pytest.mark.slow
def test_another_compiler_is_skipped_with_the_way_on(cli: Cli) -> None:
    asked = ("compile", DIGITS / "digits.onnx", "--board", "nucleo-l4r5zi", "--compiler", "emx")
    ran = cli(*asked, TINYMLAAS_TOOLCHAIN="zig")
    assert ran.status != 0
    assert "emx needs arm-none-eabi-gcc" in ran.err


@pytest.mark.slow
def test_random_graphs_get_the_same_verdict_on_both_routes() -> None:
    count = choose_count(2 * len(routes.TARGETS), long=300)
    judged = list(routes.judge_on_both_routes(range(count)))
    assert [each for each in judged if each[1].kind != each[2].kind] == []
    assert sum(by_zig.kind == cases.RIGHT for _, _, by_zig in judged) >= 0.8 * count


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.skipif(not mlperf.FOLDER.is_dir(), reason=mlperf.MISSING)
@pytest.mark.parametrize("board", gcc_beside_zig.BOARDS)
@pytest.mark.parametrize("model", gcc_beside_zig.MODELS)
def test_zigs_cycles_for_mlperf_are_within_a_tenth_of_gccs(model, board, cache) -> None:
    gcc, zig = gcc_beside_zig.compare(mlperf.FOLDER / f"{model}_int8.tflite", board, cache)
    assert zig.output == gcc.output
    assert zig.cycles == pytest.approx(gcc.cycles, rel=0.1)
