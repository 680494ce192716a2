"""The layer sweep of the benchmarks covers the compiler's operators, and finds cliffs."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.support.project.project import ROOT
from tinymlaas.compiler.lower.plain import COMPARISONS
from tinymlaas.compiler.lower.table import C_KERNEL_ONLY_OPERATORS, COMMON_OPERATORS
from tinymlaas.contract.tensors import DType

# These have no code, or are lowered to the same layer as PAD, SLICE or BROADCAST_TO.
_NOT_SWEPT = {"ASSIGN_VARIABLE", "CALL_ONCE", "READ_VARIABLE", "VAR_HANDLE", "EXPAND_DIMS"}
_NOT_SWEPT |= {"RESHAPE", "SQUEEZE", "PADV2", "SPLIT", "SPLIT_V", "UNPACK", "FILL"}
# GREATER and SELECT_V2 stand for these, which share their template.
_NOT_SWEPT |= {*COMPARISONS, "SELECT"}
_SWEPT_IN_FLOAT = {"RELU6"}  # the sweep's layers change their scale, which this one may not


def _sweep(*options: str) -> list[dict]:
    command = [sys.executable, ROOT / "benchmarks" / "layer_sweep.py", "--json", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert not done.stderr.count("Traceback"), done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_groups_pools_and_resizing_are_right_and_near_their_limits() -> None:
    only = "groups 3x3,POOL_2D 3x3,BILINEAR"
    rows = _sweep("--cores=m4", "--types=int8", "--shapes=large", f"--only={only}")
    assert len(rows) == 4
    assert [row for row in rows if not row["right"] or row["cycles"] > 4 * row["limit"]] == []


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("dtype", ["int8", "int16", "float32", "uint8"])
@pytest.mark.parametrize("core", ["m4", "m55", "rv32", "m0+"])
def test_sweep_has_every_operator_and_number_type_and_all_are_right(core: str, dtype: str) -> None:
    rows = _sweep(f"--cores={core}", f"--types={dtype}", "--shapes=odd")
    assert {row["dtype"] for row in rows} == {dtype}
    swept = {row["layer"].split()[0] for row in rows}
    if dtype == "int8":
        operators = {*COMMON_OPERATORS[DType.INT8], *C_KERNEL_ONLY_OPERATORS[DType.INT8]}
        assert operators - swept == _NOT_SWEPT | _SWEPT_IN_FLOAT
    assert dtype != "float32" or swept >= _SWEPT_IN_FLOAT
    assert [row for row in rows if not row["right"]] == []


@pytest.mark.slow
def test_weights_of_minus_128_and_faint_channels_cost_at_most_a_tenth() -> None:
    only = "CONV_2D 1x1,CONV_2D 3x3,LSTM"
    rows = _sweep("--cores=m4", "--types=int8", "--shapes=large", f"--only={only}")
    cycles = {row["layer"]: row["cycles"] for row in rows if row["right"]}
    unusual = [name for name in cycles if name.endswith((" -128", " faint"))]
    assert len(unusual) == 7
    assert [n for n in unusual if cycles[n] > 1.1 * cycles[n.rpartition(" ")[0]]] == []
