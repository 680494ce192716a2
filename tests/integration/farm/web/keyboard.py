"""Uses the farm's pages in a browser, with the keyboard only."""

from __future__ import annotations

import base64
import contextlib
import json
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from selenium.common.exceptions import NoSuchElementException, StaleElementReferenceException
from selenium.webdriver.common.action_chains import ActionChains
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webdriver import WebDriver

from tests.integration.farm.web.conftest import API_TOKENS
from tests.support.browser import chromium, console, emulate

COMPILE_SECONDS = 400.0  # for a farm whose toolchain cache is empty
SAVED = (".zip", ".jsonl", ".json", ".pack")  # a download has another suffix until it is whole
DROP = """
const data = new DataTransfer();
data.items.add(new File([Uint8Array.from(atob(arguments[0]), c => c.charCodeAt(0))], arguments[1]));
document.body.dispatchEvent(new DragEvent("drop", {dataTransfer: data, bubbles: true}));
"""


def sign_in(page: Any, url: str, downloads: Path) -> None:
    saving = {"behavior": "allow", "downloadPath": str(downloads)}
    page.execute_cdp_cmd("Browser.setDownloadBehavior", saving)
    page.get(f"{url}/app")
    until(lambda: "Your token" in text(page))
    press(page, API_TOKENS["acme"], Keys.ENTER)
    until(lambda: "New job" in text(page))


def shown(page: Any, id: str) -> str:
    return str(page.find_element(By.ID, id).text)


def rows(page: Any, table: str = "candidates") -> list[dict[str, str]]:
    """Return the rows of a table, each as its texts by the names of their columns."""
    return page.execute_script(
        "return [...document.getElementById(arguments[0]).rows].map(row => Object.fromEntries("
        "[...row.cells].map(cell => [cell.dataset.name ?? 'name', cell.textContent])))",
        table,
    )


def drop(page: Any, data: bytes, name: str) -> None:
    page.execute_script(DROP, base64.b64encode(data).decode(), name)


def downloaded(page: Any, button: str, folder: Path, element: str = "button") -> Path:
    before = set(folder.iterdir())
    tab_to(page, f"{element} {button}")
    press(page, Keys.ENTER)
    (file,) = until(lambda: {f for f in folder.iterdir() if f.suffix in SAVED} - before)
    return file


SECONDS = 60.0


def until(
    holds: Callable[[], Any], said: str = "it did not come about", seconds: float = SECONDS
) -> Any:
    """Return what `holds` does as soon as it is anything; a page may go away while it looks."""
    start = time.monotonic()
    while True:
        with contextlib.suppress(StaleElementReferenceException, NoSuchElementException):
            if found := holds():
                return found
        waited = time.monotonic() - start
        assert waited < seconds, said
        time.sleep(min(0.05 + waited / 20, 2))  # asking a browser takes the farm's processor time


def text(browser: WebDriver) -> str:
    return str(browser.execute_script("return document.querySelector('main')?.innerText ?? ''"))


def press(browser: WebDriver, *keys: str) -> None:
    ActionChains(browser).send_keys(*keys).perform()


def focused(browser: WebDriver) -> str:
    script = "const e = document.activeElement; return `${e?.localName} ${e?.innerText}`"
    return str(browser.execute_script(script)).strip()


def tab_to(browser: WebDriver, wanted: str) -> None:
    """Press Tab until `wanted` has the focus, and see that one can see it there."""
    for _ in range(120):
        press(browser, Keys.TAB)
        if focused(browser) == wanted:
            script = "return getComputedStyle(document.activeElement).outlineStyle"
            ring = browser.execute_script(script)
            assert ring != "none", f"nobody sees that {wanted} has the focus"
            return
    raise AssertionError(f"{wanted} is not reached by Tab")


def overflow(browser: WebDriver) -> list[str]:
    """Return what is wider than the screen."""
    return browser.execute_script(
        "const wide = document.documentElement.clientWidth;"
        "return [...document.querySelectorAll('body *')].filter(e => !e.closest('pre') &&"
        " !e.closest('.hidden, thead') && e.getBoundingClientRect().right > wide + 1)"
        ".map(e => e.outerHTML.slice(0, 80))"
        ".concat(document.documentElement.scrollWidth > wide ? ['the page'] : [])"
    )


WIDTH = 360


@pytest.fixture(scope="module")
def own_browser():
    with chromium() as driver:
        yield driver


@pytest.fixture
def page(own_browser: Any, real_farm: str, tmp_path: Path):
    emulate(own_browser, WIDTH, 740)
    sign_in(own_browser, real_farm, tmp_path)
    own_browser.execute_cdp_cmd("Page.setInterceptFileChooserDialog", {"enabled": True})
    yield own_browser
    own_browser.execute_script("sessionStorage.clear()")
    picture = own_browser.execute_cdp_cmd("Page.captureScreenshot", {"captureBeyondViewport": True})
    (tmp_path / "page.png").write_bytes(base64.b64decode(picture["data"]))


def activate(page: Any, element: str) -> None:
    tab_to(page, element)
    press(page, Keys.ENTER)


def type_into(page: Any, id: str, *keys: str) -> None:
    for _ in range(120):
        press(page, Keys.TAB)
        if page.execute_script("return document.activeElement.id") == id:
            return press(page, *keys)
    raise AssertionError(f"{id} is not reached by Tab")


def choose(page: Any, button: str, *paths: Path, into: str = "order") -> None:
    """Open the system's dialog by keyboard, and answer it with `paths`."""

    def find_dialogs() -> list[dict[str, Any]]:
        events = (json.loads(each["message"])["message"] for each in page.get_log("performance"))
        return [each["params"] for each in events if each["method"] == "Page.fileChooserOpened"]

    activate(page, f"button {button}")
    (dialog,) = until(find_dialogs)
    answer = {"backendNodeId": dialog["backendNodeId"], "files": [*map(str, paths)]}
    page.execute_cdp_cmd("DOM.setFileInputFiles", answer)
    until(lambda: paths[0].stem in shown(page, into))


def await_result(page: Any) -> None:
    def has_ended() -> bool:
        return bool(shown(page, "problem") or shown(page, "reasons") or shown(page, "charts"))

    until(has_ended, seconds=COMPILE_SECONDS)
    assert re.search("fits the board.*verified against", shown(page, "standing")), text(page)


def assert_presentable(page: Any) -> None:
    assert page.execute_script("return document.documentElement.scrollWidth") <= WIDTH
    assert not re.findall(r"--[a-z].*", text(page))
    assert console(page) == []
