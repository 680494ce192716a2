"""Where CMSIS-NN is found, and which release it is called."""

from pathlib import Path

import pytest

from tinymlaas.contract.errors import ToolchainError
from tinymlaas.workers.compilers.source_trees.arm_tree import ROOT_VARIABLE, configured_tree


def tree(root: Path, public: str = "", support: str = "", pack: str = "0.0.0") -> Path:
    (root / "Include").mkdir(parents=True)
    for name, revision in (("arm_nnfunctions.h", public), ("arm_nnsupportfunctions.h", support)):
        (root / "Include" / name).write_text(f" * $Revision:    V.{revision}\r\n")
    (root / "ARM.CMSIS-NN.pdsc").write_text(
        f'<!-- <release version="9.9.9"> --><releases><release date="x" version="{pack}"/>'
        '<release version="1.0.0"/></releases>'
    )
    return root


def found(folder: Path | str):
    return configured_tree({ROOT_VARIABLE: str(folder)})


# From ARM-software/CMSIS-NN, where the pack description of every tag before 8.1 says 0.0.0.
@pytest.mark.parametrize(
    ("public", "support", "pack", "version"),
    [
        ("11.3.0", "16.0.0", "0.0.0", "4.1.0+tree."),
        ("11.3.0", "17.0.0", "0.0.0", "4.1.0+later.tree."),  # tag 23.08
        ("12.4.0", "17.6.0", "0.0.0", "5.0.0+tree."),
        ("16.0.0", "22.0.0", "0.0.0", "6.0.0+tree."),
        ("17.3.0", "22.6.1", "0.0.0", "6.0.0+later.tree."),  # c47e857
        ("18.0.0", "22.7.0", "0.0.0", "7.0.0+tree."),
        ("19.1.0", "22.11.0", "0.0.0", "8.0.0+tree."),  # 99f736a has the same sources
        ("19.2.1", "22.14.3", "0.0.0", "8.1.0+tree."),
        ("19.2.1", "22.14.3", "8.1.1-dev", "8.1.1-dev+tree."),  # 8101bfd
        ("20.0.0", "23.0.0", "8.1.0", "8.1.0+tree."),
        ("", "", "6.0.0", "6.0.0+tree."),
        ("", "", "0.0.0", "unknown+tree."),
    ],
)
def test_cmsis_nn_release_is_detected(tmp_path, public, support, pack, version):
    made = found(tree(tmp_path, public, support, pack))
    assert made.version.startswith(version)
    assert made.too_old_message is None


def test_cmsis_nn_bundled_with_cmsis_5_is_too_old(tmp_path):
    tree(tmp_path / "Drivers/CMSIS/NN", "10.0.0", "8.0.0")
    assert "is older than 4.1.0" in found(tmp_path).too_old_message


@pytest.mark.parametrize("named", ["", "ARM", "ARM/CMSIS-NN"])
def test_newest_cmsis_nn_in_a_pack_folder_is_chosen(tmp_path, named):
    for version in ("6.0.0", "10.0.0-dev3", "10.0.0", "7.0.0"):
        tree(tmp_path / "ARM/CMSIS-NN" / version, pack=version)
    assert found(tmp_path / named).root == tmp_path / "ARM/CMSIS-NN/10.0.0"


def test_cmsis_nn_is_found_in_a_zephyr_workspace(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "zephyrproject/zephyr").mkdir(parents=True)
    with pytest.raises(ToolchainError, match="west update cmsis-nn"):
        found("~/zephyrproject")
    root = tree(tmp_path / "zephyrproject/modules/lib/cmsis-nn")
    assert found("~/zephyrproject").root == found("~/zephyrproject/zephyr/").root == root
