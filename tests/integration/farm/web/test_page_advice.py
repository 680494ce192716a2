"""The links in the messages of the page at /app/, and the form that they replace."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.integration.accuracy.tasks import chain_model
from tests.integration.farm.web.conftest import API_TOKENS, Place
from tests.integration.farm.web.keyboard import drop, shown, sign_in, text, until
from tests.integration.farm.web.steps import (
    click,
    fill_in,
    follow_link,
    open_job,
    pick,
    read_value,
    send_job,
)
from tests.support.project.project import DIGITS
from tests.support.stub_compiler import FAST, model
from tinymlaas import Client, HttpClient
from tinymlaas.contract.names import display_name, module_name

# For each message, the values that its links fill in; None leaves the field as it is.
SUGGESTIONS = {
    "give --label-column species, or --group-column 'the user''s id'": ["species", "the users id"],
    "give --file-pattern '{group}/*' for a detector": ["{group}/*"],
    "add --max-loss 1% --calibration SAMPLES.npz --data OTHERS.npz": ["1%", None, None],
    "give --max-ram 2018 --max-time 811us.": ["2018", "811us"],
    "set --board to “nucleo-h743zi+sdram=8M”": ["nucleo-h743zi+sdram=8M"],
    "try --activations int16x8, or --objective than that": ["int16x8", None],
    "fix it with --shape x=D,D,…, or --option NAME=VALUE": [None, None],
    "give --columns their headings; --window is too long": [None, None],
    "give its memory, as in --flash-size 512k --ram-size 128k": [None, None],
    "use --meaning logits or --meaning values": [None],
    "give --table, or leave out --untested": ["true", ""],
}
READ_SUGGESTIONS = """
import("./hints.js").then(({hint}) => arguments[1](arguments[0].map((message) =>
  [...hint(message).querySelectorAll("button")].map((link) => link.dataset.value ?? null))));
"""


@pytest.fixture
def page(browser: Any, place: Place, tmp_path: Path):
    sign_in(browser, place.active, tmp_path)
    yield browser
    browser.execute_script("sessionStorage.clear()")


@pytest.fixture
def real_page(browser: Any, real_farm: str, tmp_path: Path):
    sign_in(browser, real_farm, tmp_path)
    yield browser
    browser.execute_script("sessionStorage.clear()")


def give_own_model(page: Any) -> None:
    drop(page, model(), "mine.onnx")
    until(lambda: shown(page, "model-chosen"))
    fill_in(page, **{"board-search": FAST, "max_flash": "99k"})


def test_links_take_their_values_from_the_message_and_names_their_letters(page):
    assert page.execute_async_script(READ_SUGGESTIONS, [*SUGGESTIONS]) == [*SUGGESTIONS.values()]
    stems = ("数字", "3号机", "手写数字识别模型最终版", "шум", "u250", "u2net", "kws_ffffff")
    names = [*map(module_name, stems)]
    titles = ["数字", "3号机", "手写数字识…", *stems[3:]]
    script = "import('./names.js').then(m => arguments[1](arguments[0].map(m.displayName)))"
    assert page.execute_async_script(script, names) == [*map(display_name, names)] == titles


def test_a_link_loads_its_own_job_and_the_users_form_can_be_restored(page, client: Client):
    weights = np.ones((4, 2))
    dynamic = chain_model([("Gemm", weights, np.zeros(2))], 4, 2)
    job = client.submit(dynamic, board="rpi-pico", name="earlier", max_ram="77k")
    give_own_model(page)
    open_job(page, job.id)
    follow_link(page, "notes", "Input shape")
    until(lambda: shown(page, "model-chosen").endswith("from the earlier job"))
    assert (read_value(page, "board-search"), read_value(page, "max_flash")) == ("rpi-pico", "")
    assert page.switch_to.active_element.get_attribute("id") == "shapes"
    fill_in(page, shapes="x=2,4")
    follow_link(page, "notes", "Input shape")
    repeated = client.order(send_job(page))
    assert (repeated.model.digest, repeated.race) == (
        client.order(job.id).model.digest,
        client.order(job.id).race,
    )
    assert repeated.shapes == {"x": (2, 4)}

    click(page, "#restore")
    assert shown(page, "model-chosen").startswith("mine.onnx")
    own = client.order(send_job(page))
    assert (own.name, own.board, own.race.limits.flash_bytes) == ("mine", FAST, 99 << 10)


def test_an_example_puts_the_users_form_aside(page):
    give_own_model(page)
    page.execute_script(
        "const send = fetch; window.fetch = (path, options) =>"
        " options?.method === 'POST' ? Promise.reject(new TypeError()) : send(path, options)"
    )
    for example in ("compare", "train"):
        click(page, f"#example-{example}")
        until(lambda: "cannot be reached" in shown(page, "problem"))
    assert shown(page, "restore") == "Restore your form with mine.onnx"
    click(page, "#restore")
    assert shown(page, "model-chosen").startswith("mine.onnx")
    assert (read_value(page, "board-search"), read_value(page, "max_flash")) == (FAST, "99k")
    assert not any(shown(page, id) for id in ("added-boards", "data-chosen", "earlier-form"))


@pytest.mark.slow
def test_a_way_to_fit_compiles_its_own_model_for_its_board(real_page, real_farm):
    page = real_page
    weights = np.random.default_rng(0).normal(size=(299, 259))
    large = chain_model([("Gemm", weights, np.zeros(259))], 299, 259)
    farm = HttpClient(real_farm, API_TOKENS["acme"])
    job_id = farm.submit(large, board="arduino-uno", name="large", first=True).id
    give_own_model(page)
    open_job(page, job_id)
    assert "The model does not fit the board." in shown(page, "standing")
    assert shown(page, "reasons").count("needs") == 1
    assert "TINYMLAAS_" not in text(page)
    board = re.search("set Board to “(.*?)”", shown(page, "ways"))[1]
    follow_link(page, "ways", "Board")
    until(lambda: read_value(page, "board-search") == board)
    send_job(page)
    assert shown(page, "job-title") == f"large on {board}"
    assert "fits the board" in shown(page, "standing")


@pytest.mark.slow
def test_a_missed_limit_names_ways_to_meet_it_that_work(real_page):
    page = real_page
    pick(page, "model", DIGITS / "digits.onnx")
    fill_in(page, **{"board-search": "nucleo-l4r5zi", "max_ram": "1k"})
    job_id = send_job(page)
    assert "misses a limit" in shown(page, "standing")
    follow_link(page, "ways", "Calibration samples")
    pick(page, "calibration", DIGITS / "calibration_digits.npz")
    send_job(page)
    assert ("fits the board" in shown(page, "standing"), read_value(page, "max_ram")) == (
        True,
        "1k",
    )

    page.refresh()
    until(lambda: shown(page, "jobs"))
    open_job(page, job_id)
    follow_link(page, "notes", "RAM limit")
    until(lambda: read_value(page, "max_ram"))
    send_job(page)
    assert "fits the board" in shown(page, "standing")
    assert not shown(page, "calibration-chosen")
