"""The page at /app/ as a person uses it: Chromium, the keyboard, and a real farm."""

from __future__ import annotations

import base64
import io
import json
import random
import re
import zipfile
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import requests
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from tests.integration.farm.web.conftest import API_TOKENS, Place
from tests.integration.farm.web.keyboard import (
    COMPILE_SECONDS,
    downloaded,
    drop,
    overflow,
    press,
    rows,
    shown,
    sign_in,
    tab_to,
    text,
    until,
)
from tests.support.browser import chromium, console, emulate, requests_of, tree
from tests.support.cli.runner import Cli
from tests.support.messages import shows
from tests.support.stub_compiler import FAST, model
from tests.support.web.status.evaluations import EVALUATED
from tests.support.web.status.facts import order
from tinymlaas import Client
from tinymlaas.client.reports.page import render_report
from tinymlaas.contract.codes import Code
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog
from tinymlaas.targets.overrides import Overrides

MARKUP = "<img src=x id=planted><b>"


@pytest.fixture(scope="module")
def own_browser():
    with chromium() as driver:
        yield driver


@pytest.fixture
def page(own_browser: Any, place: Place, tmp_path: Path):
    """The page, signed in by the keyboard; downloads go to `tmp_path`."""
    sign_in(own_browser, place.standby, tmp_path)
    yield own_browser
    own_browser.execute_script("sessionStorage.clear()")


def search_board(page: Any, query: str) -> None:
    """Type into the search for boards, and wait for the farm's answer."""
    page.find_element(By.ID, "board-search").send_keys(query)
    page.execute_async_script("import('./boards.js').then(m => m.awaitBoard()).then(arguments[0])")


def checked_board(page: Any) -> str:
    return str(page.execute_script("return board.querySelector(':checked')?.value ?? ''"))


def submitted_order(page: Any, client: Client) -> CompileOrder:
    """Wait for the job that the page has sent, and return its order as the farm recorded it."""
    job_id = until(lambda: shown(page, "job-id"))
    client.result(job_id, COMPILE_SECONDS)
    found = client.order(job_id)
    assert found is not None
    return found


def test_web_app_compiles_and_exports_a_dropped_model_by_keyboard(page, place, tmp_path):
    drop(page, model(), "Wake word.onnx")
    press(page, "nucleo-l4r5zi")  # the focus has moved to the search for boards
    assert "cortex-m4, 120 MHz, 2 MiB flash, 640 KiB RAM" in text(page)
    tab_to(page, "button Compile")
    press(page, Keys.ENTER)
    until(lambda: "verified against the model" in text(page))

    assert shown(page, "job-title") == "wake_word on nucleo-l4r5zi"

    archive = read_archive(downloaded(page, "Download the module", tmp_path).read_bytes())
    flash = archive.manifest.footprint.flash_bytes
    assert f"{flash:,} B\nflash, as linked for this board\n0.1% of the board" in text(page)
    press(page, Keys.TAB, Keys.ENTER)
    assert b"payloadType" in downloaded(page, "Download its provenance", tmp_path).read_bytes()
    page.find_element(By.ID, "system").send_keys("cmake")
    with zipfile.ZipFile(downloaded(page, "Download the export", tmp_path)) as export:
        assert any(name.endswith("CMakeLists.txt") for name in export.namelist())

    tab_to(page, "summary Report")
    press(page, Keys.ENTER)
    frame = page.find_element(By.TAG_NAME, "iframe")
    until(lambda: archive.digest in (frame.get_attribute("srcdoc") or ""))

    nodes = tree(page)
    controls = (
        "button",
        "combobox",
        "radio",
        "radiogroup",
        "searchbox",
        "textbox",
        "link",
        "Iframe",
        "table",
        "region",
    )
    assert [role for role, name in nodes if role in controls and not name] == []
    assert {"status", "rowheader", "columnheader"} <= {role for role, _ in nodes}
    asked = {url.removeprefix(place.standby) for url in requests_of(page) if url[:4] == "http"}
    assert {path.split("/")[1] for path in asked} == {"app", "v1"}
    assert console(page) == []

    page.refresh()
    until(lambda: "verified against the model" in text(page))
    emulate(page, 360, 700)
    assert overflow(page) == []
    emulate(page, 1280, 900)


