"""The tiers and areas of tests/tiers.py leave out no test."""

from __future__ import annotations

import re
from importlib import metadata
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests import tiers
from tests.support.parallel import budgets
from tests.support.project.project import ROOT
from tests.unit.project.nested_runs import run_pytest

FILES = [path.relative_to(ROOT).as_posix() for path in (ROOT / "tests").rglob("test_*.py")]


def test_every_file_is_in_one_area() -> None:
    assert [file for file in FILES if len(tiers.find_areas(file)) != 1] == []


def test_a_word_selects_its_area_and_every_path_that_has_it() -> None:
    assert tiers.is_in_area("tests/unit/broker/test_link.py", "farm")
    assert tiers.is_in_area("tests/security/test_farm.py", "farm")
    assert tiers.is_in_area("tests/unit/models/graph/test_other_format.py", "unit/models/graph")
    assert not tiers.is_in_area("tests/unit/models/graph/test_other_format.py", "farm")


def test_every_declared_file_and_test_exists() -> None:
    for folder, names in tiers.COSTLY_UNIT_FILES.items():
        for name in names.split():
            assert list((ROOT / "tests/unit" / folder).glob(f"test_{name}.py")), (folder, name)
    for file, functions in tiers.SHORT_INTEGRATION_TESTS.items():
        defined = re.findall(r"^def (\w+)", (ROOT / "tests" / file).read_text(), re.MULTILINE)
        assert set(functions) <= set(defined), file


def test_every_area_has_files() -> None:
    assert {area for file in FILES for area in tiers.find_areas(file)} == set(tiers.AREAS)


@pytest.mark.parametrize(
    ("kind", "file", "exceeded"),
    [
        ("quick", "tests/unit/broker/test_new.py", ["make test"]),
        ("slow", "tests/unit/broker/test_new.py", ["farm"]),
        ("quick", "tests/integration/devices/test_new.py", []),
    ],
)
def test_a_file_that_takes_hours_exceeds_the_budgets_that_it_counts_in(
    kind: str, file: str, exceeded: list[str]
) -> None:
    seconds = {"quick": {}, "slow": {}} | {kind: {file: 4 * 3600.0}}
    assert [budget.name for budget in budgets.add_up(seconds) if budget.is_exceeded] == exceeded


def test_each_test_is_either_in_the_short_tier_or_in_the_rest(tmp_path: Path) -> None:
    file, (named, *_) = next(each for each in tiers.SHORT_INTEGRATION_TESTS.items() if each[1])
    sources = {
        "unit/new/test_a.py": "import pytest\ndef test_cheap(): pass\n"
        "@pytest.mark.full_setup\ndef test_with_tool(): pass\n",
        "unit/deploy/test_b.py": "def test_costly(): pass\n",
        "integration/new/test_c.py": "def test_undeclared(): pass\n",
        file: f"def {named}(): pass\ndef test_neighbour(): pass\n",
    }
    for name, source in sources.items():
        (path := tmp_path / "tests" / name).parent.mkdir(parents=True)
        path.write_text(source)

    def collect(tier: str) -> set[str]:
        words = ("--disable-plugin-autoload", "-p", "tests.support.tiers", "--collect-only")
        return set(re.findall(r"::(\w+)", run_pytest(tmp_path, tmp_path, *words, f"--tier={tier}")))

    assert collect("short") == {"test_cheap", named}
    assert collect("rest") == {"test_with_tool", "test_costly", "test_undeclared", "test_neighbour"}


def test_github_runs_every_area() -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/test-all.yml").read_text())
    matrix = workflow["jobs"]["part"]["strategy"]["matrix"]["part"]
    assert matrix == ["SHARD=lint", "SHARD=rabbitmq4", *(f"AREA={area}" for area in tiers.AREAS)]


def find_requirements(name: str, extra: str, found: set[tuple[str, str]]) -> None:
    """Add to `found` all that an extra of an installed package requires, directly or not."""
    for each in map(Requirement, metadata.requires(name) or ()):
        if each.marker is None or each.marker.evaluate({"extra": extra}):
            for new in {(canonicalize_name(each.name), x) for x in ("", *each.extras)} - found:
                found.add(new)
                find_requirements(*new, found)


def test_all_that_the_short_tier_installs_is_pinned() -> None:
    (extras,) = re.findall(r" test\) EXTRAS=(\S+)", (ROOT / "scripts/setup.sh").read_text())
    found: set[tuple[str, str]] = set()
    for extra in extras.split(","):
        find_requirements("tinymlaas", extra, found)
    installed = {name for name, _ in found} - {"tinymlaas"}
    pinned = re.findall(r"^(\S+)==", (ROOT / "constraints.txt").read_text(), re.MULTILINE)
    assert {"pika", "scipy"} <= installed
    assert installed - set(map(canonicalize_name, pinned)) == set()
