"""A vendor adds a chip by a profile and a compiler alone; results say who ran the module."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.integration.workers.compilers.plugins.vendor import built, times
from tests.integration.workers.compilers.plugins.vendor_chip import (
    SIMULATOR,
    board,
    npu,
)
from tests.support.cli.runner import Cli
from tests.support.farm import farm
from tests.support.project.project import ROOT
from tests.support.stub_compiler import model
from tinymlaas.module.archive import read_archive
from tinymlaas.system import guardian
from tinymlaas.targets.check import check_file

EXAMPLE = ROOT / "examples/chip"


def test_vendor_plugin_compiles_for_a_custom_core(tmp_path: Path, caches: Path) -> None:
    user = Cli(tmp_path, caches)
    (tmp_path / "net.onnx").write_bytes(model(100, "Neg"))
    asked = ("compile", "net.onnx", "--board", EXAMPLE / "lx106-sim.toml")
    assert "no compiler here knows the core 'xtensa-lx106'" in user(*asked).err
    user.environment["TINYMLAAS_COMPILERS"] = str(EXAMPLE)
    ran = user(*asked, "--json")
    (report,) = ran.json["candidates"]
    assert (report["status"], report["bit_exact"]) == ("verified", True), report["reasons"]
    assert (report["chip"]["run_by"], report["machine"]) == ("xtensa 1.0", "qemu-lx106")
    assert 400 < report["cycles"] < 1000  # load, invert, store and branch, a hundred times
    assert report["milliseconds"] == pytest.approx(report["cycles"] / 80e3, abs=1e-6)
    assert (report["size_level"], report["cycle_level"]) == ("linked", "estimated")
    assert 400 < report["ram_bytes"] < 500


@pytest.mark.slow
@pytest.mark.no_fork
def test_later_commands_use_the_vendor_plugins_runner(tmp_path: Path, caches: Path) -> None:
    user = Cli(tmp_path, caches)
    (tmp_path / "net.onnx").write_bytes(model(3, "Neg"))
    np.savez(tmp_path / "d.npz", x=np.float32([[1, -2, 3], [0, 1, 2]]), labels=[1, 2])
    user.environment["TINYMLAAS_COMPILERS"] = str(EXAMPLE)
    profile = EXAMPLE / "lx106-sim.toml"
    ran = user("compile", "net.onnx", "--board", profile, "--data", "d.npz", "--details")
    said, module = " ".join(ran.out.split()), "net-lx106-sim.zip"
    assert "run on qemu-lx106 by the compiler xtensa 1.0" in said, ran.err
    assert "50.00% of the labelled" in said
    assert user("run", module, "d.npz", "--json").json["outputs"][0] == [[-1, 2, -3]]
    assert "run by the compiler xtensa" in user("verify", module, "--rerun").out
    assert user("recheck", "--json").json["modules"][0]["finding"] == "right"
    assert user("rebuild", module, "--model", "net.onnx").status == 0
    for refused in (("export", module, "--as", "cmake"), ("image", module)):
        assert "custom core" in user(*refused).lines[0]
    without = user("verify", module, "--rerun", TINYMLAAS_COMPILERS="")
    assert "only the compiler xtensa runs" in without.lines[0]


def test_variants_of_a_chip_race_by_time(tmp_path: Path, caches: Path) -> None:
    """As for an FPGA: the host only drives it, and each design has a clock of its own."""
    user = Cli(tmp_path, caches)
    user.environment["TINYMLAAS_COMPILERS"] = str(npu(tmp_path))
    (tmp_path / "net.onnx").write_bytes(times(2))
    asked = ("compile", "net.onnx", "--board", board(tmp_path, "host", '[chip]\npart = "25k"'))
    ran = user(*asked, "--report", "r.html", "--details")
    assert "the compiler scale 1 itself, on acme-sim" in (tmp_path / "r.html").read_text()
    said = " ".join(ran.out.split())
    assert "scale lanes=1: verified bit for bit; run on acme-sim by the compiler scale 1" in said
    assert "2,552 of 24,288 LUTs; as scale says" in said
    assert "0.0005 ms at 80 MHz: 40 cycles, simulated" in said
    reports = user(*asked, "--json").json["candidates"]
    assert [(each["compiler"], each["cycles"]) for each in reports] == [
        ("scale", 40),
        ("scale", 10),
    ]
    archive = read_archive((tmp_path / "net-acme.zip").read_bytes())
    assert archive.manifest.chip.run_by == "scale 1"
    assert archive.manifest.target.chip == {"part": "25k"}
    assert archive.members["src/chip/design.bit"].startswith(b"1 0x1.0")


@pytest.mark.slow
def test_farm_worker_restarts_and_rebuilds_when_its_plugin_is_edited(tmp_path: Path) -> None:
    given = {"compilers": [npu(tmp_path)], "TINYMLAAS_UNSAFE_NO_SANDBOX": "0"}
    (tmp_path / "net.onnx").write_bytes(times(2))
    asked = ("submit", "net.onnx", "--board", board(tmp_path, "host"), "--json")
    with (
        guardian.scratch_folder("test-chips") as folder,
        farm(folder, ["scale"], **given) as running,
    ):
        user = Cli(tmp_path, tmp_path / "cache")

        def first_candidate() -> dict[str, object]:
            job = user(*asked, **running.environment).json["job_id"]
            assert user("watch", job, **running.environment).status == 0
            return user("status", job, "--json", **running.environment).json["candidates"][0]

        report = first_candidate()
        assert (report["chip"]["run_by"], report["milliseconds"]) == ("scale 1", 0.0005)
        npu(tmp_path, SIMULATOR.replace('"cycles": 40', '"cycles": 20'))
        (worker,) = running.workers["scale"]
        assert worker.await_end(120) == 1
        worker.start()
        running.await_ready()
        assert first_candidate()["cycles"] == 20


TOO_MANY = [{"name": "LUTs", "used": 30000, "available": 24288}]
CASES = {
    "right": ({}, "verified", ""),
    "wrong": ({"run": SIMULATOR.replace("x * float", "x + float")}, "failed", "different results"),
    "short": ({"run": SIMULATOR.replace("given)]", "given)][4:]")}, "failed", "bytes of outputs"),
    "silent": ({"run": "pass"}, "failed", "ran.json was not written"),
    "measured": (
        {"run": SIMULATOR.replace('"stack_bytes": 64', '"cycle_level": "measured"')},
        *("failed", "cycle_level"),
    ),
    "deep stack": ({"run": SIMULATOR.replace(": 64", ": 10**6")}, "rejected", "RAM"),
    "too large": ({"resources": TOO_MANY}, "rejected", "needs 30,000 LUTs of 24,288"),
    "no run": ({"describe": {"runs": False}}, "built", "has no simulator for that"),
    "unnamed driver": ({"driver_symbols": []}, "failed", "needs acme_go"),
}


@pytest.mark.wide("right", "wrong", "too large")
@pytest.mark.parametrize("case", CASES)
def test_vendor_accelerator_beside_a_known_core_gets_the_right_status(
    case: str, tmp_path: Path, caches: Path
) -> None:
    changes, status, reason = CASES[case]
    folder = npu(tmp_path, **changes)
    report = built(folder, caches, board=board(tmp_path), options={"lanes": "1"})[0].report
    assert (report.status, reason in "".join(report.reasons)) == (status, True), report.reasons
    assert report.chip.run_by == "scale 1" * (status == "verified")


@pytest.mark.slow
def test_cpu_runs_the_model_when_the_accelerator_compiler_is_missing(
    tmp_path: Path, caches: Path
) -> None:
    (tmp_path / "net.onnx").write_bytes(times(2))
    asked = ("compile", "net.onnx", "--board", board(tmp_path), "--first")
    assert "acme-npu is not used" in Cli(tmp_path, caches)(*asked).out
    details = " ".join(Cli(tmp_path, caches)(*asked, "--details").out.split())
    assert "no compiler here knows the accelerator 'acme-npu'" in details


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ('cpu = "xtensa-lx106"', "", "a custom core needs the name"),
        ('qemu_cpu = "lx106"', "qemu_cpu = [1]", "an integer or a short text"),
        ('qemu_cpu = "lx106"', "Cpu = 1", "lower-case name"),
        ('core = "custom"\ncpu = "xtensa-lx106"', 'core = "cortex-m3"', "there is none"),
    ],
)
def test_errors_in_a_chip_profile_are_reported(
    old: str, new: str, said: str, tmp_path: Path
) -> None:
    path = tmp_path / "lx106-sim.toml"
    path.write_text((EXAMPLE / path.name).read_text().replace(old, new))
    (mistake,) = check_file(path)
    assert said in mistake.message
