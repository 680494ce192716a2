"""Take the pictures in docs/screenshots/ of a real farm with jobs of the digits model.

make screenshots          # two minutes; needs Chromium, RabbitMQ, SeaweedFS as the tests do
python scripts/screenshots.py --only-page    # only compile.png, with the pools native and tvm
"""

from __future__ import annotations

import argparse
import io
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from PIL import Image

sys.path.insert(0, str(Path(__file__).parents[1]))

from tests.support.browser import chromium, console, emulate
from tests.support.farm import farm
from tinymlaas import Client
from tinymlaas.system import guardian

ROOT = Path(__file__).parents[1]
FOLDER = ROOT / "docs" / "screenshots"
DIGITS = ROOT / "examples" / "digits"
BOARDS = (
    "nucleo-l4r5zi",
    "nucleo-f746zg",
    "nucleo-f446re",
    "rpi-pico2",
    "nrf5340dk",
)
DIGITS_JOB: dict[str, Any] = {
    "model": DIGITS / "digits.onnx",
    "calibration": DIGITS / "calibration_digits.npz",
    "data": DIGITS / "test_digits.npz",
    "name": "digits",
}
TOKEN = "a-token-for-the-pictures"  # noqa: S105 - of a farm that lives for minutes
MAX_PICTURE_BYTES = 150_000
WIDTH, HEIGHT = 1200, 860
PAGE_SIZE = (1360, 1000)
PATIENCE = 1200.0


def main() -> int:
    """Take all pictures; return the process's status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only-page", action="store_true", help="take only compile.png")
    only_page = parser.parse_args().only_page
    with guardian.scratch_folder("pictures") as folder:
        pools = ["native", "tvm"] + ([] if only_page else ["cmsis-nn", "tflm", "iree", "emx"])
        tokens: dict[str, Any] = {
            "TINYMLAAS_STATUS_TOKEN": TOKEN,
            "TINYMLAAS_API_TOKENS": f"acme={TOKEN[::-1]}",
        }
        with (
            farm(folder / "farm", pools, **tokens) as running,
            chromium(WIDTH, HEIGHT) as browser,
        ):
            for name, value in running.environment.items():
                if name.startswith(("AWS_", "TINYMLAAS_")):
                    os.environ[name] = value
            url = running.schedulers[0].url
            browser.get(f"{url}/login")
            emulate(browser, WIDTH, HEIGHT)
            browser.find_element("id", "token").send_keys(TOKEN, "\n")
            if not only_page:
                take(browser, url)
            take_compiling(browser, url)
    return 0


def take(browser: Any, url: str) -> None:
    """Have jobs run, and take a picture of the overview and of an ended job."""
    with Client(tenant="acme") as acme, Client(tenant="lab") as lab:
        done = acme.submit(**DIGITS_JOB, board=BOARDS[0])
        done.result(PATIENCE)
        for number, objective in enumerate(("flash", "ram", "latency", "flash", "latency")):
            who = lab if number % 2 else acme  # all of it is there: only the choice is made anew
            who.submit(**DIGITS_JOB, board=BOARDS[0], objective=objective).result(PATIENCE)
        lab.submit(DIGITS / "digits.onnx", "arduino-uno", name="digits_uno").result(PATIENCE)
        for number, board in enumerate(BOARDS[1:]):
            who = lab if number % 3 else acme
            who.submit(**DIGITS_JOB, board=board, priority=number)
        browser.get(url)
        until(lambda: len(browser.find_elements("css selector", "td.progress .stage")) >= 2)
        picture(browser, "overview")
        browser.get(f"{url}/jobs/acme/{done.id}")
        picture(browser, "job-done")


def take_compiling(browser: Any, url: str) -> None:
    """Compile the example for three boards on the page, and take a picture of the result."""
    emulate(browser, *PAGE_SIZE)
    browser.get(f"{url}/app/")
    until(lambda: browser.find_element("id", "token").is_displayed())
    browser.find_element("id", "token").send_keys(TOKEN[::-1], "\n")
    until(lambda: browser.find_elements("css selector", "#compiler [value=all] + option"))
    browser.find_element("id", "example-compare").click()
    until(lambda: len(browser.find_elements("css selector", "#compared .done")) == 3)
    until(lambda: browser.find_elements("id", "layers"))
    browser.execute_script("scrollTo(0, 0)")
    picture(browser, "compile")
    if said := console(browser):
        raise SystemExit("\n".join(said))


def until(holds: Callable[[], bool]) -> None:
    """Return when it holds; where it never does there is nothing to be pictured."""
    deadline = time.monotonic() + PATIENCE
    while not holds():
        if time.monotonic() > deadline:
            raise SystemExit("what the picture is to show did not come about")
        time.sleep(0.2)


def picture(browser: Any, name: str) -> None:
    """Save a screenshot of the page that the browser shows."""
    time.sleep(0.3)  # until what is drawn is drawn
    taken = Image.open(io.BytesIO(browser.get_screenshot_as_png()))
    file = io.BytesIO()
    taken.convert("RGB").quantize(256).save(file, "PNG", optimize=True)
    data = file.getvalue()
    if len(data) > MAX_PICTURE_BYTES:
        raise SystemExit(f"{name} has {len(data):,} bytes, more than {MAX_PICTURE_BYTES:,}")
    FOLDER.mkdir(exist_ok=True)
    (FOLDER / f"{name}.png").write_bytes(data)
    print(f"{name}.png: {len(data):,} bytes")


if __name__ == "__main__":
    sys.exit(main())
