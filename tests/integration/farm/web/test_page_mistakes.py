"""The page at /app/ when a person or the network makes a mistake: Chromium and a real farm."""

from __future__ import annotations

import io
import os
import re
import zipfile
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from tests.integration.farm.web.conftest import API_TOKENS, Place
from tests.integration.farm.web.keyboard import drop, press, rows, shown, sign_in, text, until
from tests.integration.farm.web.steps import (
    click,
    drop_on,
    fill_in,
    follow_link,
    offline,
    open_job,
    open_status_page,
    pick,
    read_value,
    send_job,
)
from tests.support.relay import Relay
from tests.support.stub_compiler import FAST, model
from tinymlaas import Client
from tinymlaas.data.samples import encode_npz
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.cmsis_nn import plugin as cmsis_nn
from tinymlaas.workers.compilers.tvm import plugin as tvm

LONG = {"milliseconds": "600000"}
# The farm gets the first job, and the page does not get the answer.
LOSE_ONE_ANSWER = """
const original = fetch;
window.fetch = async (url, options) => {
  const answer = await original(url, options);
  if (options?.method !== "POST") return answer;
  window.fetch = original;
  throw new TypeError("Failed to fetch");
};
"""
# A proxy fails for the boards until the test says so, and then once for the compilers.
BAD_GATEWAY = """
const original = fetch;
window.isDown = true;
let compilerRequests = 0;
window.fetch = async (url, options) =>
  (isDown && url.endsWith("/boards")) || (url.endsWith("/compilers") && !compilerRequests++)
    ? new Response("Bad Gateway", {status: 502}) : original(url, options);
"""
HOLD_LOOK_UPS = """
const original = fetch;
const isAllowed = new Promise((resolve) => (window.answerLookUps = resolve));
window.fetch = async (url, options) => {
  if (url.includes("/boards?")) await isAllowed;
  return original(url, options);
};
"""
ANSWER_WITH_COMPILERS = """
const [original, compilers] = [fetch, arguments[0]];
window.fetch = async (url, options) =>
  url.endsWith("/compilers") ? Response.json({compilers}) : original(url, options);
"""


@pytest.fixture
def page(browser: Any, place: Place, tmp_path: Path):
    sign_in(browser, place.active, tmp_path)
    yield browser
    browser.execute_script("sessionStorage.clear()")


def give_model(page: Any, content: bytes | None = None, name: str = "m.onnx") -> None:
    drop(page, model() if content is None else content, name)
    until(lambda: name in shown(page, "model-chosen"))
    fill_in(page, **{"board-search": FAST})


def zip_files(**files: bytes) -> bytes:
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return content.getvalue()


def test_a_file_that_is_no_model_is_told_what_it_is_and_what_to_give(page):
    weights = np.random.default_rng(0).normal(size=500).astype("f4")
    cases = {
        "firmware.uf2": (b"UF2\nWQ]\x9e" + bytes(504), "UF2 format: give the binary"),
        "weights.bin": (weights.tobytes(), "raw weights: give the binary"),
        "plot.png": (b"\x89PNG\r\n\x1a\n" + bytes(9), "PNG image: give the binary"),
        "paper.pdf": (b"%PDF-1.7\n", "PDF document: give the binary"),
        "samples.npz": (encode_npz(weights), "your samples as Test samples"),
        "empty.onnx": (b"", "is empty: give the binary"),
        "cut.onnx": (model()[:40], "copy or export the model again"),
        "notes.txt": (b"train the model\n", "a text file: give the binary"),
    }
    for name, (content, advice) in cases.items():
        click(page, "#clear")  # beside a model, samples would go to their own field
        give_model(page, content, name)
        send_job(page)
        assert advice in shown(page, "reasons"), name
        assert not shown(page, "log"), name


def test_an_empty_or_cut_zip_file_is_not_told_to_be_smaller(page):
    click(page, "#task-train")
    for content in (zip_files(), zip_files(log=b"1,2\n" * 99)[:60]):
        give_model(page, content, f"logs{len(content)}.zip")
        send_job(page)
        assert "zip your files again" in shown(page, "reasons")


def test_samples_that_are_dropped_with_the_model_go_to_their_field(page, client: Client, tmp_path):
    (tmp_path / "net.onnx").write_bytes(model())
    for name in ("monday.npz", "train.npz"):
        np.savez(tmp_path / name, x=np.zeros((2, 16), "f4"))
    pick(page, "model", *(tmp_path / name for name in ("net.onnx", "monday.npz", "train.npz")))
    assert shown(page, "data-chosen").startswith("monday.npz")
    assert "train.npz is no model, and is not used yet" in shown(page, "dropped")
    fill_in(page, **{"board-search": FAST})
    assert client.order(send_job(page)).data.filename == "monday.npz"
    assert "were not used (train.npz)" in shown(page, "notes")


