"""The stable API is whole, and the examples and the manual use nothing else."""

import re

import tinymlaas
from tests.support.project.project import ROOT

_USED = re.compile(
    r"^\s*from tinymlaas(\S*) import (\([^)]*|.*)|^\s*import tinymlaas(\.\S+| as)"
    r"|(?<![\w\"'./}-])tinymlaas\.(\w+)",
    re.M,
)


def undeclared(code: str) -> set[str]:
    used = set()
    for module, names, other, attribute in _USED.findall(code):
        imported = re.findall(r"\w+", re.sub(r" as \w+|#.*", "", names))
        used |= {module, other, attribute, *imported}
    return used - {"", "__version__", *tinymlaas.__all__}


def test_every_declared_public_name_is_importable() -> None:
    assert set(tinymlaas.__all__) < set(dir(tinymlaas))
    assert [getattr(tinymlaas, name).__name__ for name in tinymlaas.__all__] == tinymlaas.__all__


def test_examples_and_manual_use_the_declared_names_only() -> None:
    wrong = "from tinymlaas.cli import Client\nimport tinymlaas.farm.web\ntinymlaas.client.Job"
    assert undeclared(wrong) == {".cli", ".farm.web", "client"}
    programs = {path: path.read_text() for path in ROOT.glob("examples/**/*.py")}
    for page in (ROOT / "README.md", *ROOT.glob("docs/*/*.md"), *ROOT.glob("examples/*/*.md")):
        if page.parent.name != "design":
            programs[page] = "".join(re.findall(r"```python\n(.*?)```", page.read_text(), re.S))
    assert sum("tinymlaas.compile(" in code for code in programs.values()) >= 2
    assert {path.name: found for path, c in programs.items() if (found := undeclared(c))} == {}
