"""What docs/reference/ is made of is whole: every message has an example, every variable a line."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Iterator
from pathlib import Path

import jsonschema
import pytest
import yaml

from scripts import (
    reference,
    reference_cli,
    reference_environment,
    reference_messages,
    reference_python,
)
from scripts.schemas import SCHEMAS
from tests.support.project.project import ROOT
from tinymlaas.contract.job.client_messages import CompileRequested
from tinymlaas.contract.wire import MAX_TRUSTED_BYTES, parse
from tinymlaas.farm.up import METRICS_PREFIX
from tinymlaas.system.secret_variables import STORE_SECRETS

API = yaml.safe_load((ROOT / "asyncapi.yaml").read_text())
MESSAGES = API["components"]["messages"]
EXAMPLES = json.loads(reference_messages.EXAMPLES.read_text())
PACKAGES = ("tinymlaas", "broker", "scheduler", "storage", "workers")
VARIABLE = re.compile(r"TINYMLAAS_[A-Z0-9_]+")
# Of the Makefile that a harness for a board comes with, not of ours.
OF_A_HARNESS = {"TINYMLAAS_CFLAGS", "TINYMLAAS_DIR", "TINYMLAAS_LIBS", "TINYMLAAS_SOURCES"}
C_MACROS = {
    f"TINYMLAAS_{name}"
    for name in (
        "ALLOCATED_ARENA",
        "CODE_ARENA_BYTES",
        "ENCRYPTED_FLASH",
        "CAMERA_FRAMES",
        "WEIGHTS_ONLY",
        "WITHOUT_LWM2M",
    )
}


def test_every_message_has_an_example_and_the_reverse() -> None:
    assert EXAMPLES.keys() == {
        reference["$ref"].rpartition("/")[2]
        for channel in API["channels"].values()
        for reference in channel["messages"].values()
    }


@pytest.mark.parametrize("name", sorted(EXAMPLES))
def test_farm_accepts_each_documented_example_message(name: str) -> None:
    file = ROOT / MESSAGES[name]["payload"]["$ref"]
    example = EXAMPLES[name]
    assert example["type"] == MESSAGES[name]["name"]
    jsonschema.validate(example, json.loads(file.read_text()))
    kind = SCHEMAS[file.name.removesuffix(".schema.json")]
    parse(json.dumps(example).encode(), kind, MAX_TRUSTED_BYTES)


def test_documented_minimal_request_is_valid() -> None:
    page = (ROOT / "docs/service/client.md").read_text(encoding="utf-8")
    (shown,) = re.findall(r"^ *```json\n(.*?)^ *```", page, re.DOTALL | re.MULTILINE)
    parse(shown.encode(), CompileRequested)


def test_global_options_are_documented() -> None:
    page = reference_cli.page()
    assert {"--version", "--unsafe-no-sandbox"} <= set(re.findall(r"^\| `(--[a-z-]+)`", page, re.M))


def test_an_option_is_described_again_only_if_it_differs_from_that_of_compile() -> None:
    sections = dict(each.split("\n", 1) for each in reference_cli.page().split("\n## tinymlaas "))
    own, _, shared = sections["submit"].partition("As for [`compile`]")
    assert "| `--max-ram BYTES` |" in sections["compile"]
    assert "`--max-ram`" in shared
    assert "| `--max-ram" not in own
    assert "| `--farm URL` |" in own


def test_field_types_and_defaults_are_documented() -> None:
    page = reference_messages.page()
    request = page[
        page.index("### tinymlaas.compile.request.v1") : page.index("### tinymlaas.job.")
    ]
    for line in (
        "| direction | client → farm |",
        "| exchange | `tinymlaas.requests` |",
        "| routing key | `compile.<tenant>` |",
        "| `model` | [Payload](#payload) | required |",
        "| `priority` | integer, 0 to 9 | `4` |",
    ):
        assert line in request


def named_in_code() -> Iterator[str]:
    """Yield each string of our code that is the name of a variable."""
    for package in PACKAGES:
        for file in (ROOT / package).rglob("*.py"):
            text = file.read_text(encoding="utf-8")
            if "TINYMLAAS_" in text:
                for node in ast.walk(ast.parse(text)):
                    value = node.value if isinstance(node, ast.Constant) else None
                    if isinstance(value, str) and VARIABLE.fullmatch(value):
                        yield value


def test_every_variable_in_the_code_is_documented_and_the_reverse() -> None:
    in_code = {*named_in_code(), *STORE_SECRETS} - OF_A_HARNESS - C_MACROS
    names = [variable.name for variable in reference_environment.VARIABLES]
    assert names == sorted(set(names))
    documented = {name for name in names if name.startswith("TINYMLAAS_")}
    of_clients = f"{METRICS_PREFIX}<PROCESS>"  # a name for each process of `farm up`
    in_code = {of_clients if name == METRICS_PREFIX else name for name in in_code}
    assert documented == in_code


def test_check_detects_a_stale_reference_page(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reference, "FOLDER", tmp_path)
    monkeypatch.setattr(reference, "PAGES", {"metrics.md": reference.PAGES["metrics.md"]})
    assert reference.main(["--check"]) == 1
    assert reference.main([]) == 0
    assert reference.main(["--check"]) == 0
    (tmp_path / "metrics.md").write_text("# Metrics\n")
    assert reference.main(["--check"]) == 1


def test_the_python_page_shows_no_constructor_for_a_protocol() -> None:
    page = reference_python.page()
    assert "- `HttpClient(" in page
    assert "- `JobClient(" not in page
