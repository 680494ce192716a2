"""`tinymlaas integer-io`: the same numbers, without floats at the ends."""

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tests.support.compiler.float_builds import layers
from tests.support.compiler.onnx_networks import NETWORKS, Net, quantised, samples
from tests.support.compiler.operators.running import HOST
from tests.support.graph.from_onnx.quantised_forms import FORMS, ONNX
from tinymlaas.compiler.integer_io import with_integer_io
from tinymlaas.contract.errors import UsageError
from tinymlaas.models import quantising
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.with_tvm import generate


@pytest.mark.parametrize("form", FORMS)
def test_integer_io_removes_conversions_and_keeps_results(form):
    model = quantised(NETWORKS["classifier"](), **FORMS[form])
    found, (x,) = with_integer_io(model, "m.onnx", {}), samples(model, 1)
    (source,), (result,) = found.summary.inputs, found.summary.outputs
    assert (source.name, source.dtype, result.dtype) == ("x", "int8", "int8")
    (got,) = open_reference(found.model, ONNX).run([quantising.quantised(x, source)])
    np.testing.assert_allclose(
        quantising.to_real_values(got, result), *open_reference(model, ONNX).run([x]), 1e-6
    )
    before, after = (layers(generate(each, ONNX, HOST)) for each in (model, found.model))
    assert before == ["Quantize", *after, "Dequantize"]


def test_integer_io_keeps_an_input_that_is_also_read_as_float():
    n = Net(4)
    x = n("Add", "x", n("DequantizeLinear", n("QuantizeLinear", "x", 0.1), 0.1))
    model = n.model(n("DequantizeLinear", n("QuantizeLinear", x, 0.2), 0.2))
    summary = with_integer_io(model, "m.onnx", {}).summary
    assert (summary.inputs[0].dtype, summary.outputs[0].dtype) == ("float32", "int8")
    with pytest.raises(UsageError, match="none of its float inputs or outputs is quantised"):
        with_integer_io(n.model(x), "m.onnx", {})


def test_integer_io_command_suggested_by_inspect_works(tmp_path, caches):
    n, given, made = Net(1, 640), tmp_path / "m.onnx", tmp_path / "made.onnx"
    given.write_bytes(quantised(n.model(n.dense("x", 4, 640))))
    assert "2,560 B of RAM: 'tinymlaas integer-io'" in inspect(given.read_bytes(), "m").notes[0]
    done = Cli(tmp_path, caches)("integer-io", given, "-o", made)
    assert "input   'x' int8[1, 640], scale 0.0" in done.out, done.err
    assert not inspect(made.read_bytes(), "m").notes
