"""The page says what its farm cannot do, before anybody sends a job."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from selenium.webdriver.common.by import By

from tests.integration.farm.web.conftest import API_TOKENS
from tests.integration.farm.web.keyboard import shown, sign_in, until
from tests.support.browser import chromium
from tests.support.farm import farm
from tests.support.http_api import Http
from tests.support.project.project import ROOT
from tests.support.stub_compiler import install

NOTES = {"compile": "cannot read Keras files", "train": "cannot train"}


def list_marked_tasks(page: Any) -> list[str]:
    marked = []
    for task, note in NOTES.items():
        page.find_element(By.ID, f"task-{task}").click()
        if note in shown(page, "order"):
            marked.append(task)
    return marked


@pytest.mark.wide(every=2)
@pytest.mark.parametrize(("library", "task"), [("tensorflow", "compile"), ("sklearn", "train")])
def test_only_the_task_whose_library_is_missing_is_marked(
    tmp_path: Path, library: str, task: str
) -> None:
    (hiding := tmp_path / "hiding").mkdir()
    (hiding / "sitecustomize.py").write_text(f"import sys\nsys.modules[{library!r}] = None\n")
    token, stub = API_TOKENS["acme"], install(tmp_path / "stub").folder
    variables = {"TINYMLAAS_API_TOKENS": f"acme={token}", "PYTHONPATH": f"{hiding}:{ROOT}"}
    with farm(tmp_path / "farm", ["stub"], compilers=[stub], **variables) as up, chromium() as page:
        http = Http(up.schedulers[0].url, token)
        until(lambda: "missing_extras" in http("GET", "/v1/compilers", 200).json())
        sign_in(page, http.url, tmp_path)
        until(lambda: list_marked_tasks(page))
        assert list_marked_tasks(page) == [task]
        assert (NOTES["train"] in shown(page, "examples")) == (task == "train")
        assert bool(shown(page, "example-train")) == (task != "train")
        until(lambda: "None yet" in shown(page, "jobs-about"))
        assert not shown(page, "filter")
