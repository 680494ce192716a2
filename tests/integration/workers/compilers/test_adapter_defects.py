"""A bug in an adapter counts as our defect. A crash of the vendor's own code does not."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.optional import needs
from tests.support.workers.build.networks import build_with
from tinymlaas.contract.results.defects import has_own_defect
from tinymlaas.system.sandbox_choice import use_sandbox
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.interface import Compiler
from tinymlaas.workers.compilers.shipped_program import ShippedProgram

needs("emx_onnx_cgen", "emx")

DIGITS = Path(__file__).parents[4] / "examples" / "digits"
# Runs our adapter for emx, with a fault in one function.
PROGRAM = """
import os
import signal

from tinymlaas.workers.compilers.emx.__main__ import _compile, describe, serve

def fault(*_):
    {fault}

if __name__ == "__main__":
    from tinymlaas.workers.compilers.emx import compile_model as adapter
    adapter.patch_older_onnx()
    from emx_onnx_cgen.compiler import Compiler as vendor
    {function} = fault
    serve(describe, _compile)
"""


def fail_with(compiler: Compiler, model: str, cache: Path, kernels: str = "generated"):
    outcome, _, _ = build_with(compiler, (DIGITS / model).read_bytes(), model, cache, kernels)
    assert outcome.report.status == "failed"
    return has_own_defect(outcome.report), outcome.report.reasons[0]


@pytest.mark.wide("ours", "vendors")
@pytest.mark.parametrize(
    ("function", "fault", "is_defect", "words"),
    [
        ("adapter._tensor_bytes", "raise KeyError('dims')", True, "KeyError: 'dims'"),
        ("vendor.compile", "raise KeyError('t7')", False, "emx crashed: KeyError: 't7'"),
        ("vendor.compile", "os.kill(os.getpid(), signal.SIGSEGV)", False, "status -11"),
        ("adapter._tensor_bytes", "raise MemoryError", False, "MemoryError"),
    ],
    ids=["ours", "vendors", "signal", "memory"],
)
def test_only_our_exception_in_a_shipped_program_is_a_defect(
    function: str,
    fault: str,
    is_defect: bool,
    words: str,
    tmp_path: Path,
    cache: Path,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
) -> None:
    package = tmp_path / f"faulty_emx_{request.node.callspec.id}"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "__main__.py").write_text(PROGRAM.format(function=function, fault=fault))
    monkeypatch.syspath_prepend(tmp_path)
    compiler = ShippedProgram("emx", package.name, "emx-onnx-cgen", None)
    counts, reason = fail_with(compiler, "digits.onnx", cache)
    assert counts == is_defect
    assert words in reason


@pytest.mark.parametrize(("kernels", "is_defect"), [("raises", True), ("aborts", False)])
def test_only_an_exception_in_a_built_in_adapter_is_a_defect(
    kernels: str, is_defect: bool, cache: Path
) -> None:
    compiler = BuiltInCompiler("tests.support.faulty_adapter.plugin")
    with use_sandbox(False):  # which would not show the tests' modules to a job
        counts, reason = fail_with(compiler, "digits_int8.tflite", cache, kernels)
    assert counts == is_defect
    assert "the last words" in reason
