"""A module for an NPU, from the command line to its run in QEMU beside the interpreter."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.running import gated, network
from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.targets import catalog
from tinymlaas.verify.replay.archive_run import replay_golden

ONE_VARIANT = ("--compiler=ethos-u", "--option=objective=latency")
needs("ethosu", "ethos-u")
BOARDS = [
    pytest.param(board.name, marks=[pytest.mark.slow] * (board.name != "ek-ra8p1-u55"))
    for board in catalog.all_boards()
    if board.accelerator in ETHOS_U
]


@pytest.mark.parametrize("name", BOARDS)
def test_core_and_npu_are_verified_together(name: str, tmp_path: Path, caches: Path) -> None:
    cli, board = Cli(tmp_path, caches), catalog.get(name)
    (tmp_path / "net.tflite").write_bytes(network(mixed=True).to_bytes())
    ran = cli("compile", "net.tflite", "--board", name, *ONE_VARIANT, "--profile", "--json")
    assert ran.status == 0, ran.out
    (report,) = ran.json["candidates"]
    assert (report["status"], report["bit_exact"]) == ("verified", True)
    assert report["machine"] == f"{board.simulator}+{board.accelerator}"
    layers = ran.json["profile"]["layers"]
    assert [each["operator"].split()[0] for each in layers] == ["NPU", "DRIVER", "TANH", "DRIVER"]
    assert report["cycle_level"] == "modelled"
    assert report["cycles"] == pytest.approx(sum(each["cycles"] for each in layers), rel=0.02)
    assert "cannot call the driver" in cli("image", ran.json["module"]).err
    for command in (["harness"], ["export", "--as=cmake"]):
        cli(*command, ran.json["module"], "-o", command[0])
        assert "ethosu_init" in next((tmp_path / command[0]).rglob("README.md")).read_text()
    a_changed_stream_is_not_passed_over(
        read_archive((tmp_path / ran.json["module"]).read_bytes()), tmp_path
    )


def test_cpu_part_of_an_npu_module_uses_vector_kernels(tmp_path: Path, caches: Path) -> None:
    """One element at a time, a table takes three instructions and QUANTIZE more than ten."""
    (tmp_path / "net.tflite").write_bytes(gated().to_bytes())
    asked = ("--board", "corstone-300-u55-128", *ONE_VARIANT, "--profile", "--json")
    ran = Cli(tmp_path, caches)("compile", "net.tflite", *asked)
    assert ran.status == 0, ran.out
    (report,) = ran.json["candidates"]
    assert (report["status"], report["bit_exact"]) == ("verified", True)
    layers = {each["operator"].split()[0]: each for each in ran.json["profile"]["layers"]}
    assert layers["LOGISTIC"]["instructions"] < 2048
    assert layers["QUANTIZE"]["instructions"] < 4 * 2048


def a_changed_stream_is_not_passed_over(archive: Archive, cache: Path) -> None:
    library = archive.members["lib/libnet.a"].replace(b"COP1\x01", b"COP1\x09")
    changed = replace(archive, members={**archive.members, "lib/libnet.a": library})
    with pytest.raises(UnsupportedModel, match="does not know the driver's action"):
        replay_golden(changed, cache)
