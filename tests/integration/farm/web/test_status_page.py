"""The status page as a person sees it: Debian's Chromium, a real farm, one real job after another.

The tests go on from one another, as a person would: one farm and one browser serve them all.
"""

from __future__ import annotations

import hashlib
import urllib.request
from pathlib import Path

import pytest
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webdriver import WebDriver

from tests.integration.farm.web.conftest import TOKEN, Place
from tests.integration.farm.web.keyboard import (
    SECONDS,
    focused,
    overflow,
    press,
    tab_to,
    text,
    until,
)
from tests.support.browser import console, emulate, requests_of, tree
from tests.support.stub_compiler import FAST, model
from tinymlaas import Client
from tinymlaas.client.jobs.job_client import Job


def submit(client: Client, name: str, does: str = "work", milliseconds: int = 0) -> Job:
    options = {"does": does, "milliseconds": str(milliseconds)}
    return client.submit(model(), board=FAST, compiler="stub", options=options, name=name)


def unfinished(browser: WebDriver) -> list[str]:
    """Return the ids of the unfinished jobs, as far as they are shown, all at one moment."""
    shown = browser.execute_script(
        "return [...document.querySelectorAll('[aria-labelledby=jobs-title] tbody th')]"
        ".map(e => e.textContent)"
    )
    return [each.strip().removesuffix("…") for each in shown]


def test_status_page_follows_a_job_by_keyboard_alone(
    place: Place, client: Client, browser: WebDriver
) -> None:
    """Sign in, see jobs appear and go on live; see one end, read its table, fetch its module."""
    downloads = place.running.folder / "downloads"
    browser.execute_cdp_cmd(
        "Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(downloads)}
    )
    browser.get(place.active)
    assert browser.current_url.endswith("/login?next=/")
    assert focused(browser) == "input", "one can type at once"
    press(browser, "not-the-token-of-it", Keys.ENTER)
    until(lambda: "Wrong token." in text(browser))
    assert [role for role, _ in tree(browser)].count("alert") == 1
    console(browser)  # Chromium notes the 403
    press(browser, TOKEN, Keys.ENTER)
    until(lambda: "No unfinished jobs." in text(browser))
    assert TOKEN not in browser.current_url
    browser.execute_script("window.sameDocument = true")

    long = submit(client, "keyword", "print", 60_000)
    until(lambda: long.id[:12] in text(browser), "the job does not appear by itself")
    until(lambda: browser.find_elements(By.CSS_SELECTOR, ".badge.compiling"))
    assert browser.execute_script("return window.sameDocument"), "the page was not loaded anew"
    tab_to(browser, f"a {long.id[:12]}…")
    press(browser, Keys.ENTER)
    until(lambda: "keyword on" in text(browser))
    first = until(lambda: _line(text(browser)), "no log is shown")
    until(lambda: _line(text(browser)) not in {"", first}, "the log does not grow")
    long.cancel()
    ends = ("cancelled", "done")  # the latter where all this took a minute
    until(lambda: any(end in browser.find_element(By.ID, "state").text for end in ends))

    tab_to(browser, "a Farm")
    press(browser, Keys.ENTER)
    until(lambda: "No unfinished jobs." in text(browser))
    browser.execute_script("window.sameDocument = true")
    hold = submit(client, "hold", milliseconds=600_000)  # keeps the one worker, until cancelled
    until(lambda: browser.find_elements(By.CSS_SELECTOR, ".badge.compiling"))
    short, job = submit(client, "wake"), submit(client, "gesture")
    until(lambda: {short.id[:12], job.id[:12]} <= set(unfinished(browser)))
    tab_to(browser, f"a {job.id[:12]}…")
    short.cancel()
    until(lambda: short.id[:12] not in unfinished(browser))
    assert focused(browser) == f"a {job.id[:12]}…", "focus is lost when the page changes"
    assert browser.execute_script("return window.sameDocument")
    press(browser, Keys.ENTER)
    until(lambda: "gesture on" in text(browser))
    until(lambda: "Waits for" in text(browser))
    browser.execute_script("window.sameDocument = true")
    hold.cancel()
    until(lambda: "done" in browser.find_element(By.ID, "state").text)
    assert browser.execute_script("return window.sameDocument")
    assert job.result().status == "done"

    until(lambda: "Download the module" in text(browser))
    heard = tree(browser)
    headings = {name for role, name in heard if role == "columnheader"}
    assert {"candidate", "status", "flash B", "RAM B", "instructions", "error"} <= headings
    assert any(role == "rowheader" and name.startswith("stub") for role, name in heard)
    shown = browser.find_elements(By.CSS_SELECTOR, "#candidates tbody tr")
    assert len(shown) == 1
    row = [cell.text for cell in shown[0].find_elements(By.CSS_SELECTOR, "th, td")]
    assert row[0].startswith("stub")
    assert "built" in row[1]
    assert row[2].replace(",", "").isdecimal(), "flash, in bytes"
    assert "linked" in text(browser), "and how it is known"

    tab_to(browser, "a Download the module")
    press(browser, Keys.ENTER)
    archive = downloads / f"gesture-{FAST}.zip"
    until(archive.is_file)
    until(lambda: not list(downloads.glob("*.crdownload")))
    record = job.status()
    digest = hashlib.sha256(archive.read_bytes()).hexdigest()
    assert record.module == f"tenants/acme/modules/{digest}/module.zip"
    assert console(browser) == []


