"""Every test of the project is run, and none can hang the run."""

from __future__ import annotations

import itertools
import re
from pathlib import Path

import pytest

from tests.support import pairwise, time_limits
from tests.support.project.project import ROOT, tracked
from tests.unit.project.nested_runs import run_pytest

# Prints the files that pytest would import, and imports none: that would take half a minute.
_LIST_FILES = """
import pytest

class Empty(pytest.File):
    def collect(self):
        return []

@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makemodule(module_path, parent):
    print("opened", module_path)
    return Empty.from_parent(parent, path=module_path)
"""
_DEFINES_A_TEST = re.compile(r"^(?:(?:async )?def test_|class Test[A-Z])", re.MULTILINE)


def test_every_file_with_tests_is_collected(tmp_path: Path) -> None:
    """A file is missed silently if it has the wrong name, or is in the wrong folder."""
    (tmp_path / "list_files.py").write_text(_LIST_FILES)
    printed = run_pytest(ROOT, tmp_path, "-p", "list_files", "--collect-only", "-s")
    opened = {Path(name) for name in re.findall(r"^opened (.*)", printed, re.MULTILINE)}
    sources = [ROOT / path for path in tracked() if path.suffix == ".py"]
    with_tests = {
        path
        for path in sources
        if path.name.startswith("test_") or _DEFINES_A_TEST.search(path.read_text("utf-8"))
    }
    assert Path(__file__) in with_tests
    assert sorted(with_tests - opened) == []


def test_every_test_of_this_run_has_a_time_limit(request: pytest.FixtureRequest) -> None:
    if request.config.getoption("timeout") is None:
        assert all(item.get_closest_marker("timeout") for item in request.session.items)


def test_a_test_that_hangs_fails_and_the_others_run(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(
        f"import {time_limits.__name__} as limits\nlimits.QUICK_SECONDS = 0.1\n"
    )
    (tmp_path / "test_a.py").write_text(
        "import pytest, time\n"
        "def test_hangs(): time.sleep(600)\n"
        "@pytest.mark.slow\n"
        "def test_slow(): time.sleep(0.2)\n"
    )
    plugins = ("--disable-plugin-autoload", "-p", "pytest_timeout", "-p", time_limits.__name__)
    printed = run_pytest(tmp_path, tmp_path, *plugins)
    assert "FAILED test_a.py::test_hangs - Failed: Timeout" in printed
    assert printed.splitlines()[-1].startswith("1 failed, 1 passed")


def test_a_thinned_matrix_keeps_every_pair_and_its_quick_cases(tmp_path: Path) -> None:
    (tmp_path / "test_a.py").write_text(
        "import pytest\n"
        "def slow(values): return [pytest.param(v, marks=pytest.mark.slow) for v in values]\n"
        "@pytest.mark.pairwise\n"
        "@pytest.mark.parametrize('z', 'ijkl')\n"
        "@pytest.mark.parametrize('y', ['e', *slow('fgh')])\n"
        "@pytest.mark.parametrize('x', ['a', *slow('bcd')])\n"
        "def test_it(x, y, z): pass\n"
    )

    def collected(*words: str) -> set[tuple[str, ...]]:
        plugins = ("--disable-plugin-autoload", "-p", pairwise.__name__)
        printed = run_pytest(tmp_path, tmp_path, *plugins, "--collect-only", *words)
        return set(re.findall(r"test_it\[(.)-(.)-(.)\]", printed))

    def pairs(cases: set[tuple[str, ...]]) -> set[tuple[str, ...]]:
        return {pair for case in cases for pair in itertools.combinations(case, 2)}

    whole, thinned = collected("--every-combination"), collected()
    quick = {("a", "e", z) for z in "ijkl"}
    assert len(whole) == 64
    assert len(thinned) <= 24
    assert pairs(thinned) == pairs(whole)
    assert collected("-m", "slow") == thinned - quick
    assert quick <= thinned


def test_an_exhaustive_case_runs_only_with_every_combination(tmp_path: Path) -> None:
    (tmp_path / "test_a.py").write_text(
        "import pytest\n"
        "slow, long = pytest.mark.slow, pytest.mark.exhaustive\n"
        "@pytest.mark.parametrize('n', ['x', pytest.param('y', marks=(slow, long))])\n"
        "def test_it(n): pass\n"
        "later = [pytest.param(n, marks=slow) for n in range(2, 8)]\n"
        "@long(every=3)\n"
        "@pytest.mark.parametrize('n', [0, 1, *later])\n"
        "def test_seeds(n): pass\n"
    )
    words = ("--disable-plugin-autoload", "-p", pairwise.__name__, "--collect-only")
    for more, cases in (((), "x0136"), (("--every-combination",), "xy01234567")):
        printed = run_pytest(tmp_path, tmp_path, *words, *more)
        assert "".join(re.findall(r"test_\w+\[(.)\]", printed)) == cases


def test_a_matrix_of_two_parameters_keeps_each_value_as_often_as_asked() -> None:
    cases = list(itertools.product("abcdef", "xyz"))
    kept = [value for index in pairwise.covering(cases, set(), each=2) for value in cases[index]]
    assert [kept.count(value) for value in "abcdefxyz"] == [2] * 6 + [4] * 3
