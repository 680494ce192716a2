"""The component that `tinymlaas agent --esp32` writes, on a stand-in for ESP-IDF (see idf.c)."""

from __future__ import annotations

import itertools
import random
import subprocess
from pathlib import Path

import numpy as np
import onnx
import pytest
from onnx import numpy_helper

from tests.integration.devices.esp32.chip import (
    DIGITS,
    KEY,
    Chip,
    build_firmware,
    format_mqtt_message,
    orders_for,
)
from tests.support.cli.runner import Cli
from tests.support.project.project import ROOT
from tinymlaas.contract.fleets.devices import LINKED_VERSION

SOFTWARE, PANIC, TASK_WATCHDOG, DEEP_SLEEP, BROWNOUT = 3, 4, 6, 8, 9  # esp_reset_reason_t
WATCHDOG = 7  # ESP_RST_WDT
CRASHED = 2  # enum tinymlaas_fault
VERSION = 7
ACTIVATE = ("infer", "wait 1")
CONFIRM = (*ACTIVATE, *["infer"] * 10, "wait 1")
ENCRYPTED = {"ENCRYPTION": 1, "FLAG": 1}
EITHER_FLASH = pytest.mark.parametrize("flash", [{}, ENCRYPTED], ids=["plain", "encrypted"])


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Path:
    """A user's folder with the component, and with weights that answer one class higher."""
    folder, model = tmp_path_factory.mktemp("esp32"), onnx.load(DIGITS / "digits.onnx")
    for each in model.graph.initializer:
        if each.name.startswith("dense"):
            rolled = np.roll(numpy_helper.to_array(each), 1, axis=0)
            each.CopyFrom(numpy_helper.from_array(rolled, each.name))
    onnx.save(model, folder / "new.onnx")
    samples = ("--calibration", DIGITS / "calibration_digits.npz")
    first = ("compile", DIGITS / "digits.onnx", *samples, "--board", "host", "--int8")
    for words in (
        (*first, "--updatable", "-o", "."),
        ("agent", "component", "--for", "digits-host.zip", "--esp32"),
        (
            "image",
            "new.onnx",
            *samples,
            "--accept-loss",  # it is wrong on every labelled sample, on purpose
            "--for",
            "digits-host.zip",
            "--version",
            str(VERSION),
            "-o",
            "new.tmi",
        ),
    ):
        ended = Cli(folder, caches)(*words)
        assert ended.status == 0, ended.err
    return folder


@pytest.fixture(scope="module")
def firmware(project: Path) -> Path:
    return build_firmware(project / "component", project / "build")


@pytest.fixture(scope="module")
def image(project: Path) -> bytes:
    return (project / "new.tmi").read_bytes()


@pytest.fixture(scope="module")
def answers(firmware: Path) -> dict[int, list[float]]:
    """The outputs that each version of the weights must give."""
    linked = Chip(firmware, firmware.parent).start("infer").outputs
    assert len(set(linked)) > 1
    return {LINKED_VERSION: linked, VERSION: np.roll(linked, 1).tolist()}


@EITHER_FLASH
def test_weights_from_the_bridge_run_and_survive_a_restart(
    firmware: Path, image: bytes, answers: dict, flash: dict, tmp_path: Path
) -> None:
    chip = Chip(firmware, tmp_path, flash)
    run = chip.start("connect", "wait 0", *orders_for(image, VERSION), *CONFIRM)
    assert run.lines("subscribe") == ["tinymlaas/pump/order"]
    assert {each.split()[0] for each in run.lines("publish")} == {"tinymlaas/pump/report"}
    assert all(each.is_signed_by(KEY) and each.code for each in run.reports)
    assert [each.state.version for each in run.reports] == [LINKED_VERSION, VERSION, VERSION]
    assert (image[300:400] in chip.flash.read_bytes()) == (not flash)

    again = chip.start("connect", "wait 0", "infer")
    assert (again.outputs, again.status["on_trial"]) == (answers[VERSION], 0)
    assert again.reports[0].number > run.reports[-1].number
    assert run.lines("erase") + again.lines("erase") == ["8192"]  # none for a journal record

    back = chip.start(format_mqtt_message(b"B" + VERSION.to_bytes(4, "little")), *ACTIVATE, "infer")
    assert back.outputs == answers[LINKED_VERSION]


@pytest.mark.slow
def test_firmware_that_executes_from_psram_reads_a_copy(
    project: Path, image: bytes, answers: dict, tmp_path: Path
) -> None:
    flags = ("-DCONFIG_SPIRAM_FETCH_INSTRUCTIONS", "-DCONFIG_SPIRAM_RODATA")
    chip = Chip(build_firmware(project / "component", tmp_path, flags), tmp_path, ENCRYPTED)
    assert chip.start(*orders_for(image, VERSION), *CONFIRM).outputs == answers[VERSION]
    assert chip.start("infer").outputs == answers[VERSION]


