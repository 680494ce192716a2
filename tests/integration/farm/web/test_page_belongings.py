"""On the page at /app/, samples and roles belong to their model or recordings."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

from tests.integration.farm.web.conftest import Place
from tests.integration.farm.web.keyboard import drop, rows, shown, sign_in, until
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
from tests.support.browser import console
from tests.support.stub_compiler import FAST, model
from tinymlaas import Client

# A dropped folder is listed only when the test says so.
HOLD_FOLDERS = """
const isAllowed = new Promise((resolve) => (window.listFolders = resolve));
const getEntry = DataTransferItem.prototype.webkitGetAsEntry;
DataTransferItem.prototype.webkitGetAsEntry = function () {
  const entry = getEntry.call(this);
  const reader = entry.createReader();
  const readEntries = (...handlers) => isAllowed.then(() => reader.readEntries(...handlers));
  return {isDirectory: true, createReader: () => ({readEntries})};
};
"""
DRAW_COSTS = """
import("./figures.js").then(({costCells}) =>
  arguments[1](arguments[0].map((report) => costCells(report)[2].textContent)));
"""


@pytest.fixture
def page(browser: Any, place: Place, tmp_path: Path):
    sign_in(browser, place.active, tmp_path)
    yield browser
    browser.execute_script("sessionStorage.clear()")


def write_model(folder: Path, name: str) -> Path:
    (folder / name).write_bytes(model())
    return folder / name


def write_samples(folder: Path, name: str, width: int = 16) -> Path:
    np.savez(folder / name, x=np.random.default_rng(0).normal(size=(4, width)).astype("f4"))
    return folder / name


def write_logs(folder: Path, last_column: str, classes: tuple[str, ...] = ("sit", "run")) -> Path:
    """Write one short log for each class. The last column tells the class too."""
    random = np.random.default_rng(0)
    for level, name in enumerate(classes):
        (folder / name).mkdir(parents=True)
        lines = (
            f"{20 * step},{','.join(map(str, reading))},{level}"
            for step, reading in enumerate(random.normal(size=(40, 4)).round(2).cumsum(axis=0))
        )
        (folder / name / "1.csv").write_text("\n".join((f"time_ms,a,b,c,d,{last_column}", *lines)))
    return folder


@pytest.mark.parametrize(
    ("field", "label"), [("calibration", "Calibration samples"), ("data", "Test samples")]
)
def test_one_models_samples_do_not_reach_the_next(page, client: Client, tmp_path, field, label):
    def name_samples(job_id: str) -> str | None:
        order = client.order(job_id)
        samples = order.data or (order.calibration and order.calibration.samples)
        return samples and samples.filename

    page.execute_script("calibration.closest('details').open = true")
    pick(page, field, write_samples(tmp_path, "digits.npz"))
    pick(page, "model", write_model(tmp_path, "digits.onnx"))
    fill_in(page, **{"board-search": FAST, "max_flash": "99999"})
    first = send_job(page)
    assert shown(page, "job-files") == f"Model: digits.onnx · {label}: digits.npz"

    click(page, "#repeat")
    until(lambda: "from the earlier job" in shown(page, "model-chosen"))
    drop(page, model(), "imu.onnx")
    assert f"{label} (digits.npz)" in until(lambda: shown(page, "put-aside"))
    assert (name_samples(send_job(page)), read_value(page, "max_flash")) == (None, "99999")
    assert shown(page, "job-files") == "Model: imu.onnx"

    follow_link(page, "put-aside", "Restore them")
    assert (name_samples(send_job(page)), shown(page, "put-aside")) == ("digits.npz", "")
    assert console(page) == []
    open_status_page(page, page.current_url.partition("/app/")[0])
    page.get(f"{page.current_url.rstrip('/')}/jobs/acme/{first}")
    assert f"{label}\ndigits.npz" in shown(page, "facts")


def test_removing_a_model_puts_aside_all_that_describes_it(page, tmp_path):
    pick(page, "model", write_model(tmp_path, "digits.onnx"))
    (tmp_path / "names.txt").write_text("one\ntwo\n")
    fill_in(page, shapes="x=1,16", classes=str(tmp_path / "names.txt"))
    pick(page, "model", tmp_path / "digits.onnx")
    assert read_value(page, "shapes") == "x=1,16", "the same file is no other model"
    click(page, "#model-remove")
    pick(page, "data", write_samples(tmp_path, "new.npz"))
    pick(page, "model", write_model(tmp_path, "next.onnx"))
    assert (read_value(page, "shapes"), read_value(page, "classes")) == ("", "")
    assert shown(page, "data-chosen").startswith("new.npz")
    follow_link(page, "put-aside", "Restore them")
    assert read_value(page, "shapes") == "x=1,16"
    assert read_value(page, "classes").endswith("names.txt")


@pytest.mark.parametrize("has_model", [True, False])
def test_a_models_own_samples_replace_those_in_the_form(page, client: Client, tmp_path, has_model):
    if has_model:
        pick(page, "model", write_model(tmp_path, "digits.onnx"))
    pick(page, "data", write_samples(tmp_path, "test_digits.npz"))
    pick(page, "model", write_model(tmp_path, "imu.onnx"), write_samples(tmp_path, "test_imu.npz"))
    assert "test_digits.npz" in shown(page, "put-aside")
    fill_in(page, **{"board-search": FAST})
    assert client.order(send_job(page)).data.filename == "test_imu.npz"
    assert "test_imu.npz" in shown(page, "job-files")


def test_corrected_roles_do_not_reach_other_recordings(page, client: Client, tmp_path):
    click(page, "#task-train")
    pick(page, "model", write_logs(tmp_path / "monday", "level"))
    fill_in(page, **{"board-search": FAST, "max_flash": "1"})
    send_job(page)
    role = page.find_element(By.CSS_SELECTOR, "[aria-label='Role of level']")
    Select(role).select_by_value("label")
    assert client.order(send_job(page, "#train-again")).label_column == "level"

    pick(page, "model", tmp_path / "monday")
    until(lambda: "2 files" in shown(page, "model-chosen"))
    follow_link(page, "put-aside", "Restore them")
    pick(page, "model", write_logs(tmp_path / "monday", "level", ("walk",)))
    until(lambda: "3 files" in shown(page, "model-chosen"))
    assert read_value(page, "label_column") == "level", "a folder that has grown keeps its roles"

    drop_on(page, "#model", write_logs(tmp_path / "tuesday", "heat"))
    assert "Columns, Label column" in until(lambda: shown(page, "put-aside"))
    order = client.order(send_job(page))
    assert (order.columns, order.label_column, order.race.limits.flash_bytes) == (None, None, 1)
    assert [row["name"] for row in rows(page, "column-roles")] == [*"abcd", "time_ms", "heat"]
    assert "Only the first 3 of the" in shown(page, "data-set-legend")


def test_a_tests_columns_do_not_reach_other_recordings(page, tmp_path):
    page.execute_script(
        "for (const id of ['job', 'new-test']) document.getElementById(id).hidden = false"
    )
    pick(page, "test-data", write_logs(tmp_path / "monday", "level"))
    fill_in(page, **{"test-columns": "b,a"})
    pick(page, "test-data", write_logs(tmp_path / "tuesday", "heat"))
    assert read_value(page, "test-columns") == ""
    follow_link(page, "test-put-aside", "Restore them")
    assert read_value(page, "test-columns") == "b,a"


def test_train_waits_for_a_folder_and_a_rejection_says_that_it_has_one_class(page, tmp_path):
    click(page, "#task-train")
    fill_in(page, **{"board-search": FAST})
    page.execute_script(HOLD_FOLDERS)
    drop_on(page, "#model", write_logs(tmp_path / "monday", "heat", ("sit",)))
    click(page, "#send")
    assert not shown(page, "problem")
    page.execute_script("listFolders()")
    until(lambda: shown(page, "repeat"))
    assert shown(page, "standing").startswith("rejected")
    assert "only one class" in shown(page, "reasons")


def test_samples_of_another_shape_are_named_and_the_list_has_the_reason(page, tmp_path):
    pick(page, "model", write_model(tmp_path, "imu.onnx"))
    pick(page, "data", write_samples(tmp_path, "test_digits.npz", width=64))
    fill_in(page, **{"board-search": "nucleo-f446re", "name": "shake"})
    job_id = send_job(page)
    assert shown(page, "reasons").startswith("test_digits.npz: a sample")
    follow_link(page, "reasons", "Test samples")
    until(lambda: page.switch_to.active_element.get_attribute("id") == "data-choose-files")
    page.execute_script("location.hash = arguments[0]", f"{job_id},no id!")
    until(lambda: "leaves it out" in shown(page, "problem"))
    until(lambda: shown(page, "job-id") == job_id)
    page.refresh()
    until(lambda: shown(page, "filter"))
    fill_in(page, **{"filter-search": "imu.onnx STM32F446" + Keys.ENTER})
    (row,) = until(lambda: len(listed := rows(page, "jobs")) == 1 and listed)
    assert row["name"].startswith("shake on nucleo-f446re")
    assert "a sample" in row["name"]


def test_a_running_job_has_not_ended_from_tomorrow(client: Client):
    job = client.submit(model(), board=FAST, options={"milliseconds": "600000"})
    until(lambda: job.id in [line.job_id for line in client.jobs(since="1h").jobs])
    assert not client.jobs(since="2999-01-01").jobs


def test_ram_without_the_stack_is_marked(page):
    reports = [{"status": "rejected"}, {"status": "verified", "stack_bytes": 280}, {}]
    cells = page.execute_async_script(DRAW_COSTS, [x | {"ram_bytes": 2568} for x in reports])
    assert cells == ["2,568 B without the stack", "2,568 B", "2,568 B"]


def test_the_status_page_breaks_no_short_name(page, place: Place, client: Client):
    client.submit(model(), board="nucleo-f446re", name="door_bell", compiler="no-such" * 4).result()
    open_job(page, client.submit(model(), board=FAST, name="w" * 30).id)
    open_status_page(page, place.active)
    heights = page.execute_script(
        "return [...document.querySelectorAll('td[data-name=board] bdi')]"
        ".map(name => name.getBoundingClientRect().height)"
    )
    assert max(heights) < 30
    assert page.execute_script("return document.documentElement.scrollWidth <= innerWidth")