def test_web_app_shows_race_progress_and_can_cancel(page, client: Client):
    job = client.submit(model(), board=FAST, name="long", options={"milliseconds": "600000"})
    page.execute_script("location.hash = arguments[0]", job.id)
    until(lambda: "running" in page.find_element(By.ID, "candidates").text)
    assert shown(page, "job-title") == f"long on {FAST}"
    # The page reads the job and then its candidates, so the count may come one poll later.
    until(lambda: "0 of 1 builds are finished" in text(page))
    tab_to(page, "button Cancel this job")
    press(page, Keys.ENTER)
    until(lambda: "cancelled" in page.find_element(By.ID, "standing").text)
    assert "Download" not in text(page)


def test_web_app_escapes_user_text(page):
    drop(page, model(), "m.onnx")
    press(page, "nucleo-l4r5zi")
    page.find_element(By.XPATH, "//summary[.='Limits']").click()
    page.find_element(By.ID, "max_ram").send_keys(MARKUP, Keys.ENTER)
    assert "RAM limit" in until(lambda: page.find_element(By.ID, "problem").text)

    page.find_element(By.ID, "max_ram").clear()
    drop(page, model(operator="Relu").replace(b"Relu", b"<hr>"), "m.onnx")
    page.find_element(By.ID, "send").click()
    assert "<hr>" in until(lambda: page.find_element(By.ID, "reasons").text)
    assert "rejected" in page.find_element(By.ID, "standing").text
    assert page.find_elements(By.CSS_SELECTOR, "#planted, b, hr") == []


@pytest.mark.parametrize(
    ("query", "listed", "chosen"),
    [
        ("NUCLEO_L4R5ZI", {"nucleo-l4r5zi"}, "nucleo-l4r5zi"),
        ("stm32l4r5", {"nucleo-l4r5zi"}, "nucleo-l4r5zi"),
        ("rpi-pico", {"rpi-pico", "rpi-pico2"}, "rpi-pico"),
        ("raspberry m33", {"rpi-pico2"}, "rpi-pico2"),
        ("cortex-m7 nucleo", {"nucleo-f746zg"}, ""),
        ("(no such board", set(), ""),
    ],
)
def test_boards_are_found_by_name_chip_vendor_and_core(page, query, listed, chosen):
    search_board(page, query)
    found = page.execute_script("return [...board.elements].map(each => each.value)")
    assert listed <= set(found)
    assert "arduino-uno" not in found
    assert checked_board(page) == chosen
    assert ("No board matches" in text(page)) == (not listed)
    if listed and not chosen:
        press(page, Keys.ARROW_DOWN)
        assert page.execute_script("return document.activeElement.value") == found[0]


def test_boards_are_listed_whole_on_a_narrow_screen_with_the_common_ones_first(page):
    emulate(page, 360, 700)
    listed = page.execute_script(
        "return [...board.elements].map(each => [each.value, each.labels[0].innerText.trim()])"
    )
    is_cut = page.execute_script("return board.scrollWidth > board.clientWidth")
    too_wide = overflow(page)
    emulate(page, 1280, 900)
    assert (is_cut, too_wide) == (False, [])
    titles = sorted((name, words.splitlines()[0]) for name, words in listed)
    assert titles == sorted((each.name, each.title) for each in catalog.all_boards())
    first = dict(listed[:3])
    assert list(first) == ["nano33ble-sense", "esp32-s3-devkitc-1", "rpi-pico"]
    assert first["rpi-pico"] == "Raspberry Pi Pico\ncortex-m0plus, 2 MiB flash, 264 KiB RAM"


