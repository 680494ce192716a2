"""Whole jobs on the page at /app/: a real farm, only the keyboard, and a screen of 360 pixels.

Each test leaves a screenshot in its temporary folder.
"""

from __future__ import annotations

import zipfile
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pytest
from selenium.webdriver import ActionChains
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

import tinymlaas
from examples.motion.recordings import write_logs
from tests.integration.farm.web.keyboard import (
    COMPILE_SECONDS,
    WIDTH,
    activate,
    assert_presentable,
    await_result,
    choose,
    downloaded,
    focused,
    own_browser,
    page,
    press,
    rows,
    shown,
    tab_to,
    text,
    type_into,
    until,
)
from tests.support.browser import emulate
from tests.support.cli.runner import Cli
from tests.support.cli.unsorted_takes import correct_index, write_unsorted_takes
from tests.support.project.project import DIGITS
from tests.support.samples.logs import noise, to_lines, write
from tinymlaas.client.reports.training import describe_doubts
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record

__all__ = ["own_browser", "page"]  # pytest finds them by name

pytestmark = pytest.mark.slow


def go_back_to(page: Any, element: str) -> None:
    """Press Shift and Tab until `element` has the focus, and then Enter."""
    for _ in range(20):
        ActionChains(page).key_down(Keys.SHIFT).send_keys(Keys.TAB).key_up(Keys.SHIFT).perform()
        if focused(page) == element:
            return press(page, Keys.ENTER)
    raise AssertionError(f"{element} is not reached by Shift and Tab")


def await_comparison(page: Any, jobs: int) -> list[dict[str, str]]:
    def are_done() -> bool:
        assert not shown(page, "problem")
        return [each["state"] for each in rows(page, "compared")] == ["done"] * jobs

    until(are_done, seconds=COMPILE_SECONDS)
    await_result(page)
    return rows(page, "compared")


def read_matrix(page: Any) -> list[list[int]]:
    return page.execute_script(
        "return [...document.querySelectorAll('.confusion tr')].slice(1).map(row =>"
        " [...row.querySelectorAll('td[class]')].map(cell => Number(cell.textContent)))"
    )


def read_members(path: Path) -> dict[str, bytes]:
    """Return the files of a zipped export, by their paths below its one folder."""
    with zipfile.ZipFile(path) as archive:
        names = (name for name in archive.namelist() if not name.endswith("/"))
        return {name.partition("/")[2]: archive.read(name) for name in names}


def test_a_folder_of_recordings_becomes_an_arduino_library(page, tmp_path):
    write_logs(tmp_path / "logs")
    folder = (tmp_path / "logs/train").rename(tmp_path / "exercises")
    for log in folder.glob("*/*.csv"):  # eight seconds of three exercises keep the training short
        if log.name.startswith(("ABD", "PEN", "ROW")):
            heading, *readings = log.read_text().splitlines()
            log.write_text("\n".join([heading, *readings[50:150]]))
        else:
            log.unlink()
    type_into(page, "task-compile", Keys.ARROW_RIGHT)
    choose(page, "Choose a folder", folder)
    type_into(page, "training-rate", "12.5")
    type_into(page, "board-search", "nano 33 ble")
    activate(page, "summary Training")
    type_into(page, "training-window", "32")  # the search for a window would take minutes
    type_into(page, "training-effort", "0.05")
    activate(page, "summary Layout of the data")
    type_into(page, "file_pattern", "{group}/{label}_*")
    activate(page, "button Train")
    await_result(page)

    export = downloaded(page, "Download the export", tmp_path)
    assert export.name == "exercises-arduino-nano33ble-sense.zip"
    library = read_members(export)
    assert {"library.properties", "examples/Golden/Golden.ino", "src/exercises.h"} <= set(library)
    module = read_archive(downloaded(page, "Download the module", tmp_path).read_bytes())
    report = read_record(module).training
    assert (report.rate, report.held_out, len(report.classes)) == (12.5, "groups", 3)
    assert report.design["window"] == 32
    assert read_matrix(page) == [list(row) for row in report.confusion]
    accuracy = f"{report.accuracy.value:.1%}"
    assert f"{accuracy}\naccuracy, on data kept out of training" in shown(page, "figures")
    assert "such estimates of time were off by" in shown(page, "figures")
    titles = [text(page).index(each) for each in ("Your data", "Confusion matrix", "The race")]
    assert titles == sorted(titles)
    listed = (shown(page, "job-title"), accuracy)
    until(lambda: listed in [(each["name"], each["accuracy"]) for each in rows(page, "jobs")])
    assert not shown(page, "reasons")

    go_back_to(page, "button Change and repeat")
    until(lambda: focused(page) == "h2 New job")
    type_into(page, "objective", "flash")
    activate(page, "button Train")
    assert [each["accuracy"] for each in await_comparison(page, 2)] == [accuracy] * 2
    assert_presentable(page)