def test_a_job_whose_answer_is_lost_is_made_once(page, client: Client):
    give_model(page)
    fill_in(page, labels="answer=lost")
    page.execute_script(LOSE_ONE_ANSWER)
    click(page, "#send")
    until(lambda: "cannot be reached" in shown(page, "problem"))
    job_id = send_job(page)
    listed = client.jobs(labels="answer=lost")
    assert [line.job_id for line in (*listed.jobs, *listed.ended)] == [job_id]


def test_a_folder_that_has_changed_since_a_lost_answer_gets_a_new_id(page, tmp_path):
    page.execute_script(
        "window.sentIds = []; const send = fetch;"
        "window.fetch = (path, options) => options?.method !== 'POST' ? send(path, options) :"
        " (sentIds.push(options.body.get('job_id')), Promise.reject(new TypeError()))"
    )
    give_model(page)
    click(page, "#task-train")
    for count, label in enumerate(("cat", "cat", "dog"), 1):
        sample = tmp_path / str(count) / "pets" / label / "1.csv"
        sample.parent.mkdir(parents=True)
        sample.write_text("1,2\n")
        os.utime(sample, (1e9, 1e9))
        pick(page, "model", sample.parents[1])
        click(page, "#send")
        until(lambda count=count: page.execute_script("return sentIds.length") == count)
        until(lambda: shown(page, "send") == "Train")
    first, again, changed = page.execute_script("return sentIds")
    assert first == again != changed


@pytest.mark.parametrize("button", ["#stop", "#clear"])
def test_an_upload_that_hangs_can_be_stopped(page, button):
    give_model(page)
    page.execute_cdp_cmd("Fetch.enable", {"patterns": [{"urlPattern": "*/v1/jobs"}]})
    click(page, "#send")
    until(lambda: shown(page, "send") == "Sending…")
    click(page, button)
    until(lambda: "The upload was stopped" in shown(page, "problem"))
    page.execute_cdp_cmd("Fetch.disable", {})
    assert (shown(page, "send"), shown(page, "stop")) == ("Compile", "")
    give_model(page)
    assert send_job(page)


def test_a_report_that_cannot_be_loaded_does_not_show_the_former_one(page, client: Client):
    first, second = (client.submit(model(), board=FAST, name=name) for name in ("one", "two"))
    open_job(page, first.id)
    click(page, "#report summary")
    frame = page.find_element(By.TAG_NAME, "iframe")
    until(frame.is_displayed)
    assert not page.find_elements(By.ID, "layers"), "this compiler counts no layers"
    open_job(page, second.id)
    with offline(page):
        click(page, "#report summary")
        until(lambda: "The report cannot be loaded" in shown(page, "report"))
        assert not frame.is_displayed()


def test_an_error_points_at_its_own_field(page):
    give_model(page)
    fill_in(page, labels="mine")
    click(page, "#send")
    assert until(lambda: shown(page, "problem")).startswith("Labels")
    click(page, "#problem button")
    assert page.switch_to.active_element.get_attribute("id") == "labels"


def test_advice_names_only_the_compilers_of_the_farm(page):
    until(lambda: page.find_elements(By.CSS_SELECTOR, "#compiler [value=all] + option"))
    script = "import('./hints.js').then(m => arguments[1](m.hint(arguments[0]).textContent))"
    advice = page.execute_async_script(script, "use --compiler tvm/alone or stub")
    assert advice == "set Compiler to “stub”"
    advice = page.execute_async_script(script, "it needs --compiler tflm/source")
    assert advice == "it needs another compiler, which this farm's operator must install first"


def test_the_list_has_the_kernels_that_the_farm_can_build_with(page):
    """The answer is that of a farm with these two pools and without Arm's source tree."""
    missing = {"unavailable": {"arm": "no source tree"}}
    descriptions = (cmsis_nn.describe().model_copy(update=missing), tvm.describe())
    pools = [{"pool": x.name, "description": x.model_dump(mode="json")} for x in descriptions]
    click(page, "#sign-out")
    until(lambda: "Your token" in text(page))
    page.execute_script(ANSWER_WITH_COMPILERS, pools)
    press(page, API_TOKENS["acme"], Keys.ENTER)
    options = until(lambda: page.find_elements(By.CSS_SELECTOR, "#compiler [value=all] ~ option"))
    names = [option.get_attribute("value") for option in options]
    assert names == ["cmsis-nn/source", "tvm", "tvm/alone"]


