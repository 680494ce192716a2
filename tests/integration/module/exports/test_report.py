"""`compile --report`, in Chromium."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import numpy as np
import pytest
from selenium.webdriver.common.by import By

from tests.integration.module.exports.conftest import M4, MODELS
from tests.support.browser import chromium, console, emulate, requests_of
from tests.support.cli.runner import Cli
from tinymlaas.contract.digest import sha256


@pytest.mark.slow
def test_html_report_describes_the_module(user: Cli, tmp_path: Path) -> None:
    model, compiler = MODELS["digits"]
    shutil.copy(model, tmp_path)
    samples = np.load(model.with_name("calibration_digits.npz"))["x"][:40]
    labels = np.arange(40) % 10  # mostly wrong, so that rows and columns differ
    np.savez(tmp_path / "data.npz", x=samples, labels=labels)
    asked = ("--board", M4, "--compiler", compiler, "--name", "digits", "--max-ram", "4k")
    more = ("--data", "data.npz", "--report", "new/report.html", "--json")
    result = user("compile", model.name, *asked, *more, cwd=tmp_path).json
    chosen, module = result["candidates"][result["chosen"]], tmp_path / result["module"]
    outputs = user("run", module, "data.npz", "--json", cwd=tmp_path).json["outputs"]
    matrix = np.zeros((10, 10), int)
    np.add.at(matrix, (labels, np.argmax(outputs, axis=2)[:, 0]), 1)

    with chromium() as browser:

        def texts(selector: str) -> list[str]:
            script = "return [...document.querySelectorAll(arguments[0])].map(e => e.textContent)"
            return browser.execute_script(script, selector)

        browser.get((tmp_path / "new/report.html").as_uri())
        assert list(map(int, texts(".matrix td[class]"))) == matrix.ravel().tolist()
        for column, field in (("ms", "milliseconds"), ("µJ", "microjoules")):
            total = sum(map(float, texts(f"#layers [data-name={column}]")))
            assert abs(total / chosen[field] - 1) < 0.02
        assert sha256(module.read_bytes()) in texts("#provenance code")
        commands = texts("#reproduce pre")[0].splitlines()
        grounds = set()
        for scheme in ("light", "dark"):
            emulate(browser, 360, 800, scheme)
            body = browser.find_element(By.TAG_NAME, "body")
            grounds.add(body.value_of_css_property("background-color"))
            assert body.get_property("scrollWidth") <= 360
        assert len(grounds) == 2
        assert not console(browser)
        assert not [url for url in requests_of(browser) if url.startswith("http")]

    module.unlink()
    assert "--max-ram 4096" in commands[0]
    for command in commands:
        assert user(*shlex.split(command)[1:], cwd=tmp_path).status == 0
    assert sha256(module.read_bytes()) == chosen["module_digest"]
