"""Trainings and their tests on the page at /app/. Each kind of model is trained once."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Iterable
from functools import cache
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from selenium.webdriver.common.by import By
from selenium.webdriver.support.select import Select

from tests.integration.farm.web.bad_requests import find_server_errors, list_routes
from tests.integration.farm.web.conftest import API_TOKENS
from tests.integration.farm.web.keyboard import (
    COMPILE_SECONDS,
    drop,
    own_browser,
    press,
    rows,
    shown,
    sign_in,
    text,
    until,
)
from tests.integration.farm.web.steps import (
    click,
    drop_on,
    fill_in,
    follow_link,
    open_job,
    open_status_page,
    pick,
    read_value,
    send_job,
)
from tests.support.browser import emulate
from tests.support.http_api import Http
from tests.support.messages import shows
from tests.support.models.builders import tiny_onnx
from tinymlaas import HttpClient
from tinymlaas.contract.codes import Code

__all__ = ["own_browser"]  # pytest finds it by name

pytestmark = pytest.mark.slow

LONG_NAME = "walking_upstairs_with_a_heavy_shopping_bag_in_each_hand"
CLASSES = ("idle", "run", LONG_NAME)
READINGS = 32


def write_logs(folder: Path, classes: Iterable[str], seed: int, takes: int = 4) -> Path:
    """Write logs with a tone for each class. ``activity`` is a person, and ``level`` the tone."""
    generator = np.random.default_rng(seed)
    steps = np.arange(READINGS)[:, None]
    for level, name in enumerate(classes):
        (folder / name).mkdir(parents=True)
        for take in range(takes):
            tone = np.sin((0.3 + 0.4 * level) * steps + generator.uniform(0, 6, 2)) + 2 * level
            person = ("ann", "bob", "cy", "di")[take % 4]
            lines = (
                f"{20 * step},{x:.3f},{y:.3f},{level},{person}"
                for step, (x, y) in enumerate(generator.normal(tone, 0.2))
            )
            content = "\n".join(("time_ms,ax,ay,level,activity", *lines))
            (folder / name / f"{take}.csv").write_text(content)
    return folder


@pytest.fixture
def page(own_browser: Any, real_farm: str, tmp_path: Path):
    sign_in(own_browser, real_farm, tmp_path)
    yield own_browser
    emulate(own_browser, 1280, 900)
    own_browser.execute_script("sessionStorage.clear()")


def fill_in_training(page: Any, folder: Path, **texts: str) -> None:
    click(page, "#task-train")
    pick(page, "model", folder)
    quick = {"training-effort": "0.05", "training-window": str(READINGS), "columns": "ax,ay"}
    fill_in(page, **{"board-search": "nucleo-f446re"}, **quick, **texts)
    page.execute_script("first.checked = true")


@pytest.fixture(scope="module")
def logs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_logs(tmp_path_factory.mktemp("logs") / "monday", CLASSES, 0, takes=12)


@pytest.fixture(scope="module")
def train_classifier(own_browser: Any, logs: Path) -> Callable[[], str]:
    @cache
    def train() -> str:
        fill_in_training(own_browser, logs, group_column="activity")
        return send_job(own_browser)

    return train


@pytest.fixture
def classifier(page: Any, train_classifier: Callable[[], str]) -> str:
    """The id of a classifier's training, which the page shows."""
    job_id = train_classifier()
    page.get(page.current_url.partition("#")[0])
    until(lambda: shown(page, "jobs"))
    open_job(page, job_id)
    until(lambda: shown(page, "new-test") and shown(page, "charts"))
    return job_id


def run_test(page: Any, recordings: Path) -> str:
    """Test the module, and return all that the page says about that."""
    pick(page, "test-data", recordings)
    assert not shown(page, "test-figures"), "the former figure stands under the new name"
    click(page, "#test-send")

    def read_result() -> str:
        parts = [shown(page, f"test-{part}") for part in ("standing", "figures", "notes")]
        return "" if "is running" in parts[0] else "\n".join(parts).strip()

    result = until(read_result, seconds=COMPILE_SECONDS)
    assert not re.findall(r"--[a-z]", result)
    return str(result)