@EITHER_FLASH
def test_power_cut_at_any_change_of_flash_leaves_a_model_and_the_update_ends(
    firmware: Path, image: bytes, answers: dict, flash: dict, tmp_path: Path
) -> None:
    update, seen = (*orders_for(image, VERSION), *CONFIRM), set()
    for cut in itertools.count(1):
        chip = Chip(firmware, tmp_path, flash)
        chip.flash.write_bytes(random.Random(cut).randbytes(0x10000))  # a former file system
        if "\ncut\n" not in chip.start(*update, CUT_AT=cut).text:
            break
        after = chip.start("infer")
        assert after.outputs == answers[after.status["version"]]
        seen.add(after.status["version"])
        assert chip.start(*update).outputs == answers[VERSION]
    assert (cut > 10, seen) == (True, {LINKED_VERSION, VERSION})


@pytest.mark.parametrize(
    ("reason", "stays"),
    [(PANIC, False), (TASK_WATCHDOG, False), (WATCHDOG, False), (BROWNOUT, True), (SOFTWARE, True)],
)
def test_only_crashes_count_against_weights_on_trial(
    firmware: Path, image: bytes, answers: dict, tmp_path: Path, reason: int, stays: bool
) -> None:
    chip = Chip(firmware, tmp_path)
    assert chip.start(*orders_for(image, VERSION), *ACTIVATE).status["on_trial"]
    chip.start(*ACTIVATE, reason=SOFTWARE)
    for _ in range(3):
        chip.start(*ACTIVATE, reason=reason)
    run = chip.start("infer", reason=SOFTWARE)
    assert run.outputs == answers[VERSION if stays else LINKED_VERSION]
    assert run.status["fault"] == (0 if stays else CRASHED)


def test_first_esp32_tells_its_power_on_from_a_bite_of_the_watchdog(
    project: Path, image: bytes, tmp_path: Path
) -> None:
    """The causes of ESP_RST_WDT are those of ESP-IDF's esp_system/port/soc/esp32/reset_reason.c."""
    firmware = build_firmware(project / "component", tmp_path, ["-DCONFIG_IDF_TARGET_ESP32"])
    for rom_reason, is_crash in ((0x10, False), (0x09, True), (0x0B, True), (0x0D, True)):
        chip = Chip(firmware, tmp_path)
        assert chip.start(*orders_for(image, VERSION), *ACTIVATE).status["on_trial"]
        for _ in range(3):
            run = chip.start("infer", reason=WATCHDOG, ROM_REASON=rom_reason)
        assert run.status["version"] == (LINKED_VERSION if is_crash else VERSION)


@EITHER_FLASH
def test_sleeper_takes_a_piece_at_each_wake_and_then_writes_no_flash(
    firmware: Path, image: bytes, answers: dict, flash: dict, tmp_path: Path
) -> None:
    chip, clock = Chip(firmware, tmp_path, flash), itertools.count(100, 100)

    def wake(*commands: str):
        return chip.start(*commands, "sleep", reason=DEEP_SLEEP, SECONDS=next(clock))

    chip.start("connect", "wait 0", "sleep")
    for order in orders_for(image, VERSION):
        wake(order)
    assert wake("infer", "news").lines("news") == ["1"]
    assert wake("news").lines("news") == ["1"]  # nobody has been told yet
    for _ in range(10):
        wake("infer")
    assert wake("connect", "wait 0", "news").lines("news") == ["0"]
    quiet = wake("infer", "news", "connect", "wait 0")
    assert (quiet.outputs, quiet.lines("news")) == (answers[VERSION], ["0"])
    assert quiet.lines("write") + quiet.lines("erase") == []
    last = chip.start(reason=DEEP_SLEEP, SECONDS=next(clock))
    assert last.status == {"version": VERSION, "on_trial": 0, "fault": 0, "inferences": 11}


def test_reports_come_at_intervals_and_when_a_download_pauses(
    firmware: Path, image: bytes, tmp_path: Path
) -> None:
    chip = Chip(firmware, tmp_path)
    assert len(chip.start("wait 70", "connect", "wait 125", "disconnect", "wait 300").reports) == 3
    run = chip.start("connect", "wait 0", orders_for(image, VERSION)[0], "wait 30")
    assert [each.received for each in run.reports] == [0, 1024]