def test_the_reading_comes_first_and_a_role_can_be_corrected(page, tmp_path):
    steps = np.arange(480)
    for speed, name in enumerate(("slow", "fast"), 1):
        waves = np.rint(600 * np.sin(steps[:, None] * speed**2 / 7 + range(3))) + noise(speed, 480)
        lines = to_lines(steps // 40, steps * 20, waves, noise(9, 480, 1))
        lines[100] += lines.pop(101)
        write(tmp_path / f"waves/{name}.csv", "take,time_ms,x,y,z,<b>rssi", *lines)

    def read_roles() -> dict[str, str]:
        script = "return [...document.querySelectorAll('#column-roles tr')].map(row =>"
        script += " [row.cells[0].textContent, row.querySelector('[selected]').value])"
        return dict(page.execute_script(script))

    type_into(page, "task-compile", Keys.ARROW_RIGHT)
    choose(page, "Choose a folder", tmp_path / "waves")
    type_into(page, "board-search", "nano 33 ble")
    activate(page, "summary Training")
    type_into(page, "training-effort", "0.05")
    activate(page, "button Train")
    facts = until(lambda: shown(page, "data-set-facts"), seconds=COMPILE_SECONDS)
    assert facts == "24 takes of 38 to 40 readings in 2 files, at 50 Hz."
    assert not shown(page, "figures")
    assert shown(page, "standing").startswith("training")
    until(lambda: rows(page, "jobs")[0]["state"] == "training")
    assert "slow.csv: left out damaged lines: line 102" in shown(page, "data-set-notes")
    assert len(page.find_elements(By.CSS_SELECTOR, "#data-set polyline")) == 2 * 3 * 3
    inputs = dict.fromkeys(("x", "y", "z", "<b>rssi"), "input")
    assert read_roles() == inputs | {"take": "take", "time_ms": "time"}
    assert_presentable(page)
    emulate(page, 1280, 1400)
    page.execute_script("scrollTo(0, 0)")
    page.save_screenshot(tmp_path / "reading.png")
    emulate(page, WIDTH, 740)

    Select(page.find_element(By.CSS_SELECTOR, "[aria-label$=rssi]")).select_by_value("unused")
    activate(page, "button Train again with these column roles")
    until(lambda: read_roles()["<b>rssi"] == "unused", seconds=COMPILE_SECONDS)
    await_result(page)
    assert shown(page, "data-set-facts") == facts
    page.execute_script("document.getElementById('job-title').focus()")
    module = read_archive(downloaded(page, "Download the module", tmp_path).read_bytes())
    report = read_record(module).training
    assert report.columns == ("x", "y", "z")
    assert report.doubt  # no people are named
    assert all(doubt in shown(page, "figures") for doubt in describe_doubts(report))


def test_an_index_gives_the_classes_and_new_recordings_test_the_module(page, tmp_path):
    takes = write_unsorted_takes(tmp_path)
    tinymlaas.inspect_data(takes, index=tmp_path / "corrected.csv")
    correct_index(tmp_path / "corrected.csv")
    new_takes = write_unsorted_takes(tmp_path / "new", seed=1)
    for take in range(20):  # on the next day, 14 of 20 takes have the other class
        path = tmp_path / "tuesday" / ("slow", "fast")[(take + (take < 14)) % 2] / f"{take}.csv"
        write(path, *(new_takes / path.name).read_text().splitlines())
    write(tmp_path / "tuesday/fsat/21.csv", *(new_takes / "21.csv").read_text().splitlines())

    type_into(page, "task-compile", Keys.ARROW_RIGHT)
    choose(page, "Choose a folder", takes)
    type_into(page, "board-search", "nano 33 ble")
    activate(page, "summary Training")
    type_into(page, "training-effort", "0.05")
    activate(page, "summary Layout of the data")
    choose(page, "Choose a file", tmp_path / "corrected.csv")
    activate(page, "button Train")
    await_result(page)
    assert shown(page, "data-set-facts").startswith("23 takes")

    choose(page, "Choose a folder", tmp_path / "tuesday", into="new-test")
    activate(page, "button Test the module")
    refusal = until(lambda: shown(page, "test-notes"), seconds=COMPILE_SECONDS)
    assert ("no class 'fsat'" in refusal, "tick Leave out classes" in refusal) == (True, True)
    type_into(page, "test-leave-out-classes", Keys.SPACE)
    activate(page, "button Test the module")
    figures = until(lambda: shown(page, "test-figures"), seconds=COMPILE_SECONDS)
    assert "100.0%\naccuracy, as stated by the training" in figures
    assert "30.0%\naccuracy on 20 samples of tuesday" in figures
    assert "left out: 1 file, the class “fsat”" in figures
    assert "worse than stated" in figures
    assert_presentable(page)
    page.refresh()
    until(lambda: shown(page, "test-figures") == figures)
    emulate(page, 1280, 1700)
    page.save_screenshot(tmp_path / "tested.png")
    emulate(page, WIDTH, 740)


def test_one_model_is_compared_on_three_boards_and_repeated(page, tmp_path):
    boards = ("nucleo-l4r5zi", "rpi-pico", "nucleo-f746zg")
    files = (tmp_path / "net.onnx", tmp_path / "net.onnx.data")
    model = onnx.load(DIGITS / "digits.onnx")
    onnx.save(model, files[0], save_as_external_data=True, location=files[1].name)
    samples = {name: each[:60] for name, each in np.load(DIGITS / "test_digits.npz").items()}
    np.savez(tmp_path / "sixty.npz", **samples)

    choose(page, "Choose files", *files)
    choose(page, "Choose files", tmp_path / "sixty.npz")
    type_into(page, "board-search", boards[0])
    for board in boards[1:]:
        activate(page, "button Compare with another board")
        until(lambda: focused(page) == "input")
        press(page, board)
    activate(page, "button Compile")
    compared = await_comparison(page, 3)

    tab_to(page, "button Change and repeat")
    for board, row in zip(boards, compared, strict=True):
        go_back_to(page, f"a net on {board}")
        until(lambda board=board: shown(page, "job-title") == f"net on {board}")
        await_result(page)
        module = read_archive(downloaded(page, "Download the module", tmp_path).read_bytes())
        assert row["flash"].startswith(f"{module.manifest.footprint.flash_bytes:,} B")
        listed = next(each for each in rows(page, "jobs") if each["name"] == f"net on {board}")
        assert all(row[key].startswith(listed[key]) for key in ("time", "flash", "RAM", "accuracy"))
    _, counts = np.unique(samples["labels"], return_counts=True)
    assert [*map(sum, read_matrix(page))] == counts.tolist()
    assert "recall of class" not in text(page)
    assert "conv" in shown(page, "layers").lower()

    page.refresh()  # the browser no longer has the files
    await_result(page)
    activate(page, "button Change and repeat")
    until(lambda: focused(page) == "h2 New job")
    type_into(page, "objective", "flash")
    activate(page, "button Compile")
    *_, before, after = await_comparison(page, 4)
    assert after["name"].endswith("Optimise for: flash")
    assert after["accuracy"] == before["accuracy"]
    sizes = [int(each["flash"].split()[0].replace(",", "")) for each in (before, after)]
    assert sizes[1] < sizes[0]
    assert_presentable(page)


def test_every_export_equals_that_of_the_command_line(page, tmp_path):
    choose(page, "Choose files", DIGITS / "digits_int8.tflite")
    type_into(page, "board-search", "nucleo-l4r5zi", Keys.ENTER)
    await_result(page)
    module = downloaded(page, "Download the module", tmp_path)
    activate(page, "summary Check the module's signature")
    downloaded(page, "Download its provenance", tmp_path)
    keyring = downloaded(page, "Download the keyring", tmp_path)
    systems = page.execute_script("return [...system.options].map(each => each.value)")
    assert {"arduino", "micropython", "tflm"} < set(systems)

    home = tmp_path / "home"
    home.mkdir()
    user = Cli(home, home / "cache")
    ran = user(
        "export",
        module,
        "--as",
        ",".join(systems),
        "--json",
        "-o",
        home,
        cwd=home,
        TINYMLAAS_KEYRING=str(keyring),
    )
    assert ran.status == 0, ran.err
    for number, written in enumerate(ran.json["exports"]):
        page.find_element(By.ID, "system").send_keys(Keys.ARROW_DOWN if number else Keys.HOME)
        file = downloaded(page, "Download the export", tmp_path)
        path = home / written["path"]
        if path.is_file():
            assert file.read_bytes() == path.read_bytes()
        else:
            own = (each for each in path.rglob("*") if each.is_file() and each.name != "SHA256SUMS")
            assert read_members(file) == {str(x.relative_to(path)): x.read_bytes() for x in own}
