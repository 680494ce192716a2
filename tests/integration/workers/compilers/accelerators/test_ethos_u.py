"""A module for an NPU, from the command line to its run in QEMU beside the interpreter."""

from __future__ import annotations

import re
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from tests.support.cli.runner import Cli
from tests.support.compiler.operators.mlperf_files import content
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.running import dense_network, float_ends, network
from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.verify.replay.archive_run import replay_golden
from tinymlaas.targets import catalog
from tinymlaas.targets.published_times import PublishedTime, read_published_times

ONE_VARIANT = ("--compiler=ethos-u", "--option=objective=latency")
needs("ethosu", "ethos-u")
ZEPHYRS_OPTIONS = """
config DCACHE
	def_bool y
config CACHE_MANAGEMENT
	bool "cache"
	depends on DCACHE
config ETHOS_U
	bool "driver"
config ETHOS_U55_256
	bool "NPU"
	depends on ETHOS_U
config ETHOS_U_DCACHE
	bool "hooks"
	depends on ETHOS_U
	default y if CACHE_MANAGEMENT
"""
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
    assert [each["operator"].split()[0] for each in layers] == [
        "NPU",
        "DRIVER",
        "L2_NORMALIZATION",
        "DRIVER",
    ]
    assert (report["cycle_level"], report["accelerator_jobs"]) == ("modelled", 2)
    assert report["cycles"] == pytest.approx(sum(each["cycles"] for each in layers), rel=0.02)
    assert "cannot call the driver" in cli("image", ran.json["module"]).err
    for command in (["harness"], ["export", "--as=cmake"]):
        cli(*command, ran.json["module"], "-o", command[0])
        assert "ethosu_init" in next((tmp_path / command[0]).rglob("README.md")).read_text()
    a_changed_stream_is_not_passed_over(
        read_archive((tmp_path / ran.json["module"]).read_bytes()), tmp_path
    )


def test_cpu_part_of_an_npu_module_uses_vector_kernels(tmp_path: Path, caches: Path) -> None:
    """One element at a time, QUANTIZE takes more than ten instructions."""
    (tmp_path / "net.tflite").write_bytes(float_ends().to_bytes())
    asked = ("--board", "corstone-300-u55-128", *ONE_VARIANT, "--profile", "--json")
    ran = Cli(tmp_path, caches)("compile", "net.tflite", *asked)
    assert ran.status == 0, ran.out
    (report,) = ran.json["candidates"]
    assert (report["status"], report["bit_exact"]) == ("verified", True)
    layers = {each["operator"].split()[0]: each for each in ran.json["profile"]["layers"]}
    assert layers["QUANTIZE"]["instructions"] < 4 * 2048


def test_a_slow_flash_is_timed_and_weights_in_ram_are_offered(tmp_path: Path, caches: Path) -> None:
    (tmp_path / "net.tflite").write_bytes(dense_network().to_bytes())
    cli = Cli(tmp_path, caches)
    command = ("compile", "net.tflite", "--board=himax-wiseeye2-u55", *ONE_VARIANT, "--json")
    from_flash = cli(*command, "--profile").json
    (report,) = from_flash["candidates"]
    weight_bytes = from_flash["profile"]["layers"][0]["flash_bytes"]
    assert report["milliseconds"] >= 0.95 * weight_bytes / 50e3  # quad SPI at 100 MHz
    assert report["time_error"]["chips"] == ["RA8P1"]
    offer = re.search(r"weights=ram it would be about .* \(([\d,]+) cycles\)", str(from_flash))
    (from_ram,) = cli(*command, "--option=weights=ram").json["candidates"]
    assert (from_ram["status"], from_ram["bit_exact"]) == ("verified", True)
    assert from_ram["cycles"] == pytest.approx(int(offer[1].replace(",", "")), rel=0.02)
    assert from_ram["cycles"] < report["cycles"] / 10
    limit = from_ram["ram_bytes"] - weight_bytes // 2
    limited = cli(*command, "--option=weights=ram", f"--max-ram={limit}").json
    assert limited["candidates"][limited["chosen"]]["ram_bytes"] == report["ram_bytes"]
    assert "weights=ram has no effect" in str(limited)


