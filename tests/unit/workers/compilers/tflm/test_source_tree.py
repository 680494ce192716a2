"""Only the files of a TFLM tree that a module needs are compiled, for every layout of the tree."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.unit.workers.compilers.tflm.outline_trees import (
    ARMS,
    FILES,
    KERNELS,
    MICRO,
    OPTIMISED,
    written,
)
from tinymlaas.workers.compilers.tflm import source_tree


def found(folder: Path) -> source_tree.TflmTree:
    return source_tree.configured_tflm_tree({source_tree.VARIABLE: str(folder)})


def copied(tmp_path: Path, *methods: str) -> tuple[set[str], set[str], set[str]]:
    """Return the names of sources and of all files, and the include folders."""
    root = written(tmp_path / "tree", FILES)
    out = tmp_path / "-".join(methods)
    sources, includes = found(root).copy_sources(out, methods)
    files = {path.name for path in out.rglob("*") if path.is_file()}
    return {Path(name).name for name in sources}, files, set(includes)


def test_only_the_models_operators_are_compiled(tmp_path: Path) -> None:
    sources, files, includes = copied(tmp_path, "AddAdd")
    assert sources == {"micro_interpreter.cc", "micro_log.cc", "add.cc", "add_common.cc"}
    assert "flatbuffers.h" in files
    assert not files & {"kiss_fft.h", "exotic.cc", "micro_interpreter_test.cc"}
    downloads = f"tflm/{MICRO}/tools/make/downloads"
    assert includes == {"tflm", f"{downloads}/flatbuffers/include"}


def test_included_source_file_is_copied_too(tmp_path: Path) -> None:
    sources, files, _ = copied(tmp_path, "AddExotic")
    assert "exotic.cc" in sources
    assert {"kiss_fft.c", "kiss_fft.h"} <= files
    assert "unused.h" not in files


def test_arms_kernels_take_the_place_of_the_reference_ones(tmp_path: Path) -> None:
    tree = found(written(tmp_path / "tree", OPTIMISED))
    assert tree.find_cmsis_nn({}) is None
    named = {"TINYMLAAS_CMSIS_NN_ROOT": str(written(tmp_path / "arm", ARMS))}
    sources, includes = tree.copy_sources(
        tmp_path / "out", ["AddAdd", "AddExotic"], tree.find_cmsis_nn(named)
    )
    assert {name for name in sources if "add" in name or "arm_" in name or "exotic" in name} == {
        *(f"tflm/{KERNELS}/{name}.cc" for name in ("cmsis_nn/add", "add_common", "exotic")),
        "cmsis_nn/Source/arm_add.c",
    }
    assert {"cmsis_nn", "cmsis_nn/Include"} <= set(includes)
    assert [(tmp_path / "out" / f / "LICENSE").read_text() for f in ("cmsis_nn", "tflm")] == [
        "Arm's",
        "Google's",
    ]
    own = written(tree.root / MICRO / "tools/make/downloads/cmsis_nn", ARMS)
    assert tree.find_cmsis_nn(named).root == own


# Zephyr's submanifests/optional.yaml and west.yml, and its fork of TFLM.
@pytest.mark.parametrize("named", ["", "zephyr"])
def test_a_zephyr_workspace_has_both_trees(tmp_path: Path, named: str) -> None:
    moved = {
        n.replace(f"{MICRO}/tools/make/downloads", "third_party_static"): t
        for n, t in OPTIMISED.items()
    }
    root = written(tmp_path / "optional/modules/lib/tflite-micro", moved)
    arms = written(tmp_path / "modules/lib/cmsis-nn", ARMS)
    (tmp_path / "zephyr").mkdir()
    tree = found(tmp_path / named)
    assert (tree.root, tree.find_cmsis_nn({}).root) == (root, arms)
    _, includes = tree.copy_sources(tmp_path / "out", ["AddAdd"])
    assert "tflm/third_party_static/flatbuffers/include" in includes


# The paths that CMSIS-Toolbox writes into components.cmake for the packs of tensorflow.
def test_a_pack_folder_has_the_third_party_headers_beside_it(tmp_path: Path) -> None:
    files = {n.replace(".cc", ".cpp"): t for n, t in FILES.items() if "downloads" not in n}
    for version in ("1.9.0", "1.25.2"):
        pdsc = f'<releases><release version="{version}"/></releases>'
        described = files | {"tensorflow.tensorflow-lite-micro.pdsc": pdsc}
        written(tmp_path / "tensorflow/tensorflow-lite-micro" / version, described)
    beside = tmp_path / "tensorflow/flatbuffers/1.25.2/src/include"
    written(beside, {"flatbuffers/flatbuffers.h": ""})
    tree = found(tmp_path)
    assert tree.version.startswith("1.25.2+tree.")
    assert source_tree.tree_use(tree).more == (beside,)
    sources, includes = tree.copy_sources(tmp_path / "out", ["AddAdd"])
    assert f"tflm/{KERNELS}/add_common.cpp" in sources
    assert (tmp_path / "out" / includes[1] / "flatbuffers/flatbuffers.h").is_file()


def test_the_version_is_the_commit_that_git_names(tmp_path: Path) -> None:
    root = written(tmp_path / "tree", FILES)

    def git(*words: str) -> str:
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.com", *words]
        return subprocess.run(command, cwd=root, capture_output=True, text=True, check=True).stdout

    assert found(root).version.startswith("unknown+tree.")
    for words in (["init"], ["add", "."], ["commit", "-m", "all"]):
        git(*words)
    wanted = f"git.{git('rev-parse', 'HEAD')[:12]}"
    assert found(root).release == wanted
    git("pack-refs", "--all")
    git("worktree", "add", "../other")
    assert [found(root).release, found(tmp_path / "other").release] == [wanted] * 2
    git("checkout", "--detach")
    assert found(root).release == wanted
