"""What the first released version reads, as its JSON Schemas say, gets no field it would refuse."""

from __future__ import annotations

import io
import json
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import jsonschema
import pytest

from scripts.schemas import FOLDER, SCHEMAS
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas.contract.base import Model
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.results.report import RunReport

RELEASED = "0f2ca88"
PRINTED = {"CandidateReport": {"verdict"}}  # by --json alone, and only of one that is near


@pytest.fixture(scope="module")
def released() -> dict[str, dict]:
    """The schemas of that version, by their names."""
    asked = ["git", "archive", "--format=tar", RELEASED, str(FOLDER.relative_to(ROOT))]
    found = subprocess.run(asked, cwd=ROOT, capture_output=True, check=False)
    if found.returncode:
        pytest.skip(optional(f"no history here: {found.stderr.decode().strip()[:200]}"))
    with tarfile.open(fileobj=io.BytesIO(found.stdout)) as archive:
        files = {Path(each.name).name: archive.extractfile(each) for each in archive}
    return {
        name.removesuffix(".schema.json"): json.load(file)
        for name, file in files.items()
        if file is not None
    }


def models(kind: type[Model] = Model) -> Iterator[type[Model]]:
    for each in kind.__subclasses__():
        yield each
        yield from models(each)


@pytest.mark.parametrize("name", SCHEMAS)
def test_a_new_field_is_left_out_where_it_has_its_default(name: str, released) -> None:
    before, now = released.get(name, {}), SCHEMAS[name].model_json_schema()
    parts = {SCHEMAS[name].__name__: (before, now)}
    parts |= {k: (v, now["$defs"][k]) for k, v in before.get("$defs", {}).items()}
    kinds = {kind.__name__: kind for kind in models()}
    for part, (old, new) in parts.items():
        if old.get("additionalProperties") is False:
            added = new["properties"].keys() - old["properties"].keys() - PRINTED.get(part, set())
            fields = kinds[part].model_fields
            assert all(fields[name].exclude_if is not None for name in added), part


def test_run_output_keeps_its_released_fields_when_there_is_no_remark(released) -> None:
    known = {"samples": 1, "accuracy": None, "instructions": 1, "stack_bytes": 1, "machine": "m"}
    ran = RunReport(**known, level=Level.SIMULATED, outputs=())
    jsonschema.validate(json.loads(ran.model_dump_json()), released["run-report"])
    told = ran.model_copy(update={"remarks": ("no accuracy",)})
    assert json.loads(told.model_dump_json())["remarks"] == ["no accuracy"]
