"""Steps on the page at /app/, for tests that are not about the keyboard."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from tests.integration.farm.web.conftest import TOKEN
from tests.integration.farm.web.keyboard import COMPILE_SECONDS, press, shown, text, until


def click(page: Any, selector: str) -> None:
    page.find_element(By.CSS_SELECTOR, selector).click()


def follow_link(page: Any, id: str, label: str) -> None:
    """Click the first link to the field `label` in the messages under the element `id`."""
    until(lambda: page.find_element(By.XPATH, f"//*[@id='{id}']//button[.='{label}']")).click()


def fill_in(page: Any, **texts: str) -> None:
    """Type each of the `texts` into the field with that id, after opening its section."""
    for id, keys in texts.items():
        field = page.find_element(By.ID, id)
        page.execute_script("arguments[0].closest('details')?.setAttribute('open', '')", field)
        field.clear()
        field.send_keys(keys)


def read_value(page: Any, id: str) -> str:
    return str(page.find_element(By.ID, id).get_attribute("value"))


def pick(page: Any, picker: str, *paths: Path) -> None:
    """Choose files, or one folder, for the field `picker`."""
    kind = "folder" if paths[0].is_dir() else "files"
    page.find_element(By.ID, f"{picker}-{kind}").send_keys("\n".join(map(str, paths)))
    until(lambda: paths[0].stem in shown(page, f"{picker}-chosen"))


def drop_on(page: Any, selector: str, path: Path, above: int = 0) -> None:
    """Drag a file or folder onto the top of an element, or so many pixels `above` it."""
    x, y = page.execute_script(
        "const target = document.querySelector(arguments[0]);"
        "target.scrollIntoView({block: 'center'});"
        "const box = target.getBoundingClientRect(); return [box.left + 30, box.top + 4]",
        selector,
    )
    data = {"items": [], "files": [str(path)], "dragOperationsMask": 1}
    for step in ("dragEnter", "dragOver", "drop"):
        event = {"type": step, "x": x, "y": y - above, "data": data}
        page.execute_cdp_cmd("Input.dispatchDragEvent", event)


def open_job(page: Any, job_id: str) -> None:
    """Go to a job, and wait for its end."""
    page.execute_script("location.hash = arguments[0]", job_id)
    until(
        lambda: shown(page, "job-id") == job_id and shown(page, "repeat"), seconds=COMPILE_SECONDS
    )


def send_job(page: Any, button: str = "#send") -> str:
    """Send the form, wait for the job's end, and return its id."""
    earlier_id = shown(page, "job-id")
    click(page, button)

    def has_ended() -> bool:
        assert not shown(page, "problem")
        return shown(page, "job-id") not in ("", earlier_id) and bool(shown(page, "repeat"))

    until(has_ended, seconds=COMPILE_SECONDS)
    return shown(page, "job-id")


def open_status_page(page: Any, url: str) -> None:
    page.delete_all_cookies()
    page.get(f"{url}/login")
    press(page, TOKEN, Keys.ENTER)
    until(lambda: "Last results" in text(page))


@contextlib.contextmanager
def offline(page: Any) -> Iterator[None]:
    page.set_network_conditions(offline=True, latency=0, throughput=0)
    try:
        yield
    finally:
        page.delete_network_conditions()
