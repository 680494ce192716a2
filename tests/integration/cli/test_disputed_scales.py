"""A file whose own scales make TFLite's interpreters disagree is blamed, and not a compiler."""

import pytest

from tests.support.messages import shows
from tests.support.optional import needs
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.contract.codes import Code

pytestmark = pytest.mark.slow


def test_a_sigmoid_with_a_huge_input_scale_is_no_defect_of_our_compiler(cli):
    needs("tvm", "tvm")  # our own kernel refuses that scale
    tensors = [Tensor((1, 32), "int8", None, 17), Tensor((1, 32), "int8", None, 1 / 256, -128)]
    (cli.home / "net.tflite").write_bytes(build(tensors, [Op("LOGISTIC", [0], [1])], [0], [1]))
    made = cli("compile", "net.tflite", "--board", "host", "--compiler", "native")
    assert shows(made.err, Code.INTERPRETERS_DISAGREE)
    assert not shows(made.err, Code.OWN_COMPILER_DEFECT)