def test_a_test_reads_the_columns_as_the_training_did(page, classifier, real_farm, tmp_path):
    tuesday = write_logs(tmp_path / "tuesday", CLASSES, 1)
    drop_on(page, "#new-test", tuesday, above=8)
    until(lambda: shown(page, "test-data-chosen").startswith("tuesday"))
    assert not shown(page, "model-chosen")
    farm = HttpClient(real_farm, API_TOKENS["acme"])
    earlier_count = len(farm.jobs(labels={"tests": classifier}).ended)
    button = page.find_element(By.ID, "test-send")
    page.execute_script("arguments[0].click(); setTimeout(() => arguments[0].click(), 300)", button)
    figures = until(lambda: shown(page, "test-figures"), seconds=COMPILE_SECONDS)
    assert "100.0%\naccuracy on 12 samples of tuesday" in figures
    tests = farm.jobs(labels={"tests": classifier})
    assert (len(tests.jobs), len(tests.ended)) == (0, earlier_count + 1)
    until(lambda: rows(page, "jobs")[0]["name"].startswith("Test of monday"))

    fill_in(page, **{"test-pattern": "{class}/*"})
    refusal = run_test(page, tuesday)
    assert ("File pattern" in refusal, "{label}" in refusal, "%" in refusal) == (True, True, False)
    click(page, "#test-notes button")
    assert page.switch_to.active_element.get_attribute("id") == "test-pattern"

    open_status_page(page, real_farm)
    assert "test of monday" in text(page)
    page.get(f"{real_farm}/jobs/acme/{classifier}")
    assert re.search(r"Accuracy\n100.0%.*Classes\nidle, run, ", shown(page, "training"), re.DOTALL)


def test_a_test_has_its_own_page_and_outlasts_a_rejected_one(page, classifier, tmp_path):
    swapped = write_logs(tmp_path / "swapped", ("run", "idle", LONG_NAME), 10)
    assert "33.3%\naccuracy on 12 samples of swapped" in run_test(page, swapped)
    stray = write_logs(tmp_path / "stray", ("idle", "run", "jump"), 11)
    assert "no class 'jump'" in run_test(page, stray)
    page.refresh()
    until(lambda: "swapped: The test gave 33.3% accuracy" in shown(page, "earlier-tests"))
    page.find_element(By.LINK_TEXT, "swapped").click()
    until(lambda: shown(page, "job-title") == "Test of monday on nucleo-f446re")
    assert "33.3% accuracy, which is worse than" in shown(page, "standing")
    assert not any(words in shown(page, "job") for words in ("fits", "Download", "The race"))
    click(page, "#to-training")
    until(lambda: shown(page, "job-id") == classifier)

    # The advice on the rejected test leads back here, and the farm still has its recordings.
    click(page, "#jobs a")
    follow_link(page, "reasons", "Leave out classes")
    until(lambda: page.find_element(By.ID, "test-leave-out-classes").is_selected())
    assert shown(page, "test-data-chosen") == "stray, from the earlier job"
    click(page, "#test-send")
    figures = until(lambda: shown(page, "test-figures"), seconds=COMPILE_SECONDS)
    assert "100.0%\naccuracy on 8 samples of stray" in figures
    assert "the class “jump”" in figures
    assert "the test has no sample of “walking_upstairs" in figures


def test_a_detector_is_tested_with_the_users_own_classes(page, logs, tmp_path):
    fill_in_training(page, logs, group_column="activity", **{"training-normal": "run"})
    send_job(page)
    result = run_test(page, write_logs(tmp_path / "tuesday", CLASSES, 12, takes=8))
    assert float(re.findall(r"([\d.]+)%\nfalse alarms on 8 samples", result)[0]) < 50
    assert "100.0%\nanomalies found on 16 samples" in result
    misspelt = run_test(page, write_logs(tmp_path / "wednesday", ("idle", "rnu"), 13))
    assert "no sample has the detector's normal class, 'run'" in misspelt
    until(lambda: rows(page, "jobs")[0]["state"] == "rejected")


