"""The kernel library ``arm`` with our own kernels in a tree that is laid out like CMSIS-NN's.

Arm's own sources are not available here. So these tests show which files are copied, that the size
functions of the target's variant are called, and that calls get their scratch.
"""

from __future__ import annotations

import ctypes
import subprocess
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.random_cases import merged
from tests.support.compiler.operators.running import HOST, Oracle
from tests.support.compiler.operators.schema import Model, T
from tests.support.workers.compilers.cmsis_nn.stand_in_tree import (
    KIND,
    PADDINGS,
    network,
    padded,
    tree,
)
from tests.support.workers.compilers.native.small_tasks import task_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.layers import DenseLayer, Requantisation, SoftmaxS16Layer
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass, Core, Mve
from tinymlaas.contract.errors import ToolchainError, UnsupportedModel, UsageError
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.sandbox import job_files
from tinymlaas.scheduler.rules.candidates import list_candidates
from tinymlaas.workers.compilers.cmsis_nn import plugin
from tinymlaas.workers.compilers.cmsis_nn.arm_kernels import generate
from tinymlaas.workers.compilers.cmsis_nn.compile_model import build
from tinymlaas.workers.compilers.registry import discover
from tinymlaas.workers.compilers.sandbox_jobs import compile_folder
from tinymlaas.workers.compilers.source_trees.arm_tree import ROOT_VARIABLE, CmsisNnTree

__all__ = ["tree"]  # pytest finds them by name


def compile_with(
    tree: Path, folder: Path, monkeypatch: pytest.MonkeyPatch, target: CapabilityClass = HOST
) -> Compiled:
    monkeypatch.setenv("TINYMLAAS_CMSIS_NN_ROOT", str(tree))
    path = task_of(network().to_bytes(), folder / "in", kernels="arm")
    task = CompileTask.model_validate_json(path.read_bytes())
    assert plugin.supports(task).ok
    path.write_text(task.model_copy(update={"target": target}).model_dump_json())
    (folder / "out").mkdir()
    compiled = compile_folder(plugin, path.parent, folder / "out")
    assert isinstance(compiled, Compiled)
    return compiled


