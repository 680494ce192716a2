"""The files of the page for compiling agree with the API, the command line and the examples."""

from __future__ import annotations

import re
import zipfile
from pathlib import Path

import pytest

from scripts import page_example
from tests.support.project.project import DIGITS
from tinymlaas.contract.job.training import Training
from tinymlaas.contract.requests.options import OPTIONS, flag
from tinymlaas.farm.web.api.job_routes import NewJob
from tinymlaas.farm.web.app import files
from tinymlaas.farm.web.app.form import render_page

FOLDER = Path(files.__file__).parent


def test_compile_page_example_matches_the_examples_folder() -> None:
    copies = list((FOLDER / "example").glob("*digits*"))
    assert len(copies) == 3
    for copy in copies:
        assert copy.read_bytes() == (DIGITS / copy.name).read_bytes(), f"copy {copy.name} again"


@pytest.mark.full_setup
def test_the_example_recordings_are_current_and_carry_their_licence() -> None:
    with zipfile.ZipFile(FOLDER / "example/exercises.zip") as archive:
        found = {x.partition("/")[2]: archive.read(x).decode() for x in archive.namelist()}
    assert found == page_example.make_files(), "run python -m scripts.page_example"
    assert "David M. Burns" in found["LICENSE"]


def test_each_form_field_maps_to_an_option_and_its_flag() -> None:
    page = render_page().decode()
    form = page.partition('id="order"')[2].partition("</form>")[0]
    fields = re.findall(
        r'<(?:input|select|textarea|fieldset) [^>]*name="(?!task")(\w+)"([^>]*)>', form
    )
    assert set(OPTIONS) - {name for name, _ in fields} == {"race"}
    ids = re.findall(r' id="([^"]*)"', page)
    assert len(ids) == len(set(ids))
    for name, attributes in fields:
        assert name in NewJob.model_fields
        if name in OPTIONS and (word := flag(name).removeprefix("--")) != name.replace("_", "-"):
            assert f'data-flags="{word}"' in attributes


def test_the_form_has_a_field_for_each_setting_of_a_training() -> None:
    fields = set(re.findall(r'name="training\.(\w+)"', render_page().decode()))
    assert fields == set(Training.model_fields) - {"design", "headroom"}  # the client sets these


def test_the_help_of_the_form_names_no_flags() -> None:
    form = render_page().decode().partition('id="order"')[2].partition("</form>")[0]
    assert not re.findall(r"--[a-z]+|[Rr]epeatable", form)