def test_an_unknown_job_names_no_flag(page):
    page.execute_script("location.hash = 'gone'")
    assert "check the id and the tenant" in until(lambda: shown(page, "problem"))


def test_dropped_files_do_not_replace_the_model_by_accident(page, tmp_path):
    drop(page, b"x", "before.npz")
    give_model(page)
    assert shown(page, "data-chosen").startswith("before.npz")
    (tmp_path / "pets/cat").mkdir(parents=True)
    (tmp_path / "pets/cat/1.png").write_bytes(b"x")
    drop_on(page, "#model", tmp_path / "pets")
    until(lambda: "is no model" in shown(page, "dropped"))
    follow_link(page, "dropped", "Calibration samples")
    assert shown(page, "model-chosen").startswith("m.onnx")
    assert shown(page, "calibration-chosen")
    drop(page, zip_files(), "samples.zip")
    until(lambda: shown(page, "restore") == "Restore your form with m.onnx")


def test_the_page_opens_after_its_first_requests_have_failed(page):
    script = page.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", {"source": BAD_GATEWAY})
    try:
        page.refresh()
        until(lambda: "answered 502. This page keeps trying" in shown(page, "problem"))
        assert (shown(page, "sign-out"), shown(page, "desk")) == ("Sign out", "")
        page.execute_script("isDown = false")
        until(lambda: page.find_elements(By.CSS_SELECTOR, "#compiler [value=all] + option"))
        assert ("New job" in text(page), shown(page, "problem")) == (True, "")
    finally:
        page.execute_cdp_cmd("Page.removeScriptToEvaluateOnNewDocument", script)


def test_a_board_is_kept_for_a_comparison_while_the_farm_still_looks_it_up(page):
    page.execute_script(HOLD_LOOK_UPS)
    for query in ("xiao_ble", "STM32G474RET6", "no such board"):
        page.find_element(By.ID, "board-search").send_keys(query)
        click(page, "#add-board")
    press(page, "rpi-pico")
    page.execute_script("answerLookUps()")
    assert "“no such board” is not one board" in until(lambda: shown(page, "problem"))
    titles = [catalog.get("xiao_ble").title, "STM32G474RET6"]
    until(lambda: shown(page, "added-boards").split("\n")[::2] == titles)
    assert read_value(page, "board-search") == "rpi-pico"


def test_a_download_that_is_cut_off_and_going_back_after_signing_out(page, client: Client):
    open_job(page, client.submit(model(), board=FAST, name="secret").id)
    page.execute_script("Response.prototype.blob = () => Promise.reject(new TypeError())")
    click(page, "#module")
    until(lambda: "The download was cut off" in shown(page, "problem"))
    click(page, "#to-examples a")
    click(page, "#sign-out")
    until(lambda: "Your token" in text(page))
    page.back()
    until(lambda: "Your token" in text(page))
    assert ("secret" in text(page), shown(page, "problem")) == (False, "")


def test_a_boards_overrides_show_in_a_comparison_and_in_a_repetition(page):
    give_model(page)
    fill_in(page, **{"board-search": "nucleo-f446re", "clock": "84MHz", "ram_size": "64k"})
    first = send_job(page)
    click(page, "#clear")
    click(page, "#repeat")
    until(lambda: read_value(page, "ram_size") == "64k")
    assert (read_value(page, "clock"), read_value(page, "flash_size")) == ("84MHz", "")
    assert page.find_element(By.ID, "clock").is_displayed()
    fill_in(page, ram_size="32k")
    second = send_job(page)
    page.execute_script("location.hash = arguments[0]", f"{second}%2C{first}")
    until(lambda: shown(page, "job-id") == second and "32 KiB" in rows(page, "compared")[0]["name"])
    assert "84 MHz, 512 KiB flash, 64 KiB RAM" in rows(page, "compared")[1]["name"]
    assert not shown(page, "problem")


def test_jobs_are_found_by_a_part_of_their_model_board_or_id(page, client: Client):
    job = client.submit(model(), board="nucleo-f401re", name="door_bell")
    job.result()
    title = catalog.get("nucleo-f401re").title
    for query in ("F401", f"door_bell.onnx on {title}", f"{job.id[:12]}…"):
        page.refresh()
        until(lambda: shown(page, "filter"))
        fill_in(page, **{"filter-search": query + Keys.ENTER})
        until(lambda: [x["name"] for x in rows(page, "jobs")] == ["door_bell on nucleo-f401re"])