def test_foreign_forged_and_malformed_messages_change_nothing(
    firmware: Path, image: bytes, answers: dict, tmp_path: Path
) -> None:
    orders = orders_for(image, VERSION)
    foreign = [each.replace("/order", "/orders") for each in orders]
    forged = orders_for(image[:999] + bytes([image[999] ^ 1]) + image[1000:], VERSION)
    odd = [
        format_mqtt_message(each)
        for each in (b"", b"W", b"K", b"B1", b"W" * 12, b"K" * 600, b"W" * 3000)
    ]
    run = Chip(firmware, tmp_path).start(*foreign, *odd, *forged, *CONFIRM)
    assert run.outputs == answers[LINKED_VERSION]
    assert "refused with result 53" in run.lines("error")[-1]


def test_name_and_key_come_from_nvs(firmware: Path, tmp_path: Path) -> None:
    stored = {"NAME": "", "KEY": "", "NVS_name": "n" * 64, "NVS_key": "C3" * 64}
    (report,) = Chip(firmware, tmp_path, stored).start("connect", "wait 0").reports
    assert (report.name, report.is_signed_by("c3" * 64)) == ("n" * 64, True)


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"PARTITION_BYTES": 0}, "there is no partition 'tinymlaas': copy its line"),
        ({"PARTITION_BYTES": 0x3000}, "has 12288 bytes: give it at least"),
        ({"ENCRYPTION": 1}, "give the partition 'tinymlaas' the flag 'encrypted'"),
        ({"KEY": ""}, "the device has no key"),
        ({"NAME": ""}, "the device has no name"),
        ({"KEY": "5x" * 16}, "must be the hexadecimal digits"),
        ({"KEY": "5a" * 15}, "must be the hexadecimal digits"),
        ({"KEY": "5a" * 65}, "key has more than 128 characters"),
        ({"NAME": "n" * 65}, "name has more than 64 characters"),
        ({"NAME": "a/b"}, "a name without these or /"),
        ({"PREFIX": "p" * 129}, "a prefix of at most 128 characters"),
    ],
)
def test_wrong_setup_is_explained_and_the_linked_weights_run(
    firmware: Path, answers: dict, tmp_path: Path, settings: dict, said: str
) -> None:
    run = Chip(firmware, tmp_path, settings).start(*CONFIRM)
    assert said in run.lines("error")[0]
    assert (run.lines("attached") != ["0"], run.outputs) == (True, answers[LINKED_VERSION])


def test_the_guides_c_compiles(project: Path, firmware: Path) -> None:
    page = (ROOT / "docs/devices/updatable-weights.md").read_text(encoding="utf-8")
    source = page.partition("```c\n")[2].partition("```")[0]
    assert "tinymlaas_esp_start" in source
    folders = (f"-I{project / 'component' / 'src'}", f"-I{firmware.parent}")
    command = ["gcc", "-Werror", "-fsyntax-only", *folders, "-xc", "-"]
    subprocess.run(command, input=source, text=True, check=True)


def test_component_without_a_module_is_refused_with_the_next_step(cli: Cli) -> None:
    ended = cli("agent", "component", "--esp32")
    assert (ended.status != 0, "--updatable" in ended.err) == (True, True)
    assert not (cli.home / "component").exists()


@pytest.mark.slow
def test_tflm_export_and_component_link_as_two_libraries_in_either_order(
    project: Path, caches: Path, image: bytes, answers: dict, tmp_path: Path
) -> None:
    """ESP-IDF builds them so. Both have the module's C, and one overrides a weak function."""
    assert Cli(project, caches)("export", "digits-host.zip", "--as", "tflm").status == 0
    gcc = ["gcc", "-no-pie", f"-I{project}/build"]
    for name in ("component", "digits-tflm"):
        sources = project / name / "src"
        (objects := tmp_path / name).mkdir()
        units = sources.rglob("*.c*")
        subprocess.run([*gcc, f"-I{sources}", "-c", *units], cwd=objects, check=True)
        subprocess.run(["ar", "rcs", tmp_path / f"{name}.a", *objects.iterdir()], check=True)
    gcc += ["-DTHROUGH_TFLM", f"-I{project}/component/src", f"-I{project}/digits-tflm/src"]
    gcc += [Path(__file__).with_name(name) for name in ("firmware.cpp", "idf.c")]
    for order in itertools.permutations(("component.a", "digits-tflm.a")):
        subprocess.run([*gcc, *order, "-lmbedcrypto", "-lstdc++", "-lm"], cwd=tmp_path, check=True)
        chip = Chip(tmp_path / "a.out", tmp_path)
        assert chip.start("infer").outputs == answers[LINKED_VERSION]
        assert chip.start(*orders_for(image, VERSION), *CONFIRM).outputs == answers[VERSION]