def read_snippet_overlay(module: Path, board: str) -> str:
    """Return the overlay that the sample of a Zephyr `module` gets for `board` from its snippet."""
    settings = yaml.safe_load((module / "zephyr" / "module.yml").read_text())["build"]["settings"]
    (path,) = (module / settings["snippet_root"] / "snippets").rglob("snippet.yml")
    snippet = yaml.safe_load(path.read_text())
    sample = (module / "samples" / "golden" / "CMakeLists.txt").read_text()
    assert f"SNIPPET {snippet['name']})" in sample
    return "".join(
        (path.parent / row["append"]["EXTRA_DTC_OVERLAY_FILE"]).read_text()
        for pattern, row in snippet["boards"].items()
        if re.fullmatch(pattern.strip("/"), board)
    )


def test_exports_for_a_cortex_m85_with_an_npu(tmp_path: Path, caches: Path) -> None:
    """Zephyr's options are in its modules/hal_ethos_u/Kconfig and drivers/misc/ethos_u/Kconfig."""
    kconfiglib = pytest.importorskip("kconfiglib")
    (tmp_path / "net.tflite").write_bytes(dense_network().to_bytes())
    exports = ("--export=zephyr", "--export=cmsis-pack", "-o", "out")
    ran = Cli(tmp_path, caches)(
        "compile", "net.tflite", "--board=ek-ra8p1-u55", *ONE_VARIANT, *exports
    )
    assert ran.status == 0, ran.err
    zephyr = tmp_path / "out" / "net-zephyr"
    (tmp_path / "Kconfig").write_text(f'{ZEPHYRS_OPTIONS}source "{zephyr}/zephyr/Kconfig"\n')
    options = kconfiglib.Kconfig(str(tmp_path / "Kconfig"), warn=False)
    options.load_config(str(zephyr / "samples" / "golden" / "prj.conf"))
    for name in ("ETHOS_U", "ETHOS_U_DCACHE", "ETHOS_U55_256"):
        assert options.syms[name].str_value == "y"
    assert int(options.syms["HEAP_MEM_POOL_ADD_SIZE_TINYMLAAS_NET"].str_value) > 0
    assert "| `ek-ra8p1-u55` | RAM at 0x22000000 (1,664 KiB) | MRAM at 0x02000000" in (
        (zephyr / "README.md").read_text()
    )
    corstone = catalog.get("corstone-300-u55-128").memory[0]
    for board in ("mps3/corstone300/fvp", "mps3/corstone300/an547", "mps4/corstone320/fvp"):
        overlay = read_snippet_overlay(zephyr, board)
        assert "zephyr,sram = &isram" in overlay
        assert f"reg = <{corstone.origin:#x} DT_SIZE_M({corstone.length >> 20})>" in overlay
    assert 'status = "okay"' in read_snippet_overlay(zephyr, "ek_ra8p1/r7ka8p1kflcac/cm85")
    assert not read_snippet_overlay(zephyr, "mps3/corstone300/fvp/ns")  # TF-M divides its memory
    with zipfile.ZipFile(next((tmp_path / "out").glob("*.pack"))) as pack:
        description = pack.read("tinymlaas.net.pdsc").decode()
    assert re.findall(r'<(\w+) Dcore="(.*?)"', description) == [
        ("accept", "Cortex-M55"),
        ("accept", "Cortex-M85"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "row", [row for row in read_published_times() if row.npu], ids=lambda row: row.workload[:3]
)
def test_the_stated_error_is_of_todays_estimates(
    row: PublishedTime, tmp_path: Path, caches: Path
) -> None:
    (tmp_path / "net.tflite").write_bytes(content(row.workload.partition(",")[0]))
    command = ("compile", "net.tflite", "--board=ek-ra8p1-u55", *ONE_VARIANT, "--json")
    (report,) = Cli(tmp_path, caches)(*command).json["candidates"]
    assert report["cycles"] == pytest.approx(row.modelled_cycles, rel=0.01)


def a_changed_stream_is_not_passed_over(archive: Archive, cache: Path) -> None:
    library = archive.members["lib/libnet.a"].replace(b"COP1\x01", b"COP1\x09")
    changed = replace(archive, members={**archive.members, "lib/libnet.a": library})
    with pytest.raises(UnsupportedModel, match="does not know the driver's action"):
        replay_golden(changed, cache)