def test_a_part_number_is_compiled_for_and_its_assumptions_are_shown(page, client: Client):
    drop(page, model(), "m.onnx")
    press(page, "STM32G474RET6", Keys.ENTER)  # before the farm has said what that is
    assert submitted_order(page, client).device == catalog.get("STM32G474RET6")
    assert "cortex-m4, 170 MHz, 512 KiB flash, 128 KiB RAM" in shown(page, "board-facts")
    assert "its highest clock, 170 MHz; to change that, use Clock" in shown(page, "board-facts")
    assert shown(page, "job-title") == "m on stm32g474ret6"


def test_web_app_resolves_board_names_as_the_farm_does(page):
    """The only board that contains ATmega128 has another chip, and the aliases are in no list."""
    for query in ("ATmega128", "xiao_ble", "nucleo-f4", "nRF52832-QFAB", "ESP32-S3-WROOM-1-N16R8"):
        page.find_element(By.ID, "board-search").clear()
        search_board(page, query)
        chosen = checked_board(page)
        assert catalog.get(chosen) == catalog.get(query), query


def test_choosing_a_core_prompts_for_clock_and_memory_sizes(page, client: Client):
    drop(page, model(), "m.onnx")
    search_board(page, "cortex-m4f")
    page.find_element(By.XPATH, "//*[@id='board-facts']//button[.='Clock']").click()
    press(page, "fast")
    until(lambda: shown(page, "board-facts").startswith("clock fast: "))
    press(page, Keys.BACKSPACE * 4, "80MHz", Keys.TAB, "256k", Keys.TAB, "64k", Keys.ENTER)
    sizes = Overrides(80_000_000, 256 << 10, 64 << 10)
    assert submitted_order(page, client).device == catalog.get("cortex-m4f", sizes)
    assert "cortex-m4, 80 MHz, 256 KiB flash, 64 KiB RAM" in shown(page, "board-facts")


def test_a_board_picked_from_the_list_stays_when_the_clock_changes(page):
    search_board(page, "nucleo-f4")
    other = page.find_element(By.CSS_SELECTOR, "#board input:not(:checked)")
    other.click()
    name = other.get_attribute("value")
    page.find_element(By.CSS_SELECTOR, "#chip summary").click()
    page.find_element(By.ID, "clock").send_keys("17MHz")
    until(lambda: ", 17 MHz, " in shown(page, "board-facts"))
    assert checked_board(page) == name


def test_custom_profile_replaces_the_selected_board(page, client: Client, tmp_path):
    own = catalog.get("nucleo-l4r5zi").model_copy(update={"name": "my-board"})
    (tmp_path / "mine.json").write_text(own.model_dump_json(indent=2))
    drop(page, model(), "m.onnx")
    search_board(page, "rpi-pico")
    page.find_element(By.CSS_SELECTOR, "#chip summary").click()
    page.find_element(By.ID, "device").send_keys(str(tmp_path / "mine.json"))
    page.find_element(By.ID, "send").click()
    assert submitted_order(page, client).device == own


def listed_jobs(page: Any) -> list[list[str]]:
    """Return id, state, time of the end and duration of each job in the list."""
    return page.execute_script(
        "return [...jobs.rows].map(row => [row.querySelector('a').hash.slice(1),"
        " row.cells[1].textContent, row.querySelector('time')?.dateTime, row.cells[6].textContent])"
    )


def reload_jobs(page: Any) -> None:
    """The filter appears only when the page has seen a job."""
    page.refresh()
    until(lambda: shown(page, "filter"))


def await_jobs(page: Any, ids: list[str]) -> None:
    until(lambda: [each[0] for each in listed_jobs(page)] == ids)


