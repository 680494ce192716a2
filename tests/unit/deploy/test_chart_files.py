"""The chart's committed files agree with their sources. These tests need no Helm."""

import re

import yaml

from deploy import generate
from deploy.chart_data import CHART, read_yaml
from deploy.check import __main__ as linter

README = (CHART / "README.md").read_text()


def property_names(schema: dict) -> set[str]:
    named = schema.get("properties", {})
    inner = [*named.values(), *schema.get("patternProperties", {}).values()]
    inner += [schema["items"]] if "items" in schema else []
    return set(named).union(*map(property_names, inner))


def test_readme_has_each_value_with_its_default():
    section = README.partition("## Values")[2].partition("###")[0]
    rows = dict(re.findall(r"^\| `([\w.]+)` \|(.*?)\|", section, re.MULTILINE))
    values = read_yaml(CHART / "values.yaml")
    enabled = [name for name, is_on in values.pop("components").items() if is_on]
    assert re.findall(r"`(.+?)`", rows.pop("components")) == enabled
    expected = {}
    for name, value in values.items():
        if value and isinstance(value, dict):
            expected |= {f"{name}.{field}": each or None for field, each in value.items()}
        else:
            expected[name] = value or None
    assert {name: yaml.safe_load(cell.strip(" `")) for name, cell in rows.items()} == expected


def test_readme_names_each_field_that_the_schema_allows():
    names = property_names(read_yaml(CHART / "values.schema.yaml"))
    names -= {"global", "requests", "limits"}  # Helm's and Kubernetes' own
    assert [name for name in names if not re.search(rf"[`.]{name}[`.]", README)] == []


def test_every_file_in_the_generated_folder_has_a_source():
    assert set((CHART / "generated").rglob("*.yaml")) <= set(generate.files())


def test_linter_reports_an_outdated_file_of_the_chart(tmp_path, monkeypatch, capsys):
    original = CHART / "generated" / "components" / "rabbitmq.yaml"
    copy = tmp_path / original.name
    copy.write_text(original.read_text().replace("10Gi", "11Gi"))
    files = {copy: generate.files()[original]}
    monkeypatch.setattr(generate, "files", lambda: files)
    assert linter.main(["--overlay", "nodes"]) == 1
    assert "rabbitmq.yaml: is outdated; run python -m deploy.generate" in capsys.readouterr().out
