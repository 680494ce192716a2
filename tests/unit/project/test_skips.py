"""In CI a missing tool fails its test."""

import os
import subprocess
import sys

import pytest

from tests.support.project.project import ROOT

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


def summarise_run(folder, ci, *words):
    variables = {"CI": ci, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.optional", *words]
    options = {"cwd": folder, "env": os.environ | variables, "text": True}
    ran = subprocess.run(command, capture_output=True, check=False, **options)
    return ran.stdout.splitlines()[-1]


@pytest.mark.parametrize(
    ("ci", "summary"),
    [("true", "1 failed, 1 skipped, 1 xfailed, 2 errors"), ("", "4 skipped, 1 xfailed")],
)
def test_only_optional_tests_are_skipped_in_ci(tmp_path, ci, summary):
    (tmp_path / "test_a.py").write_text(TESTS)
    (tmp_path / "test_b.py").write_text(
        "from tests.support.optional import needs\nneeds('absent', 'x')"
    )
    assert summarise_run(tmp_path, ci, "--continue-on-collection-errors").startswith(summary)


MISSING_TOOLS = """
import subprocess
import pytest
from tinymlaas.system import tools
@pytest.fixture
def built(): subprocess.run(["no-such-gcc"])
def test_fixture(built): pass
def test_called(): tools.require("no-such-qemu", "qemu")
def test_file(): open("no-such-file")
def test_built_program(): subprocess.run(["./no-such-program"])
"""


@pytest.mark.parametrize(
    ("options", "summary"),
    [(["--skip-missing-tools"], "2 failed, 2 skipped"), ([], "3 failed, 1 error")],
)
def test_a_missing_program_skips_only_on_request_and_a_missing_file_never(
    tmp_path, options, summary
):
    (tmp_path / "test_a.py").write_text(MISSING_TOOLS)
    assert summarise_run(tmp_path, "true", *options).startswith(summary)
