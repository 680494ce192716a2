"""The lines that `quantize` prints."""

import pytest

from tests.support.scheduler.facts import quantisation
from tinymlaas.client.reports.quantisation import describe_types
from tinymlaas.client.reports.render import reports
from tinymlaas.contract.results.quantisation import LayerPrecision
from tinymlaas.contract.tensors import DType


@pytest.mark.parametrize("has_data", [False, True])
def test_accuracy_on_calibration_samples_is_shown_only_without_other_data(has_data: bool) -> None:
    figures = {"float_accuracy": 1.0, "quantised_accuracy": 0.5, "evaluated_on_data": has_data}
    lines = list(reports.quantisation(quantisation(0.01).model_copy(update=figures)))
    line = "accuracy    50.00% (float: 100.00%) on the 1 calibration sample"
    assert (line in lines) != has_data


def test_a_mixed_model_is_described_by_its_commonest_type_first() -> None:
    types = (DType.INT8, DType.FLOAT32, DType.FLOAT32, DType.INT16, DType.FLOAT32, DType.INT8)
    layers = tuple(LayerPrecision(operator="ADD", origin="", dtype=dtype) for dtype in types)
    mixed = quantisation(0.01).model_copy(update={"layers": layers})
    assert describe_types(mixed) == "float32 in 3 and int8 in 2 and int16 in 1 of 6 layers"
    assert describe_types(quantisation(0.01)) == "int8"