def test_the_list_keeps_the_focus_and_a_cancelled_job_says_so_once(page, place, client: Client):
    job = client.submit(model(), board=FAST, name="long", options=LONG)
    until(lambda: client.jobs().jobs)
    page.refresh()
    link = until(lambda: page.find_element(By.CSS_SELECTOR, f"#jobs a[href='#{job.id}']"))
    page.execute_script("arguments[0].focus()", link)
    client.submit(model(), board=FAST, name="later", options=LONG)
    until(lambda: "later on" in shown(page, "jobs"))
    press(page, Keys.ENTER)
    until(lambda: shown(page, "job-id") == job.id)
    click(page, "#cancel")
    until(lambda: "cancelled" in shown(page, "standing"))
    assert not shown(page, "reasons")
    open_status_page(page, place.active)
    assert "cancelled\tcancelled" not in text(page)
    page.get(f"{place.active}/jobs/acme/{job.id}")
    assert shown(page, "standing").count("cancelled") == 1


def test_a_second_tenant_sees_nothing_of_the_first(page, client: Client):
    job = client.submit(model(), board=FAST, name="secret")
    open_job(page, job.id)
    click(page, "#sign-out")
    until(lambda: "Your token" in text(page))
    press(page, API_TOKENS["lab"], Keys.ENTER)
    until(lambda: "None yet" in shown(page, "jobs-about"))
    page.execute_script("location.hash = arguments[0]", job.id)
    until(lambda: "tenant lab has no job" in shown(page, "problem"))
    assert "secret" not in page.page_source


def test_the_status_page_counts_finds_and_shows_a_lost_connection(page, place, client: Client):
    jobs = [client.submit(model(), board=FAST, name=name, options=LONG) for name in ("p", "q")]
    open_status_page(page, place.active)
    until(lambda: len(page.find_elements(By.CSS_SELECTOR, ".badge.compiling")) == 2)
    until(lambda: re.match(r"1\srunning\s1\swaiting", shown(page, "tiles")))
    assert text(page).index("Pools") < text(page).index("Last results")
    page.execute_script("scrollTo(0, document.body.scrollHeight)")
    with offline(page):
        until(lambda: "Not up to date" in shown(page, "offline"))
        assert 0 <= page.execute_script("return offline.getBoundingClientRect().top") < 100
    until(lambda: not shown(page, "offline"))

    short_id = page.find_element(By.CSS_SELECTOR, f"[href$='{jobs[1].id}']").text
    page.find_element(By.NAME, "job").send_keys(short_id, Keys.ENTER)
    until(lambda: page.current_url.endswith(f"/jobs/acme/{jobs[1].id}"))
    click(page, "#who button")
    until(lambda: "A copy of its cookie works" in text(page))


@pytest.mark.slow
def test_the_pages_open_while_the_store_is_down(browser, place, client: Client, tmp_path):
    page = browser
    job = client.submit(model(), board=FAST, name="stored")
    job.result()
    with Relay(place.running.environment["TINYMLAAS_S3_ENDPOINT"]) as relay:
        scheduler = place.running.scheduler(TINYMLAAS_S3_ENDPOINT=relay.url)
        try:
            place.running.await_ready()
            relay.cut("resets")
            open_status_page(page, scheduler.url)
            assert "stored" in text(page)
            page.get(f"{scheduler.url}/jobs/acme/{job.id}")
            assert "The store does not answer" in text(page)
            sign_in(page, scheduler.url, tmp_path)
            until(lambda: "stored on" in shown(page, "jobs"))
            page.execute_script("location.hash = arguments[0]", job.id)
            until(lambda: "this page keeps trying" in shown(page, "problem"))
            relay.mend()
            until(lambda: shown(page, "job-title") == f"stored on {FAST}")
        finally:
            scheduler.kill()
            place.running.schedulers.remove(scheduler)


@pytest.mark.slow
def test_the_page_follows_a_job_through_a_restart_of_the_farm(page, place, client: Client):
    give_model(page)
    fill_in(page, options="milliseconds=3000")
    click(page, "#send")
    job_id = until(lambda: shown(page, "job-id"))
    for process in place.running.processes():
        process.kill()
    try:
        until(lambda: "The job is not lost" in shown(page, "problem"))
    finally:
        for process in place.running.processes():
            process.start()
        place.running.await_ready()
    until(lambda: shown(page, "standing").startswith("done"), seconds=180)
    assert (shown(page, "job-id"), shown(page, "problem")) == (job_id, "")
