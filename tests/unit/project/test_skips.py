"""In CI a missing tool fails its test."""

import os
import subprocess
import sys

import pytest

from tests.unit.project.project import ROOT

TESTS = """
import pytest
from tests.support.optional import optional
@pytest.mark.skipif(True, reason="no gcc")
def test_marked(): pass
def test_called(): pytest.skip("no qemu")
def test_hardware(): pytest.skip(optional("no GPU"))
@pytest.mark.xfail(run=False)
def test_known(): pass
"""


@pytest.mark.parametrize(
    ("ci", "summary"),
    [("true", "1 failed, 1 skipped, 1 xfailed, 2 errors"), ("", "4 skipped, 1 xfailed")],
)
def test_only_what_is_optional_is_skipped_in_ci(tmp_path, ci, summary):
    (tmp_path / "test_a.py").write_text(TESTS)
    (tmp_path / "test_b.py").write_text(
        "from tests.support.optional import needs\nneeds('absent', 'x')"
    )
    words = ("-q", "-p", "tests.support.optional", "--continue-on-collection-errors")
    variables = {"CI": ci, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command, options = [sys.executable, "-m", "pytest", *words], {"cwd": tmp_path, "text": True}
    ran = subprocess.run(
        command, env=os.environ | variables, capture_output=True, check=False, **options
    )
    assert ran.stdout.splitlines()[-1].startswith(summary), ran.stdout
