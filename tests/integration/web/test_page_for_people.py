"""The page at /app/ as a person uses it: Chromium, the keyboard, and a real farm."""

from __future__ import annotations

import base64
import zipfile
from pathlib import Path
from typing import Any

import pytest
import requests
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from tests.integration.web.conftest import API_TOKENS, Place
from tests.integration.web.test_status_page import overflow, press, tab_to, text, until
from tests.support.browser import chromium, console, emulate, requests_of, tree
from tests.support.stub_compiler import FAST, model
from tinymlaas import Client
from tinymlaas.module.archive import read_archive

MARKUP = "<img src=x id=planted><b>"
DROP = """
const data = new DataTransfer();
data.items.add(new File([Uint8Array.from(atob(arguments[0]), c => c.charCodeAt(0))], arguments[1]));
document.body.dispatchEvent(new DragEvent("drop", {dataTransfer: data, bubbles: true}));
"""


@pytest.fixture(scope="module")
def own_browser():
    with chromium() as driver:
        yield driver


@pytest.fixture
def page(own_browser: Any, place: Place, tmp_path: Path):
    """The page, signed in by the keyboard; downloads go to `tmp_path`."""
    saving = {"behavior": "allow", "downloadPath": str(tmp_path)}
    own_browser.execute_cdp_cmd("Browser.setDownloadBehavior", saving)
    own_browser.get(f"{place.standby}/app")
    until(lambda: "Your token" in text(own_browser))
    press(own_browser, API_TOKENS["acme"], Keys.ENTER)
    until(lambda: "New job" in text(own_browser))
    yield own_browser
    own_browser.execute_script("sessionStorage.clear()")


def drop(page: Any, data: bytes, name: str) -> None:
    page.execute_script(DROP, base64.b64encode(data).decode(), name)


def downloaded(page: Any, button: str, folder: Path) -> Path:
    before = set(folder.iterdir())
    tab_to(page, f"button {button}")
    press(page, Keys.ENTER)
    (file,) = until(lambda: {*folder.glob("*.zip"), *folder.glob("*.jsonl")} - before)
    return file


def test_a_dropped_model_becomes_a_module_and_an_export_by_the_keyboard(page, place, tmp_path):
    drop(page, model(), "Wake word.onnx")
    press(page, "nucleo-l4r5zi")  # the focus has moved to the boards
    assert "cortex-m4, 120 MHz, 2,048 KiB flash, 640 KiB RAM" in text(page)
    tab_to(page, "button Compile")
    press(page, Keys.ENTER)
    until(lambda: "stub was chosen: verified" in text(page))

    archive = read_archive(downloaded(page, "Download the module", tmp_path).read_bytes())
    assert f"{archive.manifest.footprint.flash_bytes:,} B\nflash, linked" in text(page)
    assert b"payloadType" in downloaded(page, "Download its provenance", tmp_path).read_bytes()
    press(page, Keys.TAB, "cmake")
    with zipfile.ZipFile(downloaded(page, "Download the export", tmp_path)) as export:
        assert any(name.endswith("CMakeLists.txt") for name in export.namelist())

    tab_to(page, "summary Report")
    press(page, Keys.ENTER)
    frame = page.find_element(By.TAG_NAME, "iframe")
    until(lambda: archive.digest in (frame.get_attribute("srcdoc") or ""))

    nodes = tree(page)
    controls = ("button", "combobox", "textbox", "link", "Iframe", "table", "region")
    assert [role for role, name in nodes if role in controls and not name] == []
    assert {"status", "rowheader", "columnheader"} <= {role for role, _ in nodes}
    asked = {url.removeprefix(place.standby) for url in requests_of(page) if url[:4] == "http"}
    assert {path.split("/")[1] for path in asked} == {"app", "v1"}
    assert console(page) == []

    page.refresh()
    until(lambda: "stub was chosen: verified" in text(page))
    emulate(page, 360, 700)
    assert overflow(page) == []
    emulate(page, 1280, 900)


def test_a_race_is_followed_and_can_be_cancelled(page, client: Client):
    job = client.submit(model(), board=FAST, name="long", options={"milliseconds": "600000"})
    page.execute_script("location.hash = arguments[0]", job.id)
    until(lambda: "running" in page.find_element(By.ID, "candidates").text)
    assert "0 of 1 candidates are finished" in text(page)
    tab_to(page, "button Cancel this job")
    press(page, Keys.ENTER)
    until(lambda: "cancelled" in page.find_element(By.ID, "standing").text)
    assert "Download" not in text(page)


def test_what_users_write_stays_text(page):
    drop(page, model(), "m.onnx")
    press(page, "nucleo-l4r5zi")
    page.find_element(By.TAG_NAME, "summary").click()
    page.find_element(By.ID, "max_ram").send_keys(MARKUP, Keys.ENTER)
    assert "max_ram" in until(lambda: page.find_element(By.ID, "problem").text)

    page.find_element(By.ID, "max_ram").clear()
    drop(page, model(operator="Relu").replace(b"Relu", b"<hr>"), "m.onnx")
    page.find_element(By.ID, "send").click()
    assert "<hr>" in until(lambda: page.find_element(By.ID, "notes").text)
    assert "rejected" in page.find_element(By.ID, "standing").text
    assert page.find_elements(By.CSS_SELECTOR, "#planted, b, hr") == []


def test_a_wrong_token_is_said_and_forgotten(page):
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