def write_species(path: Path, seed: int) -> Path:
    """Write a table in which three classes take turns."""
    labels = np.arange(150) % 3
    values = np.random.default_rng(seed).normal(6 * np.eye(3)[labels])
    names = np.array(("setosa", "versicolor", "virginica"))[labels]
    lines = (f"{a:.3f},{b:.3f},{c:.3f},{x}" for (a, b, c), x in zip(values, names, strict=True))
    path.write_text("\n".join(("length,width,height,species", *lines)))
    return path


def test_a_table_whose_classes_take_turns_is_told_to_be_one(page, tmp_path):
    table = write_species(tmp_path / "flowers.csv", 0)
    click(page, "#task-train")
    pick(page, "model", table)
    fill_in(page, **{"board-search": "nucleo-f446re", "training-effort": "0.05"})
    page.execute_script("first.checked = true")
    send_job(page)
    assert "trained as a signal" in shown(page, "reasons")
    page.refresh()
    follow_link(page, "reasons", "Table")
    until(lambda: page.find_element(By.ID, "training-table").is_selected())
    fill_in(page, label_column="species")
    send_job(page)
    assert shown(page, "standing").startswith("done"), text(page)
    copied = tmp_path / "copied.csv"
    copied.write_text("\n".join(table.read_text().splitlines()[:141]))
    result = run_test(page, copied)
    assert ("has learnt from" in result, "%" in result) == (True, False)


def write_sensor_files(folder: Path, seed: int, takes: int) -> Path:
    """Write each take as a file of an accelerometer and one of a gyroscope, with its own rate."""
    generator = np.random.default_rng(seed)
    for level, name in enumerate(("sit", "walk")):
        (folder / name).mkdir(parents=True)
        for take, (sensor, step_ms) in product(range(takes), (("acc", 20), ("gyr", 10))):
            times = np.arange(0, 1000, step_ms)
            tone = np.sin((1 + level) * times[:, None] / 80 + generator.uniform(0, 6, 3))
            values = generator.normal(tone + 2 * level, 0.2)
            lines = (
                f"{ms},{x:.3f},{y:.3f},{z:.3f}" for ms, (x, y, z) in zip(times, values, strict=True)
            )
            content = "\n".join(("time_ms,x,y,z", *lines))
            (folder / name / f"take{take}_{sensor}.csv").write_text(content)
    return folder


def test_a_link_joins_the_files_of_two_sensors_for_the_training_and_its_test(page, tmp_path):
    click(page, "#task-train")
    pick(page, "model", write_sensor_files(tmp_path / "phone", 0, 12))
    quick = {"training-effort": "0.05", "training-window": str(READINGS)}
    fill_in(page, **{"board-search": "nucleo-f446re"}, **quick)
    page.execute_script("first.checked = true")
    send_job(page)
    follow_link(page, "reasons", "File pattern")
    until(lambda: "{sensor:acc,gyr}" in read_value(page, "file_pattern"))
    send_job(page)
    assert shown(page, "standing").startswith("done"), text(page)
    assert shown(page, "data-set-facts").startswith("24 takes")
    until(lambda: read_value(page, "test-pattern"))
    result = run_test(page, write_sensor_files(tmp_path / "tuesday", 1, 4))
    assert re.search(r"100.0%\naccuracy on \d+ samples of tuesday", result), result


def test_roles_that_fail_can_be_chosen_again_and_text_is_no_input(page, logs):
    def find_role(column: str) -> Select:
        return Select(page.find_element(By.CSS_SELECTOR, f"[aria-label='Role of {column}']"))

    fill_in_training(page, logs, group_column="activity")
    click(page, "#send")
    until(lambda: shown(page, "column-roles"), seconds=COMPILE_SECONDS)
    assert [option.text for option in find_role("activity").options] == ["label", "group", "unused"]
    find_role("ay").select_by_value("label")
    send_job(page, "#train-again")
    assert shown(page, "standing").startswith("rejected")
    page.refresh()
    until(lambda: shown(page, "roles"))
    find_role("ay").select_by_value("unused")
    send_job(page, "#train-again")
    assert (shown(page, "standing")[:4], read_value(page, "columns")) == ("done", "ax")