def _line(page: str) -> str:
    return next((line for line in reversed(page.splitlines()) if line.startswith("line ")), "")


def test_standby_scheduler_shows_the_same_status_page(
    place: Place, client: Client, browser: WebDriver
) -> None:
    job = submit(client, "elsewhere", milliseconds=2000)
    browser.get(place.standby)
    until(lambda: job.id[:12] in text(browser))
    footer = browser.find_element(By.TAG_NAME, "footer").text
    says, _, reads = footer.partition(" Read from ")
    assert f"/{place.scheduler('active').pid} at" in says
    assert f"/{place.scheduler('standby').pid}." in reads
    job.result()
    until(
        lambda: (
            "elsewhere"
            in browser.find_element(By.CSS_SELECTOR, "[aria-labelledby=ended-title]").text
        )
    )
    assert console(browser) == []


def test_a_narrow_screen_needs_no_scrolling_to_the_side(
    place: Place, client: Client, browser: WebDriver
) -> None:
    running = submit(client, "n" * 48, "print", 2000)
    try:
        for path in ("/", f"/jobs/acme/{running.id}", "/tenants/acme"):
            emulate(browser, 360, 740)
            browser.get(place.active + path)
            assert overflow(browser) == []
            emulate(browser, 360, 740, "dark")
            assert overflow(browser) == []
        running.result()
        browser.get(f"{place.active}/jobs/acme/{running.id}")
        assert overflow(browser) == []
        roles = [role for role, _ in tree(browser)]
        assert "table" in roles, "a table stays one for who reads by ear"
        assert "rowheader" in roles
    finally:
        emulate(browser, 1280, 900)
    assert console(browser) == []


def test_status_page_shows_why_a_job_was_rejected(
    place: Place, client: Client, browser: WebDriver
) -> None:
    job = submit(client, "refused", "refuse")
    job.result()
    browser.get(f"{place.active}/jobs/acme/{job.id}")
    shown = text(browser)
    assert "rejected" in shown
    assert "the stub was told to refuse" in shown
    assert "Download" not in shown
    browser.get(f"{place.active}/")
    find = browser.find_element(By.NAME, "job")
    tenant = browser.find_element(By.NAME, "tenant")
    tenant.clear()
    tenant.send_keys("acme")
    find.send_keys(job.id, Keys.ENTER)
    until(lambda: "the stub was told to refuse" in text(browser))
    assert console(browser) == []


def test_status_page_loads_no_external_resources(place: Place, browser: WebDriver) -> None:
    requests_of(browser)
    browser.get(place.active)
    asked: list[str] = []

    def has_script() -> bool:
        asked.extend(requests_of(browser))
        return any("live.js" in url for url in asked)

    until(has_script)
    assert [url for url in asked if not url.startswith((place.active, "data:"))] == []


def test_status_page_is_complete_without_javascript(place: Place, browser: WebDriver) -> None:
    browser.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": True})
    try:
        browser.get(place.active)
        assert "Last results" in browser.page_source
        assert 'http-equiv="refresh"' in browser.page_source
    finally:
        browser.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": False})


def test_signed_out_user_is_asked_for_the_token_again(place: Place, browser: WebDriver) -> None:
    browser.get(f"{place.active}/tenants/acme")
    until(lambda: "Last results" in text(browser))
    console(browser)
    browser.delete_all_cookies()
    until(lambda: browser.current_url.endswith("/login?next=/tenants/acme"))
    console(browser)  # Chromium notes the 401


@pytest.mark.parametrize("page", ["/metrics", "/healthz", "/readyz"])
def test_health_probes_need_no_token(place: Place, page: str) -> None:
    with urllib.request.urlopen(place.active + page, timeout=SECONDS) as answer:
        assert answer.status == 200


def test_no_log_has_the_token(place: Place) -> None:
    logs = [Path(each.log).read_text() for each in place.running.processes()]
    assert all(TOKEN not in log for log in logs)
    assert not [line for log in logs for line in log.splitlines() if "a page failed" in line]
