"""Runs the commands for jobs against a real farm."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import jsonschema
import pytest

from tests.integration.client.amqp.farms import Place
from tests.support.cli.runner import Cli, Ran
from tests.support.project.project import ROOT
from tests.support.stub_compiler import FAST, model
from tinymlaas.cli import app as cli

TENANT = "typist"


class Desk:
    """The command line with a farm's variables, in a folder with a model in it.

    Called, it runs in this process, which takes a tenth of the time; `process` is the real thing.
    """

    def __init__(
        self, place: Place, folder: Path, patch: pytest.MonkeyPatch, said: pytest.CaptureFixture
    ) -> None:
        self.place = place
        self.folder = folder
        self.process = Cli(folder, Path(place.running.environment["XDG_CACHE_HOME"]))
        self.process.environment |= place.running.environment | {"TINYMLAAS_TENANT": TENANT}
        self.model = folder / "My Model.onnx"
        self.model.write_bytes(model())
        self._patch = patch
        self._said = said

    def __call__(self, *arguments: str | Path, **more: str) -> Ran:
        self._said.readouterr()
        with self._patch.context() as patch:
            for name, value in (self.process.environment | more).items():
                patch.setenv(name, value)
            patch.setattr(sys, "argv", ["tinymlaas", *map(str, arguments)])
            with pytest.raises(SystemExit) as end:
                cli.main()
        status = end.value.code
        return Ran(status if isinstance(status, int) else 0, *self._said.readouterr())

    def submit(self, name: str, milliseconds: int, *more: str) -> str:
        options = ("--option", f"milliseconds={milliseconds}", "--compiler", "stub")
        named = ("--name", name, "--board", FAST)
        ran = self("submit", self.model, *named, *options, *more, "--json")
        assert ran.status == 0, ran.err
        checked("submitted", ran.json)
        return str(ran.json["job_id"])


def checked(schema: str, value: Any) -> Any:
    path = ROOT / "tinymlaas" / "contract" / "schemas" / f"{schema}.schema.json"
    jsonschema.validate(value, json.loads(path.read_text()))
    return value


@pytest.fixture
def desk(
    place: Place,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture,
) -> Desk:
    return Desk(place, tmp_path, monkeypatch, capsys)
