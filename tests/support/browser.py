"""Chromium without a window, for tests of pages and for pictures of them."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from selenium import webdriver
from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.remote.webdriver import WebDriver

from tinymlaas.system import guardian

_FLAGS = (
    "--headless=new",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
    "--lang=en",
)
# GitHub's runners have both browsers, and the driver of Chrome's version
# (actions/runner-images, images/ubuntu/scripts/build/install-google-chrome.sh).
_BROWSERS = ("google-chrome", "chromium", "chromium-browser")


def find_browser() -> tuple[str, str]:
    """Return the paths of a browser on PATH, and of its driver."""
    browser, driver = _find_program(*_BROWSERS), _find_program("chromedriver")
    if browser is None or driver is None:
        pytest.skip("PATH needs Chrome or Chromium, and chromedriver; a snap will not do")
    return browser, driver


def _find_program(*names: str) -> str | None:
    paths = (shutil.which(name, path=folder) for name in names for folder in os.get_exec_path())
    return next((path for path in paths if path and not _starts_a_snap(Path(path))), None)


def _starts_a_snap(program: Path) -> bool:
    """A snap has a /tmp of its own, so it sees neither the tests' pages nor their profile."""
    with program.open("rb") as file:
        head = file.read(4096)
    return program.resolve().name == "snap" or (head.startswith(b"#!") and b"/snap/bin/" in head)


@contextlib.contextmanager
def chromium(
    width: int = 1280, height: int = 900, flags: Sequence[str] = ()
) -> Iterator[WebDriver]:
    """Run a browser with a profile of its own; what its console says is kept (`console`)."""
    options = Options()
    options.binary_location, driver_path = find_browser()
    # Chromium's own sandbox refuses root, and Ubuntu lets only known programs have one.
    options.add_argument("--no-sandbox")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
    with guardian.scratch_folder("chromium") as profile:
        for flag in (
            *_FLAGS,
            *flags,
            f"--user-data-dir={profile}",
            f"--window-size={width},{height}",
        ):
            options.add_argument(flag)
        driver = webdriver.Chrome(options, Service(driver_path))
        driver.set_page_load_timeout(30)
        try:
            yield driver
        finally:
            driver.quit()


def console(driver: WebDriver) -> list[str]:
    """Return what the console has said since this was asked last."""
    return [f"{each['level']}: {each['message']}" for each in driver.get_log("browser")]


def emulate(driver: Any, width: int, height: int, scheme: str = "light", scale: float = 1) -> None:
    """Have the page shown as on a screen of `width` by `height`, in a light or dark `scheme`."""
    size = {"width": width, "height": height, "deviceScaleFactor": scale, "mobile": False}
    driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
    feature = {"name": "prefers-color-scheme", "value": scheme}
    driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [feature]})


def tree(driver: Any) -> list[tuple[str, str]]:
    """Return role and name of every node of the accessibility tree that is not ignored."""
    nodes = driver.execute_cdp_cmd("Accessibility.getFullAXTree", {})["nodes"]
    return [
        (node.get("role", {}).get("value", ""), node.get("name", {}).get("value", ""))
        for node in nodes
        if not node.get("ignored")
    ]


def requests_of(driver: WebDriver) -> list[str]:
    """Return the URLs that pages have asked for since this was asked last."""
    said = (json.loads(each["message"])["message"] for each in driver.get_log("performance"))
    return [
        each["params"]["request"]["url"]
        for each in said
        if each["method"] == "Network.requestWillBeSent"
    ]