def test_the_job_list_has_times_a_filter_and_pages(page, client: Client):
    label = {"batch": "pages"}
    jobs = [client.submit(model(), board=FAST, labels=label) for _ in range(11)]
    refused = client.submit(model(), board="rpi-pico", compiler="none-such", labels=label)
    for job in (*jobs, refused):
        job.result(COMPILE_SECONDS)
    ended = client.jobs(labels=label).ended
    ids = [each.job_id for each in ended]
    assert len(ids) == 12

    reload_jobs(page)
    page.find_element(By.ID, "filter-label").send_keys("batch=pages", Keys.ENTER)
    await_jobs(page, ids[:10])
    for (_, state, time, took), line in zip(listed_jobs(page), ended, strict=False):
        assert (state, datetime.fromisoformat(time)) == (line.state, line.time)
        assert took.endswith(" s")
    tab_to(page, "button Older jobs")
    press(page, Keys.ENTER)
    await_jobs(page, ids[10:])
    assert shown(page, "page-number") == "Page 2"
    assert page.switch_to.active_element.get_attribute("aria-disabled") == "true"
    page.find_element(By.CSS_SELECTOR, "#jobs input").click()
    page.find_element(By.ID, "newer").click()
    await_jobs(page, ids[:10])
    page.find_element(By.CSS_SELECTOR, "#jobs input").click()
    page.find_element(By.ID, "compare").click()
    until(lambda: len(rows(page, "compared")) == 2)
    assert f"#{ids[10]},{ids[0]}/" in page.current_url

    page.find_element(By.ID, "filter-search").send_keys("rpi-pico", Keys.ENTER)
    await_jobs(page, [refused.id])
    # In this zone it is often another day than in UTC.
    page.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "Etc/GMT-14"})
    day = (ended[ids.index(refused.id)].time + timedelta(hours=14)).date()
    for since, last, found in ((1, 1, []), (0, 0, [refused.id]), (-1, -1, [])):
        for id, days in (("filter-since", since), ("filter-until", last)):
            field = page.find_element(By.ID, id)
            page.execute_script(
                "arguments[0].value = arguments[1]", field, f"{day + timedelta(days)}"
            )
        page.find_element(By.CSS_SELECTOR, "#filter button").click()
        await_jobs(page, found)
    page.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": ""})
    assert shown(page, "jobs-about") == "No job matches."

    page.find_element(By.ID, "filter-label").clear()
    page.find_element(By.ID, "filter-label").send_keys(MARKUP, Keys.ENTER)
    until(lambda: "The jobs cannot be listed: label" in shown(page, "jobs-about"))
    assert not page.find_elements(By.ID, "planted")


def test_the_job_list_follows_unfinished_jobs(page, client: Client):
    job = client.submit(model(), board=FAST, name="long", options={"milliseconds": "600000"})
    until(lambda: client.jobs().jobs)
    reload_jobs(page)
    page.find_element(By.ID, "filter-state").send_keys("unfinished")
    await_jobs(page, [job.id])
    assert listed_jobs(page)[0][3].endswith(" so far")
    job.cancel()
    await_jobs(page, [])


def test_auto_stays_selected_when_the_farms_compilers_are_listed(page):
    until(lambda: page.find_elements(By.CSS_SELECTOR, "#compiler [value=all] + option"))
    assert page.find_element(By.ID, "compiler").get_attribute("value") == "auto"


def test_a_hint_links_to_the_field_that_it_names(page):
    drop(page, model(), "m.onnx")
    press(page, "nucleo-l4r5zi")
    page.find_element(By.XPATH, "//summary[.='Limits']").click()
    page.find_element(By.ID, "min_accuracy").send_keys("90%", Keys.ENTER)
    said = until(lambda: shown(page, "problem"))
    assert said == "Minimum accuracy needs labelled samples: give Test samples"
    page.find_element(By.XPATH, "//*[@id='problem']//button[.='Test samples']").click()
    assert page.execute_script("return document.activeElement.id") == "data-choose-files"


HINTS = {
    "compressed it may fit: add --max-loss 1% --calibration SAMPLES.npz --data OTHERS.npz": (
        "the model may fit if it is compressed. To try that, set Accuracy loss limit to “1%”, and "
        "give Calibration samples and Test samples"
    ),
    "see docs/reference/data-sets.md#several-sensors": (
        "see “Several sensors” on the manual's page “Data sets”"
    ),
    "--max-error or --min-accuracy keep": "Error limit or Minimum accuracy keep",
    "fix it with --shape x=D,D,…": "fix it with Input shape x=D,D,…",
    "damaged; --accept-loss allows that": "damaged; Accept the loss allows that",
    "(--meaning says otherwise) --limit": "(to change that, use Output meaning) Metric limits",
    "(use --meaning logits or --meaning values)": "(set Output meaning to “logits” or “values”)",
    "--labels has 3 names": "Class names has 3 names",
    "'tinymlaas verify MODULE --ssh HOST' checks": "'tinymlaas verify MODULE --ssh HOST' checks",
    "set TINYMLAAS_TFLM_ROOT": "ask this farm's operator to set TINYMLAAS_TFLM_ROOT",
    "data: the state of the model": "data: the state of the model",
}