def test_sandbox_reads_the_cmsis_nn_tree_and_runs_its_size_functions(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TINYMLAAS_CMSIS_NN_ROOT", str(tree))
    path = task_of(network().to_bytes(), tmp_path / "in", kernels="arm")
    task = CompileTask.model_validate_json(path.read_bytes())
    made = discover().get("cmsis-nn").compile(task, network().to_bytes())
    here = compile_with(tree, tmp_path / "here", monkeypatch)
    assert made.compiled == here
    assert made.files == job_files.read(tmp_path / "here" / "out")


@pytest.mark.parametrize("vectors", [False, True], ids=["plain", "mve"])
def test_module_calls_the_cmsis_nn_kernels(
    vectors: bool, tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = CapabilityClass(core=Core.HOST, mve=Mve.INTEGER if vectors else Mve.NONE)
    compiled = compile_with(tree, tmp_path, monkeypatch, core)
    out = tmp_path / "out"
    names = [Path(source).name for source in compiled.sources]
    assert "arm_convolve_wrapper_s8.c" in names
    assert "arm_avgpool_s8.c" not in names
    library = tmp_path / "lib.so"
    sources = [str(out / s) for s in compiled.sources]
    include = [f"-I{out / d}" for d in compiled.include_dirs]
    subprocess.run(
        ["gcc", "-std=c11", "-shared", "-fPIC", *include, *sources, "-o", str(library)], check=True
    )
    raw = np.zeros(compiled.arena.size + 64, np.uint8)
    start = -raw.ctypes.data % 16
    arena = raw[start : start + compiled.arena.size]
    loaded, oracle = ctypes.CDLL(str(library)), Oracle(network().to_bytes())
    rng = np.random.default_rng(6)
    for _ in range(5):
        given = rng.integers(-128, 128, (1, 6, 6, 3)).astype(np.int8)
        (want,) = oracle.run([given], 1)
        place = compiled.inputs[0].offset
        arena[place : place + given.nbytes] = given.reshape(-1).view(np.uint8)
        assert loaded.net_run(ctypes.c_void_p(arena.ctypes.data)) == 0
        place = compiled.outputs[0].offset
        np.testing.assert_array_equal(arena[place : place + 5].view(np.int8), want.reshape(-1))


@pytest.mark.parametrize(
    ("core", "factor"),
    [
        (CapabilityClass(core=Core.CORTEX_M0PLUS), 1),
        (CapabilityClass(core=Core.CORTEX_M4, dsp=True), 2),
        (CapabilityClass(core=Core.CORTEX_M55, dsp=True, mve=Mve.INTEGER), 4),
    ],
    ids=["plain", "dsp", "mve"],
)
def test_scratch_size_comes_from_cmsis_nn_for_the_core(
    core: CapabilityClass, factor: int, tree: Path
) -> None:
    built = build(network().to_bytes(), "net_run", core, Switches(), CmsisNnTree(tree)).built
    assert f"ctx = {{scratch, {27 * factor}}}" in built.source  # conv: 3 × 3 × 3
    assert f"ctx = {{scratch, {36 * factor}}}" in built.source  # depthwise: 3 × 3 × 4
    assert ("_sums, 20}" in built.source) == (factor == 4)


# arm_vector_sum_s8.c and arm_nn_vec_mat_mult_t_s8.c of CMSIS-NN v6.0.0 and v7.0.0
@pytest.mark.parametrize(("more", "sums"), [("", [3, -1]), (", int32_t rhs_offset", [121, 193])])
def test_weight_sums_are_precomputed_for_the_cmsis_nn_release(tree: Path, more, sums) -> None:
    header = tree / "Include" / "arm_nnfunctions.h"
    header.write_text(f"{header.read_text()}void arm_vector_sum_s8(int32_t lhs_offset{more});\n")
    quant = Requantisation(-7, 0, np.int32([1 << 30]), np.int32([-1]))
    layer = DenseLayer(1, np.int8([[1, 2], [3, -4]]), np.int32([100, 200]), quant)
    m55 = CapabilityClass(core=Core.CORTEX_M55, dsp=True, mve=Mve.INTEGER)
    (code,) = generate([layer], "net", KernelContext(m55), CmsisNnTree(tree)).codes
    assert (code.constants[-1].data.tolist(), code.scratch_bytes) == (sums, 0)


def test_a_padding_that_arms_wrappers_get_wrong_goes_to_its_general_kernels(tree: Path) -> None:
    size = "int arm_convolve_s8_get_buffer_size(const void *in, const void *filter)"
    (tree / "Source" / "general.c").write_text(
        "void arm_convolve_s8(void) {}\nvoid arm_depthwise_conv_s8(void) {}\n"
        f"{size} {{ return 4; }}\n"
    )
    with (tree / "Include" / "arm_nnfunctions.h").open("a") as header:
        header.write(f"{size};\n")
    m55 = CapabilityClass(core=Core.CORTEX_M55, dsp=True, mve=Mve.INTEGER)
    data = merged([padded(*case) for _, case in PADDINGS]).to_bytes()
    live = build(data, "net_run", m55, Switches(), CmsisNnTree(tree)).built.module.live_steps()
    assert ["wrapper" in code.external[0] for _, _, code in live] == [it for it, _ in PADDINGS]


# Source/SoftmaxFunctions/arm_softmax_s16.c of CMSIS-NN v7.0.0, where it computes shifted_sum
@pytest.mark.parametrize(("size", "is_arms"), [(1, False), (2, True), (8, True), (9, False)])
def test_an_int16_softmax_that_could_overflow_gets_our_kernel(tree: Path, size, is_arms) -> None:
    (tree / "Source" / "softmax.c").write_text("void arm_softmax_s16(void) {}\n")
    layer = SoftmaxS16Layer(1, size, 1 << 30, 1)
    (code,) = generate([layer], "net", KernelContext(HOST), CmsisNnTree(tree)).codes
    assert ("arm_softmax_s16" in code.external) == is_arms


@pytest.mark.parametrize("size", [1, 9])
def test_every_int16_softmax_is_arms_since_its_fix(tree: Path, size: int) -> None:
    (tree / "Source" / "softmax.c").write_text("void arm_softmax_s16(void) { (uint32_t)sum; }\n")
    layer = SoftmaxS16Layer(1, size, 1 << 30, 1)
    (code,) = generate([layer], "net", KernelContext(HOST), CmsisNnTree(tree)).codes
    assert "arm_softmax_s16" in code.external


def test_layers_without_a_cmsis_nn_kernel_are_named(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert compile_with(tree, tmp_path, monkeypatch).notes == ()
    model = network()
    tanh = model.op("TANH", (model.inputs[0],), T((1, 6, 6, 3), "int8", 1 / 128, 0))
    model.outputs.append(model.op("MAXIMUM", (tanh, tanh), model.tensors[tanh]))
    notes = build(model.to_bytes(), "net_run", HOST, Switches(), CmsisNnTree(tree)).notes
    assert notes == (
        "tinymlaas's own kernels compute TANH 6 (CMSIS-NN has no such kernel)",
        "tinymlaas's own kernels compute MAXIMUM 7 (CMSIS-NN unknown has no arm_maximum_s8)",
    )


def test_cmsis_nn_refuses_a_module_that_would_use_none_of_its_code(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    model = Model()
    source = model.input(T((1, 4), *KIND))
    model.outputs.append(model.op("TANH", (source,), T((1, 4), "int8", 1 / 128, 0)))
    with pytest.raises(UnsupportedModel, match="none of its layers: use --compiler native"):
        build(model.to_bytes(), "net_run", HOST, Switches(), CmsisNnTree(tree))
    monkeypatch.delenv(ROOT_VARIABLE, raising=False)
    path = task_of(network().to_bytes(), tmp_path / "in", kernels="arm")
    (tmp_path / "out").mkdir()
    assert compile_folder(plugin, path.parent, tmp_path / "out").reasons == (
        f"no source tree: set {ROOT_VARIABLE}",
    )
    assert [*job_files.read(tmp_path / "out")] == ["unsupported.json"]


@pytest.mark.parametrize("objective", ["latency", "flash", "ram"])
def test_a_race_has_one_candidate_with_the_jobs_objective(objective: str) -> None:
    (candidate,) = list_candidates([plugin.describe()], Objective(objective), race=True)
    assert candidate.options["objective"] == objective


def test_note_names_an_option_that_only_our_own_kernels_follow(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(ROOT_VARIABLE, str(tree))
    options = {"packing": "huffman", "convolution": "direct"}
    path = task_of(network().to_bytes(), tmp_path / "in", kernels="arm", options=options)
    (tmp_path / "out").mkdir()
    notes = compile_folder(plugin, path.parent, tmp_path / "out").notes
    assert [note.split()[1] for note in notes if "has no effect" in note] == ["packing=huffman"]


def test_same_source_tree_gives_the_same_bytes(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    written = []
    for run in ("one", "other"):
        compile_with(tree, tmp_path / run, monkeypatch)
        out = tmp_path / run / "out"
        files = sorted(p for p in out.rglob("*") if p.is_file())
        written.append({p.relative_to(out): p.read_bytes() for p in files})
    assert written[0] == written[1]


def test_cmsis_nn_objects_are_built_once_per_core(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache = tmp_path / "cache"
    m4 = CapabilityClass(core=Core.CORTEX_M4, dsp=True)
    m3 = CapabilityClass(core=Core.CORTEX_M3)
    kept, libraries = [], []
    for number, core in enumerate((m4, m4, m3)):
        folder = tmp_path / str(number)
        compiled = compile_with(tree, folder, monkeypatch, core)
        library = build_library(job_files.read(folder / "out"), compiled, "net", core, cache=cache)
        libraries.append(library.library)
        kept.append({path: path.stat().st_mtime_ns for path in cache.glob("*.o")})
    assert len(kept[0]) == len(compiled.sources) - 1  # all but the model's own
    assert kept[0] == kept[1]
    assert libraries[0] == libraries[1]
    assert len(kept[2]) == 2 * len(kept[0])
    compiled = compile_with(tree, tmp_path / "alone", monkeypatch, m4)
    alone = build_library(job_files.read(tmp_path / "alone" / "out"), compiled, "net", m4)
    assert alone.library == libraries[0]


def test_folder_without_cmsis_nn_sources_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(ToolchainError, match="is not a CMSIS-NN tree"):
        compile_with(tmp_path / "nothing", tmp_path, monkeypatch)


def test_source_tree_that_lacks_a_function_is_refused(tree: Path) -> None:
    (tree / "Source" / "SoftmaxFunctions" / "arm_softmax_s8.c").unlink()
    with pytest.raises(UsageError, match="does not define arm_softmax_s8"):
        CmsisNnTree(tree).required_sources(["arm_softmax_s8"])


def test_source_tree_that_does_not_compile_is_reported(tree: Path) -> None:
    path = tree / "Source" / "ConvolutionFunctions" / "sizes.c"
    path.write_text(path.read_text() + "this is no C\n")
    with pytest.raises(ToolchainError, match=r"its buffer sizes failed: .*error"):
        build(network().to_bytes(), "net_run", HOST, Switches(), CmsisNnTree(tree))


def test_compiler_version_changes_with_the_source_tree(
    tree: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(ROOT_VARIABLE, raising=False)
    versions = [plugin.describe().version]
    monkeypatch.setenv(ROOT_VARIABLE, str(tree))
    versions.append(plugin.describe().version)
    header = tree / "Include" / "arm_nnfunctions.h"
    header.write_text(header.read_text() + "// changed\n")
    versions.append(plugin.describe().version)
    assert len(set(versions)) == 3
    assert [version.partition("+")[0] for version in versions] == ["none", "unknown", "unknown"]