def test_the_files_of_the_training_are_no_test(page, classifier, logs, tmp_path):
    renamed = shutil.copytree(logs, tmp_path / "renamed")
    (renamed / "idle/0.csv").unlink()
    for recordings in (logs, renamed, logs / "run/1.csv"):
        result = run_test(page, recordings)
        assert ("has learnt from these recordings" in result, "%" in result) == (True, False)


@pytest.mark.parametrize("names", [("idle", "running", "walk"), ("sit", "jog", "walk")])
def test_unknown_labels_are_named_beside_the_expected_ones(page, classifier, tmp_path, names):
    result = run_test(page, write_logs(tmp_path / "tuesday", names, 2))
    assert all(name[:30] in result for name in (*names, *CLASSES)), result
    assert not shown(page, "test-figures")


def test_a_class_without_readings_stops_a_test(page, classifier, tmp_path):
    tuesday = write_logs(tmp_path / "tuesday", CLASSES, 3)
    for log in tuesday.glob("run/*"):
        log.write_text("time_ms,ax,ay,level,activity\n")
    assert "no usable recording or sample of 'run'" in run_test(page, tuesday)


def test_other_headings_can_be_named_in_the_tests_own_field(page, classifier, tmp_path):
    tuesday = write_logs(tmp_path / "tuesday", CLASSES, 4)
    for log in tuesday.glob("*/*"):
        log.write_text(log.read_text().replace("ax,ay", "u,v"))
    assert "Columns" in run_test(page, tuesday)
    click(page, "#test-notes button")
    press(page, "u,v")
    assert "accuracy on 12 samples" in run_test(page, tuesday)
    (tmp_path / "empty").mkdir()
    drop_on(page, "#test-data", tmp_path / "empty")
    until(lambda: shown(page, "problem") == "New recordings: the folder has no files")


def test_no_bad_request_for_a_test_is_a_server_error(classifier, real_farm):
    http = Http(real_farm, API_TOKENS["acme"])
    (route,) = (route for route in list_routes(http.document) if route.path.endswith("/test"))
    sound = {"id": classifier, "data": ("cut.zip", b"PK\x03\x04")}
    assert not find_server_errors(http, route, sound, 0, 6 * len(route.places))


def test_long_class_names_leave_the_matrix_on_a_phones_screen(page, classifier):
    emulate(page, 360, 740)
    matrix = page.find_element(By.CSS_SELECTOR, ".scrolls:has(.confusion)")
    assert LONG_NAME[:20] in matrix.get_attribute("textContent")
    assert matrix.get_property("scrollWidth") <= matrix.get_property("clientWidth")


def test_folders_give_the_classes_if_the_column_of_labels_is_unused(page, logs):
    def find_role() -> Select:
        return Select(page.find_element(By.CSS_SELECTOR, "[aria-label$=activity]"))

    fill_in_training(page, logs)
    click(page, "#send")
    until(lambda: "ann" in shown(page, "data-set-classes"), seconds=COMPILE_SECONDS)
    first_id = shown(page, "job-id")
    find_role().select_by_value("unused")
    click(page, "#train-again")
    until(lambda: shown(page, "job-id") not in ("", first_id))
    second_id = shown(page, "job-id")
    page.back()
    until(lambda: shown(page, "job-id") == first_id)
    until(lambda: find_role().first_selected_option.text == "label")
    page.forward()
    until(lambda: shown(page, "job-id") == second_id)
    until(lambda: "idle" in shown(page, "data-set-classes"), seconds=COMPILE_SECONDS)
    assert find_role().first_selected_option.text == "unused"
    click(page, "#cancel")