def test_hints_show_cli_flags_as_form_fields_except_for_other_commands(page):
    script = (
        "import('./hints.js').then(m => arguments[1](arguments[0].map(e => m.hint(e).textContent)))"
    )
    assert page.execute_async_script(script, list(HINTS)) == list(HINTS.values())


def test_each_line_of_a_text_area_is_sent_as_an_option(page):
    drop(page, model(), "m.onnx")
    press(page, "nucleo-l4r5zi")
    page.find_element(By.XPATH, "//summary[.='Limits']").click()
    page.find_element(By.ID, "accept_loss").click()
    page.find_element(By.ID, "limits").send_keys("recall:a=90%\n\nrecall:b=80%\n")
    page.find_element(By.ID, "send").click()
    # The farm has read both limits and the switch if it only misses their samples.
    said = until(lambda: shown(page, "problem"))
    assert said == "Metric limits needs samples to measure it on: give Test samples"


def test_a_warning_about_an_option_is_shown_with_the_job(page):
    drop(page, model(), "m.onnx")
    press(page, "nucleo-l4r5zi")
    page.find_element(By.XPATH, "//summary[.='Limits']").click()
    page.find_element(By.ID, "max_error").send_keys("2", Keys.ENTER)
    until(lambda: "Error limit 2 is read as 200%" in page.find_element(By.ID, "notes").text)


def test_charts_from_a_report_keep_class_names_as_text(page):
    html = render_report(EVALUATED["quantised"][0], order(), MemoryStore()).decode()
    script = "import('./charts.js').then(m => arguments[1](m.drawCharts(arguments[0])))"
    page.execute_async_script(script, html)
    drawn = page.find_element(By.ID, "evaluation").get_attribute("textContent")
    assert "recall of class '<img src=x id=planted>'" in drawn
    assert "to change that, use Output meaning" in drawn
    assert not page.find_elements(By.ID, "planted")


# Keeps what the page would send to the farm, which saves it a quantisation or a training.
HOLD_JOBS = """
const original = fetch;
window.sent = [];
window.fetch = async (url, options) => {
  if (options?.method !== "POST") return original(url, options);
  sent.push(Object.fromEntries([...options.body].map(([key, x]) => [key, x.name ?? x])));
  return Response.json({job_id: arguments[0]});
};
"""


def test_examples_are_sent_once_and_leave_no_settings_or_boards_for_the_users_files(
    page, client: Client
):
    page.execute_script(HOLD_JOBS, client.submit(model(), board=FAST).id)

    def click_twice(id: str) -> list[dict[str, str]]:
        button = page.find_element(By.ID, id)
        page.execute_script("arguments[0].click(); arguments[0].click()", button)
        until(lambda: shown(page, "job-id"))
        assert not shown(page, "welcome")
        page.find_element(By.LINK_TEXT, "Start from an example").click()
        until(lambda: shown(page, "welcome"))
        return page.execute_script("return sent.splice(0)")

    compared = click_twice("example-compare")
    assert [each["board"] for each in compared] == ["nucleo-l4r5zi", "rpi-pico", "nucleo-f746zg"]
    assert compared[0]["data"] == "test_digits.npz"
    drop(page, model(), "m.onnx")
    search_board(page, "xiao-nrf52840")
    (own,) = click_twice("send")
    assert (own["board"], {"calibration", "data"} & set(own)) == ("xiao-nrf52840", set())

    (example,) = click_twice("example-train")
    assert (example["model"], json.loads(example["training"])["window"]) == ("exercises.zip", 32)
    page.find_element(By.ID, "training-seed").send_keys("7")
    drop(page, b"1,2", "mine.csv")
    search_board(page, "rpi-pico")
    (own,) = click_twice("send")
    assert (own["model"], json.loads(own["training"])) == ("mine.csv", {"seed": 7})


