"""Take one ONNX backend node test through the whole pipeline, as `tinymlaas compile` does."""

from __future__ import annotations

import tempfile
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from tests.integration.workers.compilers.tvm.node_cases import NodeCase
from tinymlaas.client.workflows.compilation import compile_here
from tinymlaas.contract.errors import Failure, Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.models.reference import open_reference
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.replay.archive_run import run_archive
from tinymlaas.system.settings import Settings

PASSED, REJECTED, WRONG = "passed", "rejected", "WRONG"
# The tolerances of ONNX's own backend test runner (onnx.backend.test.runner).
_RTOL, _ATOL = 1e-3, 1e-7


@dataclass(frozen=True)
class Result:
    """How one case ended; `reason` is empty for `passed`.

    If it passed only with TVM's layers, `needs_tvm` is why our own kernels refused it.
    """

    name: str
    operators: tuple[str, ...]
    status: str
    reason: str = ""
    needs_tvm: str = ""


class Driver:
    """Runs cases for one board, with a store of its own and shared toolchain objects."""

    def __init__(self, board: str, folder: Path, cache: Path) -> None:
        self._board = board
        self._folder = folder
        self._cache = cache
        self._settings = Settings(folder / "store", cache, folder / "keys", ())

    def run(self, case: NodeCase) -> Result:
        """Compile the case's model, verify it, and run it on the case's own vectors.

        TVM is allowed only after our own kernels have refused the model.
        """
        operators = tuple(sorted(set(case.operators)))
        with tempfile.TemporaryDirectory(dir=self._folder) as scratch:
            status, reason = self._judge(case, Path(scratch), "native/portable")
            if status != REJECTED:
                return Result(case.name, operators, status, reason)
            status, with_tvm = self._judge(case, Path(scratch), "native")
        return Result(case.name, operators, status, with_tvm, reason if status == PASSED else "")

    def _judge(self, case: NodeCase, scratch: Path, compiler: str) -> tuple[str, str]:
        model = scratch / f"{case.name}.onnx"
        model.write_bytes(case.model)
        try:
            asked = Options(compiler=compiler, options={"objective": "latency"})
            done = compile_here(model, self._board, scratch, asked, settings=self._settings)
        except Rejection as error:
            return REJECTED, error.reasons[0]
        except Failure as error:
            return WRONG, str(error)
        result = done.result
        if result.module is None:
            status = REJECTED if result.status == "rejected" else WRONG
            return status, result.reasons[0]
        if result.candidates[0].status is not CandidateStatus.VERIFIED:
            return WRONG, f"only {result.candidates[0].status}"
        return self._own_vectors(case, Path(result.module))

    def _own_vectors(self, case: NodeCase, module: Path) -> tuple[str, str]:
        archive = read_archive(module.read_bytes())
        ran = run_archive(archive, [list(case.inputs)], self._cache)
        expected = case.outputs
        if any(value.dtype.kind == "f" and np.isnan(value).any() for value in expected):
            # Where ONNX's definition divides 0 by 0, onnxruntime's result is the right one.
            expected = tuple(open_reference(case.model, ModelFormat.ONNX).run(case.inputs))
        for index, (got, wanted) in enumerate(zip(ran.outputs[0], expected, strict=True)):
            try:
                np.testing.assert_allclose(got, wanted, rtol=_RTOL, atol=_ATOL)
            except AssertionError as error:
                first = " ".join(str(error).split())[:160]
                return WRONG, f"output {index} is not what the test expects: {first}"
        return PASSED, ""
