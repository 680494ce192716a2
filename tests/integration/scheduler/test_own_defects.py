"""A candidate of our compiler or adapters that does not build is reported, though another wins."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.farm import farm
from tests.support.optional import optional
from tinymlaas.client.jobs.client import Client
from tinymlaas.contract.codes import Code

ROOT = Path(__file__).parents[3]
DIGITS = ROOT / "examples" / "digits" / "digits_int8.tflite"
BOARD = "nucleo-l4r5zi"
NPU_BOARD = "corstone-300-u55-128"
GCC = "arm-none-eabi-gcc"
TESTS = """
import pytest
from tests.support.compiler_defects import VARIABLES

def log_defect():
    with open(*VARIABLES.values(), "a") as log:
        log.write("native/portable: gcc rejects net.c\\n")

def test_unexpected(): log_defect()
def test_expected(expected_defects): log_defect()
def test_without(): pass
"""


@pytest.fixture
def picky_toolchain(tmp_path: Path) -> str:
    """The folder of a gcc that rejects only the Cortex-M4's fast kernels, and calls of an NPU."""
    gcc = tmp_path / "picky" / "bin" / GCC
    gcc.parent.mkdir(parents=True)
    gcc.write_text(
        "#!/bin/sh\n"
        'for word; do case "$word" in *.c) grep -qiE "smlad|ethosu_" "$word" &&\n'
        '  echo "error: no such instruction" >&2 && exit 1;; esac; done\n'
        f'exec /usr/bin/{GCC} "$@"\n'
    )
    gcc.chmod(0o755)
    return str(gcc.parent)


def test_first_note_reports_a_candidate_that_does_not_build(
    cli: Cli, picky_toolchain: str, expected_defects: Callable[[], list[str]]
) -> None:
    arguments = ("--board", BOARD, "--compiler", "native", "--json")
    ran = cli("compile", DIGITS, *arguments, TINYMLAAS_TOOLCHAIN=picky_toolchain)
    assert ran.json["status"] == "done"
    assert ran.json["notes"][0].startswith("our own compiler has a bug: native/portable latency")
    assert "no such instruction" in expected_defects()[0]


@pytest.mark.skipif(not find_spec("ethosu"), reason=optional("Vela has no wheel for this Python"))
def test_first_note_reports_an_adapters_candidate_that_does_not_build(
    cli: Cli, picky_toolchain: str, expected_defects: Callable[[], list[str]]
) -> None:
    arguments = ("--board", NPU_BOARD, "--compiler", "ethos-u", "--first", "--json")
    ran = cli("compile", DIGITS, *arguments, TINYMLAAS_TOOLCHAIN=picky_toolchain)
    assert ran.json["notes"][0].startswith("our adapter for another compiler has a bug")
    assert expected_defects()[0].startswith("ethos-u")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("compiler", "board", "code"),
    [("native", BOARD, Code.OWN_COMPILER_DEFECT), ("ethos-u", NPU_BOARD, Code.ADAPTER_DEFECT)],
    ids=["native", "ethos-u"],
)
def test_farm_counts_a_candidate_that_does_not_build(
    compiler: str,
    board: str,
    code: Code,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    picky_toolchain: str,
    expected_defects: Callable[[], list[str]],
) -> None:
    with farm(tmp_path / "farm", [compiler], TINYMLAAS_TOOLCHAIN=picky_toolchain) as running:
        for name, text in running.environment.items():
            monkeypatch.setenv(name, text)
        with Client() as client:
            job = client.submit(DIGITS, board, compiler=compiler).result(300)
        metrics = running.schedulers[0].get("/metrics")[1]
    defects = expected_defects()
    assert defects
    assert code.matches(job.notes[0])
    assert f"\ntinymlaas_own_compiler_defects_total {len(defects)}.0\n" in metrics


def test_only_an_unexpected_defect_fails_a_test(tmp_path: Path) -> None:
    (tmp_path / "test_jobs.py").write_text(TESTS)
    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.compiler_defects"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "ERROR test_jobs.py::test_unexpected" in run.stdout
    assert "3 passed, 1 error" in run.stdout