PACKED = """
import("./pickers.js").then((m) => m.packChoice("model")).then((file) => {
  const reader = Object.assign(new FileReader(), {onload: () => arguments[0](reader.result)});
  reader.readAsDataURL(file);
});
"""


def test_a_dropped_folder_is_packed_as_a_zip_without_hidden_files(page, tmp_path):
    files = {f"logs/walk/{n}.csv": b"1,2\n" * n for n in range(120)}  # a listing has only 100
    files[f"logs/бег {MARKUP}/é.wav"] = random.Random(0).randbytes(200_000)
    for name, content in {**files, "logs/.git/HEAD": b"x"}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    data = {"items": [], "files": [str(tmp_path / "logs")], "dragOperationsMask": 1}
    for step in ("dragEnter", "dragOver", "drop"):
        event = {"type": step, "x": 200, "y": 20, "data": data}
        page.execute_cdp_cmd("Input.dispatchDragEvent", event)
    assert until(lambda: shown(page, "model-chosen")).startswith("logs, 121 files")
    packed = base64.b64decode(page.execute_async_script(PACKED).partition(",")[2])
    with zipfile.ZipFile(io.BytesIO(packed)) as archive:
        assert {name: archive.read(name) for name in archive.namelist()} == files


def test_a_repeated_job_differs_only_in_the_changed_option(page, client: Client):
    job = client.submit(
        model(),
        board="STM32G474RET6",
        name="again",
        objective="latency=2,ram=1",
        max_time="20ms",
        classes=["a, b", MARKUP],
        labels={"branch": "main", "by": "ci"},
        priority=7,
        first=True,
    )
    page.execute_script("location.hash = arguments[0]", job.id)
    earlier = submitted_order(page, client)
    until(lambda: shown(page, "repeat"))
    page.find_element(By.ID, "repeat").click()
    until(lambda: "from the earlier job" in text(page))
    page.find_element(By.ID, "budget").send_keys("90s", Keys.ENTER)
    until(lambda: "Time budget: 90" in shown(page, "compared"))
    assert submitted_order(page, client) == earlier.model_copy(update={"budget": 90})

    drop(page, model(), "other.onnx")
    until(lambda: not page.find_element(By.ID, "name").get_attribute("value"))
    page.execute_script("location.hash = `gone,${location.hash.slice(1)}`")
    until(lambda: "does not have job gone" in shown(page, "problem"))
    until(lambda: "Time budget: 90" in shown(page, "compared"))


def test_repeating_refuses_other_tenants_and_absent_files(place: Place, client: Client):
    job = client.submit(model(), board=FAST)
    job.result(COMPILE_SECONDS)

    def repeat(tenant: str, *keep: str) -> int:
        with requests.Session() as session:
            session.trust_env = False
            session.headers["Authorization"] = f"Bearer {API_TOKENS[tenant]}"
            url = f"{place.active}/v1/jobs/{job.id}/repeat"
            return session.post(url, json={"board": FAST, "keep": keep}, timeout=60).status_code

    assert repeat("lab", "model") == 404
    assert repeat("acme") == repeat("acme", "model", "data") == 400
    assert repeat("acme", "model") == 202


@pytest.fixture
def real_page(own_browser: Any, real_farm: str, tmp_path: Path):
    sign_in(own_browser, real_farm, tmp_path)
    yield own_browser
    emulate(own_browser, 1280, 900)
    own_browser.execute_script("sessionStorage.clear()")