def test_an_anomaly_detector_says_so_and_is_tested_by_its_false_alarms(page, tmp_path):
    monday = write_logs(tmp_path / "monday", ("pump",), 5, takes=40)
    (monday / "broken").mkdir()
    (monday / "broken/1.csv").write_text("time_ms,ax,ay,level,activity\n")
    fill_in_training(page, monday, group_column="activity")
    send_job(page)
    assert "no usable recording or sample of 'broken'" in shown(page, "reasons")
    shutil.rmtree(monday / "broken")
    pick(page, "model", monday)
    click(page, "#send")
    until(lambda: shows(shown(page, "reasons"), Code.ONE_CLASS))
    assert not shown(page, "figures")
    until(lambda: shown(page, "new-test"), seconds=COMPILE_SECONDS)
    assert shown(page, "standing").startswith("done\nThis is an anomaly detector")
    own_names = write_logs(tmp_path / "friday", ("pump", "broken"), 14, takes=8)
    result = run_test(page, own_names)
    assert "false alarms, as stated by the training" in result
    assert "100.0%\nanomalies found on 8 samples" in result
    assert float(re.findall(r"([\d.]+)%\nfalse alarms on 8 samples", result)[0]) < 50
    # Each of these is far from the training, so the module raises an alarm for all of them.
    drifted = write_logs(tmp_path / "drifted", ("gone", "normal", "anomaly"), 7, takes=8)
    shutil.rmtree(drifted / "gone")
    assert "100.0%\nfalse alarms on 8 samples" in run_test(page, drifted)


def test_a_dropped_class_folder_without_files_stops_a_training(page, logs, tmp_path):
    friday = write_logs(tmp_path / "friday", ("pump",), 5, takes=12)
    (friday / "broken").mkdir()
    fill_in_training(page, logs, group_column="activity")
    drop_on(page, "#model", friday)
    until(lambda: "friday, 12 files" in shown(page, "model-chosen"))
    send_job(page)
    assert "no usable recording or sample of 'broken'" in shown(page, "reasons")


def test_a_regression_is_tested_by_its_r2(page, logs, tmp_path):
    fill_in_training(page, logs, group_column="activity", **{"training-regression": "level"})
    send_job(page)
    result = run_test(page, write_logs(tmp_path / "tuesday", CLASSES, 8))
    r2 = re.search(r"([\d.]+)%\nR² on 12 samples", result)
    assert r2, result
    assert float(r2[1]) > 90


def test_a_model_that_has_learnt_nothing_is_not_shown_as_a_success(page, real_farm, cli, tmp_path):
    monday = write_logs(tmp_path / "noise", ("any",), 9, takes=24)
    (monday / "other").mkdir()
    for take in range(12):
        (monday / f"any/{take}.csv").rename(monday / f"other/{take}.csv")
    fill_in_training(page, monday, group_column="activity")
    send_job(page)
    assert shown(page, "standing").startswith("rejected")
    # The command line wants such a module all the same, so its job is done.
    options = ("--board", "nucleo-f446re", "--effort", "0.05", "--window", str(READINGS), "--first")
    reading = ("--columns", "ax,ay", "--group-column", "activity")
    keyring = tmp_path / "keyring.json"
    keyring.write_bytes(Http(real_farm, API_TOKENS["acme"])("GET", "/v1/keyring", 200).content)
    variables = {"TINYMLAAS_API_TOKEN": API_TOKENS["acme"], "TINYMLAAS_KEYRING": str(keyring)}
    ran = cli("train", monday, *options, *reading, "--farm", real_farm, **variables)
    open_status_page(page, real_farm)
    assert "done, but not accurate enough" in text(page), ran.err


def test_a_checkpoints_long_name_gives_a_module(page):
    drop(page, tiny_onnx(), "digits_cnn_2027-01-05_epoch40_acc0.997.onnx")
    fill_in(page, **{"board-search": "nucleo-f446re"})
    page.execute_script("first.checked = true")
    send_job(page)
    assert shown(page, "standing").startswith("done"), text(page)
