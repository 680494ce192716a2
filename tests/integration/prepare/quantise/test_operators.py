"""Each float operator that TensorFlow writes is quantised to what LiteRT computes in floats."""

import json
import subprocess
import sys

import pytest

from tests.support.optional import needs
from tests.support.project.project import ROOT

pytestmark = pytest.mark.slow
needs("tensorflow", "quantize")

REFUSED = {
    **{"cast": "CAST", "cumulative": "CUMSUM", "fill": "nothing to quantise", "power": "POW"},
    **{"floor ceil round": "FLOOR", "floor div": "FLOOR_DIV"},
}
# Near a tie the rounded numbers choose otherwise. TFLM pads the batches with the integer 0.
COARSE = ("select", "compare", "arg", "space to batch")

_RUN = """
import json
from tests.integration.prepare.quantise.operators import qualities
print(json.dumps(qualities()))
"""


@pytest.fixture(scope="module")
def found():
    command = [sys.executable, "-c", _RUN]
    done = subprocess.run(command, check=True, cwd=ROOT, capture_output=True, timeout=900)
    return json.loads(done.stdout.splitlines()[-1])


def test_int8_is_near_the_float_result(found):
    taken = {case: ratio for case, ratio in found["int8"].items() if case not in REFUSED}
    assert len(taken) > 75
    least = {case: 10 if case.startswith(COARSE) else 28 for case in taken}
    assert {c: db for c, db in taken.items() if isinstance(db, str) or db < least[c]} == {}


def test_int16_is_closer_to_float_or_recommends_int8(found):
    for case, ratio in found["int16x8"].items():
        if isinstance(ratio, str):
            assert case in REFUSED or "use --activations int8" in ratio, case
        else:
            assert ratio > max(40, found["int8"][case]), case


@pytest.mark.parametrize("case", sorted(REFUSED))
def test_operator_without_an_integer_form_is_refused_by_name(found, case):
    assert REFUSED[case] in found["int8"][case]