def get_module_in_two_clicks(page: Any, example: str, folder: Path) -> Path:
    """Run an example that is visible without scrolling, and download its module."""
    button = page.find_element(By.XPATH, f"//button[.='{example}']")
    script = "let r = arguments[0].getBoundingClientRect(); return [r.top, innerHeight - r.bottom]"
    assert min(page.execute_script(script, button)) >= 0
    button.click()
    until(lambda: shown(page, "repeat") or shown(page, "problem"), seconds=COMPILE_SECONDS)
    assert "fits the board. Its code was verified" in shown(page, "standing"), text(page)
    until(lambda: shown(page, "layers"))
    page.find_element(By.ID, "module").click()
    (module,) = until(lambda: list(folder.glob("*.zip")))
    return module


@pytest.mark.slow
def test_example_trains_a_module_in_two_clicks_on_a_narrow_screen(real_page, tmp_path):
    page = real_page
    emulate(page, 360, 740)
    module = get_module_in_two_clicks(page, "Train a classifier", tmp_path)
    report = read_record(read_archive(module.read_bytes())).training
    assert (report.rate, report.held_out, len(report.classes)) == (12.5, "groups", 4)
    assert report.accuracy.low > 0.5  # twice the chance
    assert not re.findall(r"[a-z]_[a-z]|\bt\d+\b", shown(page, "layers"))
    assert page.execute_script("return document.documentElement.scrollWidth") <= 360


@pytest.mark.slow
def test_example_builds_a_module_that_a_third_party_can_verify(real_page, tmp_path):
    page = real_page
    module = get_module_in_two_clicks(page, "Compile the digits", tmp_path)
    assert shown(page, "job-title") == "digits on nucleo-l4r5zi"
    best = rows(page)[0]
    assert float(best["accuracy"].removesuffix("%")) > 97
    assert "360 samples of test_digits.npz" in until(lambda: shown(page, "accuracy"))
    size, share = best["RAM"].replace(",", "").removesuffix("%").split(" B ")
    assert 0 <= float(share) - 100 * int(size) / (640 * 1024) < 0.1

    press(page, Keys.TAB, Keys.ENTER)
    downloaded(page, "Download its provenance", tmp_path)
    downloaded(page, "Download the keyring", tmp_path)
    command = page.find_element(By.CSS_SELECTOR, "#verify code").text
    (tmp_path / "home").mkdir()
    stranger = Cli(tmp_path / "home", tmp_path / "home/cache")
    assert stranger("verify", module).status != 0
    ran = stranger(*command.replace("MODULE.zip", module.name).split()[1:], cwd=tmp_path)
    assert ran.status == 0, ran.err

    assert not shows(text(page), Code.DID_NOT_RACE)
    page.find_element(By.ID, "explain").click()
    assert "did not race" in shown(page, "race")


@pytest.mark.slow
def test_web_app_shows_figures_while_the_race_is_running(real_page):
    page = real_page
    drop(page, model(), "relu.onnx")
    press(page, "nucleo-l4r5zi")
    page.find_element(By.XPATH, "//summary[.='Compiler']").click()
    page.find_element(By.ID, "compiler").send_keys("all")
    page.find_element(By.ID, "options").send_keys("milliseconds=600000")
    page.find_element(By.ID, "send").click()
    finished = until(
        lambda: [row for row in rows(page) if row["result"] == "verified"], seconds=COMPILE_SECONDS
    )
    assert finished[0]["time"].endswith(" ms")
    assert finished[0]["flash"].endswith(" B 0.1%")
    assert shown(page, "standing").startswith("compiling")
    page.find_element(By.ID, "cancel").click()
    until(lambda: "cancelled" in shown(page, "standing"))


def test_wrong_token_is_reported_and_discarded(page):
    page.find_element(By.ID, "sign-out").click()
    until(lambda: "Your token" in text(page))
    press(page, "not-the-token-of-anybody", Keys.ENTER)
    until(lambda: "token" in page.find_element(By.ID, "problem").text)
    assert page.execute_script("return sessionStorage.length") == 0
    assert "New job" not in text(page)


def test_only_the_pages_own_files_are_served(place: Place):
    with requests.Session() as session:
        session.trust_env = False
        found = {
            name: session.get(f"{place.active}/app/{name}", timeout=60).status_code
            for name in ("app.js", "files.py", "..%2Fstatus%2Fsite.py")
        }
    assert list(found.values()) == [200, 404, 404]
